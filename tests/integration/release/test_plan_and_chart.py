"""`lbctl migrate plan` predicts what real Helm does with the chart, and the command that it prints works."""

from __future__ import annotations

import asyncio
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from lab.apiserver.server import serving
from lab.cluster import binaries
from lab.cluster.relay import Listen
from lab.runtime.processes import GO_ENV
from lbctl.documents import Document
from lbctl.gitops import values
from lbctl.gitops.releases import Release, Tool
from tests.integration.release.helm import ignored, template
from tests.support.installs.metallb_chart import stand_in
from tests.support.installs.switching import block_in, paste, rollback_in
from tests.support.lbctl.gitops import argo, flux
from tests.support.ports import free_port
from tests.support.programs import skip_if_missing
from tools.release.chart import CHART
from tools.release.product import ROOT


def predicted(text: str, code: str) -> list[str]:
    release = Release(Document("values.yaml", None), Tool.HELM)
    release.add(text)
    return sorted(one.path for one in values.problems(release) if one.code == code)


@pytest.mark.parametrize(
    "text",
    [
        "configInline: {peers: [{my-asn: 64512}]}",
        "speaker: {logLevel: verbose}",
        "crds: {enabled: 'true'}",
        "{fastFailover: {enabled: true}, speaker: {memberlist: {enabled: false}}}",
        "speaker: {securityContext: {runAsNonRoot: true, runAsUser: 999}}",
        "controller: {securityContext: {runAsUser: 0}}",
    ],
)
def test_plan_predicts_rejected_values(text: str) -> None:
    (path,) = predicted(text, values.REJECTED)
    with pytest.raises(AssertionError, match=path):
        template(text)


@pytest.mark.parametrize(
    "text",
    [
        "{fullnameOverride: lb, psp: {create: true}, configInline: {}, enabled: true, crds: {global: {a: b}}, rbac: null}",
        "{controller: {tlsMinVersion: VersionTLS12}, prometheus: {speakerMetricsTLSSecret: tls, rbacProxy: {tag: v1}}}",
        "frr-k8s: {frrk8s: {frr: {acceptIncomingBGPConnections: true}}}",
        "speaker: {image: {tag: v0.14.9}, frr: {enabled: true, metricsPort: 7473}, tolerateMasters: false, labels: {a: b}}",
        "controller: {image: {repository: metallb-py.example.org/metallb-py}}",
    ],
)
def test_plan_predicts_ignored_values(text: str) -> None:
    assert predicted(text, values.REJECTED) == []
    assert predicted(text, values.IGNORED) == [
        one.removesuffix(".tag") for one in ignored(template(text, "--set=naming=metallb"))
    ]


def test_the_charts_defaults_are_neither_rejected_nor_ignored() -> None:
    text = (CHART / "values.yaml").read_text()
    assert predicted(text, values.REJECTED) == predicted(text, values.IGNORED) == []


def crd_of(resource: dict[str, Any]) -> dict[str, Any]:
    (group, version), plural = resource["apiVersion"].split("/"), f"{resource['kind'].lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": version, "served": True, "storage": True, "schema": schema}]
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": resource["kind"], "plural": plural}, "versions": versions}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": spec,
    }


LOSES_TRAFFIC = """
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Secret, metadata: {name: tor}, type: kubernetes.io/basic-auth, stringData: {password: "sesame\\n"}}
- apiVersion: metallb.io/v1beta2
  kind: BGPPeer
  metadata: {name: tor}
  spec: {myASN: 64512, peerASN: 64513, peerAddress: 198.51.100.1, passwordSecret: {name: tor}}
- apiVersion: metallb.io/v1beta1
  kind: L2Advertisement
  metadata: {name: lan}
  spec: {serviceSelectors: [{matchLabels: {zone: lan}}]}
- apiVersion: v1
  kind: Service
  metadata: {name: dns, labels: {zone: lan}, annotations: {metallb.io/allow-shared-ip: dns}}
  spec: {type: LoadBalancer, ports: [{port: 53}]}
"""


