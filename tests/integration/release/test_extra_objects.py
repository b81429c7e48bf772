"""Pools in the chart's values: real Helm creates them in the first install, and never deletes them."""

import json
import subprocess

import pytest
import yaml

from lab.apiserver.server import serving
from lab.cluster import binaries
from lab.cluster.relay import Listen
from lab.runtime.processes import GO_ENV
from lbctl.__main__ import main
from lbctl.commands.diff import read_objects
from tests.integration.release.helm import NAMESPACE, helm, ignored, template
from tests.support.manual.examples import code_block
from tests.support.ports import free_port
from tools.release.chart import CHART

VALUES = code_block("how-to/helm.md", "yaml", "extraObjects")
POOL, ADVERTISEMENT = yaml.safe_load(VALUES)["extraObjects"]
SECRET = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "bgp-password"}}
IN_THE_MANUAL = {
    "Helm": VALUES,
    "Argo CD": code_block("how-to/gitops.md", "yaml", "kind: Application"),
    "Flux": code_block("how-to/gitops.md", "yaml", "kind: HelmRelease"),
}


def rendered(*entries):
    text = template({"extraObjects": list(entries)}, "--show-only=templates/extra-objects.yaml")
    return {document["kind"]: document for document in yaml.safe_load_all(text)}


@pytest.mark.parametrize("program", [helm, binaries.oldest_helm], ids=["Helm 4", "Helm 3"])
async def test_a_pool_keeps_its_uid_whatever_happens_to_the_release(program, tmp_path):
    values = tmp_path / "values.yaml"
    values.write_text(VALUES)
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server:

        def run(*words):
            environment = {"HOME": str(tmp_path), "KUBECONFIG": str(server.kubeconfig)} | GO_ENV
            done = subprocess.run([*words, "-n", NAMESPACE], env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
            return done.stdout

        def uids():
            listed = run(binaries.install() / "kubectl", "get", "ipaddresspools,l2advertisements", "--output=json")
            return [item["metadata"]["uid"] for item in json.loads(listed)["items"]]

        install = ("install", "lb", CHART, "--create-namespace", f"--values={values}")
        assert "Services need an IPAddressPool" not in run(program(), *install)
        first = uids()
        assert len(first) == 2
        upgrade = ("upgrade", "lb", CHART, f"--values={values}")
        without_the_entries = ("upgrade", "lb", CHART, "--reset-values")
        uninstall = ("uninstall", "lb")
        for step in (upgrade, ("rollback", "lb", "1"), upgrade, without_the_entries, upgrade, uninstall, install, uninstall):
            run(program(), *step)
            assert uids() == first, step
        if program is helm:  # The oldest Helm lacks the flag.
            _, *annotate = code_block("reference/leftovers.md", "sh", "release-name").replace("\\", "").split()
            run(binaries.install() / "kubectl", *(word.replace("NAME", "other") for word in annotate))
            run(program(), "install", "other", CHART, f"--values={values}", "--take-ownership")
            assert uids() == first


def test_only_our_own_kinds_are_protected_from_argo_cd_and_flux():
    objects = rendered(POOL, SECRET)
    assert objects["Secret"] == SECRET
    metadata = objects["IPAddressPool"]["metadata"]
    assert metadata["namespace"] == NAMESPACE
    assert metadata["annotations"] == {
        "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
        "helm.sh/resource-policy": "keep",
        "kustomize.toolkit.fluxcd.io/prune": "disabled",
    }


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        ("SkipDryRunOnMissingResource=true", "SkipDryRunOnMissingResource=true,Prune=false,Delete=false"),
        ("Prune=false,Delete=false", "Prune=false,Delete=false"),
    ],
)
def test_a_pools_own_sync_options_do_not_end_its_protection(own, expected):
    key = "argocd.argoproj.io/sync-options"
    pool = POOL | {"metadata": POOL["metadata"] | {"annotations": {key: own}}}
    assert rendered(pool)["IPAddressPool"]["metadata"]["annotations"][key] == expected


def test_text_gives_the_same_objects():
    text = "---\n" + yaml.safe_dump_all([POOL, ADVERTISEMENT]).replace("name: default", 'name: {{ print "default" }}')
    assert rendered(text, None) == rendered(POOL, ADVERTISEMENT)


@pytest.mark.parametrize("field", ["apiVersion", "kind", "metadata"])
def test_the_chart_and_lbctl_reject_an_incomplete_entry(field, tmp_path, capsys):
    values = {"speaker": {}, "extraObjects": [ADVERTISEMENT, {key: POOL[key] for key in POOL if key != field}]}
    with pytest.raises(AssertionError, match=r"extraObjects\[1\] is no Kubernetes object"):
        template(values)
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    assert main(["check", str(tmp_path / "values.yaml")]) == 1
    assert "extraObjects[1]" in capsys.readouterr().out


def test_the_manuals_application_renders():
    application = yaml.safe_load(IN_THE_MANUAL["Argo CD"])
    text = template(application["spec"]["source"]["helm"]["valuesObject"])
    assert ignored(text) == []
    assert "kind: IPAddressPool\nmetadata" in text
    assert "ServerSide" not in IN_THE_MANUAL["Argo CD"]


@pytest.mark.parametrize("text", IN_THE_MANUAL.values(), ids=IN_THE_MANUAL)
def test_lbctl_reads_the_pools_of_the_manuals_examples(text, tmp_path, capsys):
    file = tmp_path / "values.yaml"
    file.write_text(text)
    assert main(["check", str(file)]) == 0
    assert "2 objects, 0 errors, 0 warnings" in capsys.readouterr().out
    assert [read["kind"] for read in read_objects([str(file)], "diff")][-2:] == ["IPAddressPool", "L2Advertisement"]
    for slip in (("addresses:", "adresses:"), ("kind: IPAddressPool", "kind: IPAdressPool")):
        file.write_text(text.replace(*slip))
        assert main(["check", str(file)]) == 1
