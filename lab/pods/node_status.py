"""Registers the Nodes, reports their status and renews their Leases, as kubelets do."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import platform
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import Any, Final

from lab.network.topology import Node, Topology
from lab.pods.kinds import LEASES, NODES, is_ready, timestamp
from lab.pods.kinds import Node as NodeObject
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import AlreadyExists, KubeError
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.store import Store
from metallb_py.telemetry.log import get_logger

SYNC_INTERVAL_S: Final = 1.0
LEASE_EVERY: Final = 10
HEARTBEAT_TIMEOUT_S: Final = 5.0
_ARCHITECTURE: Final = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
_CAPACITY: Final = {"cpu": "1000", "memory": "1Ti", "pods": "250"}
"""Not enforced. The capacity is so large that the scheduler spreads a workload evenly, whatever else runs on the nodes."""

log = get_logger(__name__)


class NodeStatusReporter:
    """Reports the status of all nodes of a lab."""

    def __init__(self, client: KubeClient, topology: Topology) -> None:
        self._client = client
        self._topology = topology

    async def register(self) -> None:
        """Create the Nodes and their Leases."""
        for node in self._topology.nodes:
            with contextlib.suppress(AlreadyExists):
                await self._client.create(NODES, _node_body(node))
            await self.report(node)
            with contextlib.suppress(AlreadyExists):
                await self._client.create(LEASES, _lease_body(node), namespace="kube-node-lease")

    async def report(self, node: Node) -> None:
        """Write a node's status: it is ready."""
        await self._client.patch(NODES, node.name, {"status": _node_status(node, self._topology)}, subresource="status")

    async def report_shutdown(self, node: Node) -> None:
        """Write a node's status as a kubelet does when a graceful node shutdown begins."""
        status = _node_status(node, self._topology)
        ready = next(condition for condition in status["conditions"] if condition["type"] == "Ready")
        ready.update(status="False", reason="KubeletNotReady", message="node is shutting down")
        await self._client.patch(NODES, node.name, {"status": status}, subresource="status")

    async def run(self, nodes: Store[NodeObject], alive: Callable[[], Iterable[str]]) -> None:
        """Renew the lease of every node that reaches the API server, and correct Node objects that wrongly say "not ready"."""
        for beat in itertools.count(1):
            await asyncio.sleep(SYNC_INTERVAL_S)
            due = beat % LEASE_EVERY == 0
            await asyncio.gather(*(self._heartbeat(name, nodes.get(ObjectKey(name)), due=due) for name in alive()))

    async def _heartbeat(self, name: str, known: NodeObject | None, *, due: bool) -> None:
        """Renew one node's Lease. The timeout keeps one hung request from making all nodes look dead."""
        try:
            async with asyncio.timeout(HEARTBEAT_TIMEOUT_S):
                if due:
                    await self.renew(name)
                if known is not None and not is_ready(known):
                    with contextlib.suppress(KubeError):
                        await self.report(self._topology.node(name))
        except TimeoutError:
            log.warning("heartbeat_unanswered", node=name, limit_s=HEARTBEAT_TIMEOUT_S)

    async def renew(self, node: str) -> None:
        """Renew a node's lease."""
        try:
            patch = {"spec": {"renewTime": _micro_timestamp()}}
            await self._client.patch(LEASES, node, patch, namespace="kube-node-lease")
        except KubeError as error:
            log.warning("lease_not_renewed", node=node, error=str(error))


def _node_body(node: Node) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {
            "name": node.name,
            "labels": {"kubernetes.io/hostname": node.name, "kubernetes.io/os": "linux", "kubernetes.io/arch": _ARCHITECTURE},
        },
        "spec": {"podCIDR": str(node.pod_network), "podCIDRs": [str(node.pod_network), str(node.pod_network6)]},
    }


def _node_status(node: Node, plan: Topology) -> dict[str, Any]:
    now = timestamp()

    def condition(type_: str, status: str, reason: str, message: str) -> dict[str, str]:
        return {
            "type": type_,
            "status": status,
            "reason": reason,
            "message": message,
            "lastHeartbeatTime": now,
            "lastTransitionTime": now,
        }

    return {
        "addresses": [
            {"type": "InternalIP", "address": str(node.ip)},
            {"type": "InternalIP", "address": str(node.ip6)},
            {"type": "Hostname", "address": node.name},
        ],
        "conditions": [
            condition("MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
            condition("DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
            condition("PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
            condition("NetworkUnavailable", "False", "RouteCreated", "the lab's routes are in place"),
            condition("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
        ],
        "capacity": _CAPACITY,
        "allocatable": _CAPACITY,
        "nodeInfo": {
            "machineID": plan.lab_id,
            "systemUUID": f"{plan.lab_id}-{node.name}",
            "bootID": plan.lab_id,
            "kernelVersion": "",
            "osImage": "metallb-py lab",
            "containerRuntimeVersion": "lab://1",
            "kubeletVersion": "lab",
            "operatingSystem": "linux",
            "architecture": _ARCHITECTURE,
        },
    }


def _micro_timestamp() -> str:
    """Return the current time as leases have it: microseconds, UTC."""
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _lease_body(node: Node) -> dict[str, Any]:
    return {
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": node.name, "namespace": "kube-node-lease"},
        "spec": {"holderIdentity": node.name, "leaseDurationSeconds": 40, "renewTime": _micro_timestamp()},
    }