async def test_the_printed_commands_upgrade_and_roll_back_a_release(tmp_path: Path) -> None:
    with skip_if_missing():
        programs = await asyncio.to_thread(binaries.install)
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server:
        environment = {"PATH": str(programs), "HOME": str(tmp_path), "KUBECONFIG": str(server.kubeconfig)} | GO_ENV

        def run(line: str, status: int = 0, stdin: str = "") -> str:
            words = shlex.split(line)
            done = subprocess.run(words, cwd=ROOT, env=environment, input=stdin, capture_output=True, text=True, check=False)
            assert done.returncode == status, done
            return done.stderr + done.stdout

        plan = f"{shlex.quote(sys.executable)} -m lbctl migrate plan --image-repository registry.example.org/metallb-py"
        assert "nothing was checked" in run(plan, 2)
        run(f"helm install metallb {stand_in(tmp_path)} -n edge --create-namespace --set frrk8s.enabled=true,psp.create=true")
        run("kubectl wait --for=condition=Established crd --all")
        pool = {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "spec": {"addresses": ["192.0.2.0/28"]}}
        frr = {"apiVersion": "frrk8s.metallb.io/v1beta1", "kind": "FRRConfiguration"}
        run(
            "kubectl create -n edge -f -", stdin=yaml.safe_dump_all(one | {"metadata": {"name": "mine"}} for one in (pool, frr))
        )

        output = run(plan, 1)
        assert "FRRConfiguration edge/mine" in output
        assert "psp: " in output
        unconfirmed = "helm upgrade metallb charts/metallb-py -n edge --reuse-values"
        assert "FRRConfiguration mine" in run(unconfirmed, 1)
        shell_environment = environment | {"PATH": f"{programs}:/usr/bin:/bin"}
        paste(block_in(output), "bash", ROOT, shell_environment)
        assert "registry.example.org/metallb-py:" in run("kubectl get daemonset/metallb-speaker -n edge -o wide")
        paste(rollback_in(output), "bash", ROOT, shell_environment)

        run(f"{plan} --accept frr-configuration")

        # The plan reads Services, and shows no password.
        run("kubectl create -n edge -f -", stdin=LOSES_TRAFFIC)
        output = run(f"{plan} --metallb-version 0.16.1", 1)
        assert "[shared-ip-selector]" in output
        assert "sesame" not in output

        run("kubectl create clusterrole workloads --verb=list --resource=daemonsets,deployments")
        run("kubectl create clusterrolebinding workloads --clusterrole=workloads --user=viewer")
        limited = run(f"{plan} -n edge --as viewer", 2)
        assert "no permission to list secrets" in limited
        assert "helm upgrade metallb " in limited

        # The same speakers, as Argo CD and then Flux would have labelled them.
        application = argo({"chart": "metallb", "helm": {"releaseName": "metallb", "values": "fromArgo: true"}})
        release = flux(valuesFrom=[{"kind": "Secret", "name": "values"}])
        run("kubectl create -f -", stdin=yaml.safe_dump_all(map(crd_of, (application, release))))
        run("kubectl wait --for=condition=Established crd/applications.argoproj.io crd/helmreleases.helm.toolkit.fluxcd.io")
        run(
            "kubectl create -f -",
            stdin=yaml.safe_dump_all(one | {"metadata": {"name": "lb"}} for one in (application, release)),
        )
        run("kubectl create secret generic values --from-literal='values.yaml=fromFlux: true'")
        speakers = "daemonset/metallb-speaker -n edge"
        run(f"kubectl annotate {speakers} meta.helm.sh/release-name-")
        run(f"kubectl label {speakers} app.kubernetes.io/instance=metallb")
        assert "Application default/lb: fromArgo" in run(plan, 1)
        run(f"kubectl label {speakers} helm.toolkit.fluxcd.io/name=lb helm.toolkit.fluxcd.io/namespace=default")
        assert "HelmRelease default/lb: fromFlux" in run(plan, 1)
