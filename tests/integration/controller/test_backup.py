"""The commands of docs/how-to/backup-and-restore.md, from a real API server to an empty one."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path

import pytest

from lab.cluster import binaries
from tests.integration.controller.retention import DAY, delete, until_stored
from tests.integration.permissions import granted
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster
from tests.support.manual.pages import ROOT, Step, run, steps
from tests.support.programs import skip_if_missing

BACKUP, RESTORE = map(steps, (ROOT / "docs/how-to/backup-and-restore.md").read_text().split("## Restore"))
CALICO_CRD = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "bgppeers.crd.projectcalico.org"},
    "spec": {
        "group": "crd.projectcalico.org",
        "scope": "Cluster",
        "names": {"plural": "bgppeers", "kind": "BGPPeer"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}],
    },
}
PEER = {
    "apiVersion": "metallb.io/v1beta2",
    "kind": "BGPPeer",
    "metadata": {"name": "tor", "namespace": NAMESPACE},
    "spec": {"myASN": 64512, "peerASN": 64513, "peerAddress": "198.51.100.1"},
}
BESIDE_CALICO = [
    Step(f"echo '{json.dumps(CALICO_CRD)}{json.dumps(PEER)}' | kubectl create -f -", "...created"),
    Step("kubectl get --raw /apis/crd.projectcalico.org/v1", "...bgppeers..."),
]
PEER_IS_BACK = Step(f"kubectl get bgppeers.metallb.io -n {NAMESPACE} -o name", "bgppeer.metallb.io/tor")


@pytest.mark.parametrize("saves_ips", [True, False])
async def test_a_restore_brings_back_the_ips_of_50_services_and_the_bgppeers_beside_calico(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, saves_ips: bool
) -> None:
    with skip_if_missing():
        programs = await asyncio.to_thread(binaries.install)
    monkeypatch.setenv("PATH", str(programs), prepend=os.pathsep)
    (tmp_path / "docs").symlink_to(ROOT / "docs")

    async def follow(cluster: Cluster, commands: list[Step]) -> None:
        enter = Step(f"cd; export KUBECONFIG={cluster.server.kubeconfig}", "")
        commands = [step for step in commands if saves_ips or "ips.env" not in step.command]
        await asyncio.to_thread(run, [enter, *commands], tmp_path, limit_s=500)

    before = {}
    async with granted(tmp_path / "a") as account, account.cluster.controlled(token=account.token):
        cluster = account.cluster
        await cluster.pool("default", "192.0.2.1-192.0.2.99", "2001:db8::/120")
        for n in reversed(range(51)):  # A restore creates them in the opposite order.
            await cluster.service(
                name := f"web-{n:02}",
                annotations=(DAY, {"metallb.io/allow-shared-ip": "key"}, {}, {}, {})[n % 5],
                ipFamilyPolicy="RequireDualStack" if n % 5 == 2 else "SingleStack",
                ports=[{"port": 8000 + n}],
            )
            before[name] = await cluster.address(name)
        await delete(cluster, "web-25")
        await until_stored(cluster, "web-25", until=True)
        await follow(cluster, [*BESIDE_CALICO, *BACKUP])
    async with granted(tmp_path / "b") as account, account.cluster.controlled(token=account.token):
        cluster = account.cluster
        await cluster.quiet()
        await follow(cluster, [*RESTORE, PEER_IS_BACK])
        if saves_ips:
            await cluster.service("newcomer")
            await cluster.service("web-25")
        else:
            del before["web-25"]
        assert {name: await cluster.address(name) for name in before} == before
