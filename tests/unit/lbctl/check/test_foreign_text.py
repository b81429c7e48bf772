"""What lbctl makes of the things in a repository that are not meant for it: other objects, variables and control characters."""

import json

import pytest

from lbctl.__main__ import main
from tests.support.lbctl.clusters import a_pool, an_advertisement


def write(file, *documents):
    file.write_text("\n---\n".join(map(json.dumps, documents)))
    return str(file)


def foreign(api, kind, name="a", **spec):
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name}, "spec": spec}


@pytest.mark.parametrize(
    ("api", "kind", "is_reported"),
    [
        ("cilium.io/v2", "CiliumNetworkPolicy", False),
        ("network.kubesphere.io/v1alpha1", "NamespaceNetworkPolicy", False),
        ("cilium.io/v2", "CiliumBGPNodeConfigOverride", True),
    ],
)
def test_check_reports_only_objects_about_load_balancing(api, kind, is_reported, tmp_path, capsys):
    assert main(["check", write(tmp_path / "all.yaml", a_pool(), an_advertisement(), foreign(api, kind))]) == 0
    assert (kind in capsys.readouterr().out) == is_reported


@pytest.mark.parametrize("block", [{"cidr": "${LB_CIDR}"}, {"start": "${FIRST}", "stop": "${LAST}"}])
def test_convert_recognizes_a_variable(block, tmp_path, capsys):
    pool = foreign("cilium.io/v2", "CiliumLoadBalancerIPPool", blocks=[block])
    assert main(["migrate", "convert", write(tmp_path / "pool.yaml", pool)]) == 1
    notes = capsys.readouterr().err
    assert "Flux" in notes
    assert "invalid" not in notes


@pytest.mark.parametrize("command", ["check", "check -o json", "migrate convert", "migrate plan"])
@pytest.mark.parametrize("control", ["\x1b[2J", "\x9b", "\r", "\u202e", "\n"], ids=ascii)
def test_a_pipe_gets_no_control_character_from_a_file(command, control, tmp_path, capsys):
    text = f"a{control}forged"
    theirs = foreign("cilium.io/v2", "CiliumLoadBalancerIPPool", text, blocks=[{"cidr": text}], **{text: 1})
    write(tmp_path / f"{text}.yaml", a_pool(text, **{text: 1}), theirs)
    (tmp_path / f"{text}-broken.yaml").write_text("apiVersion: metallb.io/v1beta1\nkind: [")
    main([*command.split(), str(tmp_path)])
    printed = "".join(capsys.readouterr())
    assert "forged" in printed
    assert text not in printed
