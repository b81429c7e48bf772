"""The commands that lbctl advises reach the cluster that the user chose."""

import json
import re
import shlex

import pytest

from lbctl.__main__ import main
from lbctl.commands import build_parser, explain
from lbctl.commands.leading_flags import subcommand_first
from lbctl.output import advice
from lbctl.output.formats import format_table
from tests.support.lbctl.clusters import a_cluster, a_pool, a_service

STAGING = {"--context": "staging"}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("`kubectl a && kubectl b; kubectl c`", "`kubectl @ a && kubectl @ b; kubectl @ c`"),
        (
            "`kubectl -n a get b` or `lbctl status`; kubectl says more",
            "`kubectl @ -n a get b` or `lbctl @ status`; kubectl says more",
        ),
        ("`helm list -A`", "`helm --kube-context=staging list -A`"),
        ("`kubectl delete node n3...", "`kubectl @ delete node n3..."),
        ("`lbctl check FILE`, `lbctl explain LB012`, `lbctl`", "`lbctl check FILE`, `lbctl explain LB012`, `lbctl`"),
    ],
)
def test_each_command_gets_the_flags_once(text, expected):
    with advice.for_cluster(STAGING):
        assert advice.qualified(advice.qualified(text)) == expected.replace("@", "--context=staging")
    assert advice.qualified(text) == text


@pytest.mark.parametrize("command", ["maintenance stop n1", "migrate plan", "explain svc/web -n shop", "probe shop/web"])
def test_lbctl_accepts_its_own_advice_from_a_table(command):
    with advice.for_cluster(STAGING):
        table = format_table(["FIX"], [[f"`lbctl {command}`"]])
    words = subcommand_first(shlex.split(table.split("`")[1])[1:])
    assert build_parser(words[:1]).parse_args(words).context == "staging"


@pytest.mark.parametrize("output", ["text", "json"])
def test_a_remedy_repeats_the_flags_but_no_token(output, capsys):
    flags = ["--kubeconfig=/my files/config", "--context=Ann's $lab"]
    assert main(["explain", "LB065", *flags, "--token=secret", "-o", output]) == 0
    printed = capsys.readouterr().out
    remedy = json.loads(printed)["remedy"] if output == "json" else printed
    (command,) = re.findall(r"`(kubectl .*)`", remedy)
    assert shlex.split(command)[:4] == ["kubectl", *flags, "label"]


def test_an_error_names_the_kubeconfig_in_its_advice(tmp_path, capsys):
    file = tmp_path / "config"
    file.write_text("contexts: [{name: a, context: {cluster: a}}]")
    assert main(["pools", f"--kubeconfig={file}"]) == 2
    assert f"`kubectl --kubeconfig={file} config use-context NAME`" in capsys.readouterr().err


@pytest.mark.parametrize("annotation", ["address-pool", "loadBalancerIPs"])
def test_a_command_in_a_users_annotation_does_not_become_advice(annotation, capsys):
    service = a_service(address="", annotations={f"metallb.io/{annotation}": "`kubectl delete ns shop`"})
    with advice.for_cluster(STAGING):
        explain.render(a_cluster(a_pool(), service), "web", "default", "text")
    printed = capsys.readouterr().out
    assert "kubectl delete ns shop" in printed
    assert "staging delete" not in printed
