"""The site: a running lab of either kind, with the steps and waits that all users of the harness need."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import subprocess
import tempfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from ipaddress import ip_network
from pathlib import Path
from typing import Any, Final

from lab.clients.kubectl import CommandError
from lab.cluster import launch
from lab.cluster.base_handle import Handle
from lab.observation import daemons
from lab.paths import REPO_ROOT, Paths
from lab.routers import fabric
from lab.supervision import lifecycle
from lab.waiting import TIMEOUT_S, until, wait_for
from speaker.decide.health import Check
from speaker.health import status as health_status

SYSTEM: Final = "metallb-system"
BASIC: Final = ("without-fast-failover", "without-traffic-steering")
"""The components that turn the manifests into the basic install."""


class Site(Handle):
    """Its `wait_` methods block, and its `until_` methods are awaited."""

    def ip(self, machine: str, arguments: str) -> None:
        """Run an iproute2 command on a machine or the switch."""
        self.execute(machine, "ip", *arguments.split(), check=True)

    def lbctl(self, *arguments: str | Path, check: bool = False) -> subprocess.CompletedProcess[str]:
        """Run lbctl as on a workstation, which reaches nothing but the API server."""
        return self.user.execute(["lbctl", *arguments], check=check)

    def configure(self, documents: Sequence[Mapping[str, Any]]) -> None:
        """Apply pools and the like, as soon as the controller's webhook accepts them."""
        wait_for(lambda: self.user.apply_documents(documents), "the webhook to accept the configuration", retry=CommandError)

    def has_settled_pods(self, namespace: str = "default") -> bool:
        """Return whether all Pods are up to date and ready, and none is terminating. Raises CommandError without an API."""
        if not self.rolled_out(namespace):
            return False
        return not any("deletionTimestamp" in pod["metadata"] for pod in self.user.list("Pod", namespace=namespace))

    def wait_for_pods(self, namespace: str = "default") -> None:
        """Wait for has_settled_pods()."""
        wait_for(lambda: self.has_settled_pods(namespace), f"the Pods in {namespace}", retry=CommandError)

    def missing_sessions(self) -> list[str]:
        """Name the routers' BGP and BFD sessions that are down."""
        missing = []
        for name, router in fabric.running(self.topology).items():
            for protocol, sessions in (("BGP", router.sessions()), ("BFD", router.bfd_sessions())):
                missing += [f"{protocol} of {name} with {neighbor}" for neighbor, is_up in sessions.items() if not is_up]
        return missing

    def next_hops(self, ips: Iterable[str]) -> dict[str, Sequence[str]]:
        """Return what the routers' kernels have for each IP. If both have a route, that of the last counts."""
        routes: dict[str, Sequence[str]] = {}
        for router in fabric.running(self.topology).values():
            routes |= router.kernel()
        return {ip: routes.get(str(ip_network(ip)), ()) for ip in ips}

    def speaker_containers(self) -> list[dict[str, Any]]:
        """Return the containers in the template of the speaker Pods."""
        return list(self.user.get("DaemonSet", "speaker", namespace=SYSTEM)["spec"]["template"]["spec"]["containers"])

    def set_speaker_containers(self, containers: Sequence[Mapping[str, Any]], strategy: str = "OnDelete") -> None:
        """Return when new speaker Pods get these containers. By default the running ones stay until they are deleted."""
        spec = {"updateStrategy": {"type": strategy}, "template": {"spec": {"containers": containers}}}
        self.user.patch("DaemonSet", "speaker", {"spec": spec}, namespace=SYSTEM)

        def is_observed() -> bool:
            daemon_set = self.user.get("DaemonSet", "speaker", namespace=SYSTEM)
            return bool(daemon_set["status"].get("observedGeneration") == daemon_set["metadata"]["generation"])

        wait_for(is_observed, "kube-controller-manager to see the template")

    @contextmanager
    def speakers_restored(self) -> Iterator[None]:
        """Afterwards, a rollout gives the speakers their present containers again. It spares those that still have them."""
        containers = self.speaker_containers()
        try:
            yield
        finally:
            self.set_speaker_containers(containers, "RollingUpdate")
            self.wait_for_pods(SYSTEM)

    async def speaker_statuses(self) -> dict[str, dict[str, Any]]:
        """Return the /status of each speaker that answers, by node."""
        statuses = await daemons.statuses(self.paths)
        return {status["node"]: status for status in statuses if status["component"] == "speaker"}

    def all_send_one_med(self) -> bool:
        """Return whether route failover is in effect on all nodes, with the same MED."""
        statuses = asyncio.run(self.speaker_statuses()).values()
        reports = [status["bgp"]["route_failover"] for status in statuses]
        meds = {report["med"] if report else None for report in reports}
        return len(reports) == len(self.nodes) and len(meds) == 1 and None not in meds

    async def until_healthy(self, *, excused: Collection[Check] = (), timeout_s: float = TIMEOUT_S) -> None:
        """Wait until every speaker sees all nodes without a fault. One that has ended is still published for a while."""

        async def is_healthy() -> bool:
            statuses = await self.speaker_statuses()
            for view in map(health_status.read, statuses.values()):
                checks = {fault.check for health in view.values() for fault in health.faults}
                if view.keys() != set(self.nodes) or checks.difference(excused):
                    return False
            return len(statuses) == len(self.nodes)

        await until(is_healthy, "healthy nodes", timeout_s=timeout_s)

    def wait_until_healthy(self) -> None:
        """The same for blocking code."""
        asyncio.run(self.until_healthy())


@contextmanager
def new_lab(paths: Paths, nodes: int = 3) -> Iterator[None]:
    """Run a lab whose Pods are processes within the context. Only its logs stay."""
    launch.up(paths, nodes=nodes)
    try:
        yield
    finally:
        lifecycle.down(paths)


def apply_manifests(lab: Handle, *components: str, manifests: Path = REPO_ROOT / "manifests", tag: str = "") -> None:
    """Apply the manifests with some of their components, and optionally another image tag. The rollout is not awaited."""
    with tempfile.TemporaryDirectory() as folder:
        base = os.path.relpath(manifests, folder)
        overlay = {
            "resources": [base],
            "components": [f"{base}/components/{name}" for name in components],
            "images": [{"name": "localhost/metallb-py", "newTag": tag}] if tag else [],
        }
        Path(folder, "kustomization.yaml").write_text(json.dumps(overlay), encoding="utf-8")
        lab.user.run("apply", "--kustomize", folder)


def usual_owner(ip: str, nodes: Collection[str]) -> str:
    """Return the winner of the layer 2 election among healthy nodes, which is the same in MetalLB."""
    return min(nodes, key=lambda node: hashlib.sha256(f"{node}#{ip}".encode()).digest())


def load_balancer(name: str, app: str, annotations: Mapping[str, str], **spec: object) -> dict[str, Any]:
    """Return a LoadBalancer Service for port 80 of the Pods with an `app` label; `spec` overrides fields."""
    defaults = {"type": "LoadBalancer", "selector": {"app": app}, "ports": [{"name": "http", "port": 80, "targetPort": 80}]}
    metadata = {"name": name, "annotations": dict(annotations)}
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": defaults | spec}
