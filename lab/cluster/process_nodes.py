"""Nodes that need no container runtime: kube-proxy runs on each host, and lab.pods takes the kubelet's place."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from lab.cluster import binaries, ipvs_addresses
from lab.cluster.host import Host
from lab.cluster.start_failures import ServiceWatch, watched
from lab.network import netns
from lab.network.namespaces import can_connect
from lab.network.topology import CONTROL_PLANE, IMITATED_MODES, KUBERNETES_SERVICE, Topology
from lab.paths import Paths
from lab.pods.cache import Cache
from lab.pods.kinds import SERVICE_ACCOUNTS
from lab.pods.kubelet import Kubelet, KubeletConfig
from lab.pods.node_status import NodeStatusReporter
from lab.runtime.images import ImageError
from lab.supervision.lifecycle import PrerequisiteError
from lab.waiting import until
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from metallb_py.telemetry.tasks import supervise

_SYSCTLS: Final = {"net/netfilter/nf_conntrack_tcp_timeout_syn_sent": "5"}
"""Normally 120 s. The lab's client reuses a port within 20 s, and a stale entry would lead it to an endpoint that is gone."""


@dataclass(frozen=True, slots=True)
class ProcessNode:
    """A host and its Pods, as lab.faults.injector controls them."""

    host: Host
    kubelet: Kubelet

    async def power_off(self) -> None:
        """Kill all processes."""
        await asyncio.gather(self.kubelet.power_off(), self.host.power_off())

    def power_on(self) -> None:
        """Boot the node."""
        self.host.power_on()
        self.kubelet.power_on()

    async def freeze(self) -> None:
        """Send SIGSTOP to all processes."""
        await self.kubelet.freeze()
        await self.host.freeze()

    def thaw(self) -> None:
        """Send SIGCONT to all processes."""
        self.host.thaw()
        self.kubelet.thaw()

    def pids(self) -> dict[str, dict[str, int]]:
        """Return the running containers: Pod key → container name → process id."""
        return self.kubelet.pids()


class ProcessNodes:
    """All nodes of a lab."""

    def __init__(self, paths: Paths, plan: Topology, hosts: Mapping[str, Host], client: KubeClient, cache: Cache) -> None:
        self._paths = paths
        self._topology = plan
        self._client = client
        self._cache = cache
        self._reports = NodeStatusReporter(client, plan)
        ca = paths.hosts / CONTROL_PLANE / "ca.crt"
        config = KubeletConfig(plan, paths, ca.read_bytes(), _download)
        self.by_name = {node.name: ProcessNode(hosts[node.name], Kubelet(node, config, client)) for node in plan.nodes}

    @contextlib.asynccontextmanager
    async def running(self, proxy_mode: str, silent: Callable[[], frozenset[str]]) -> AsyncIterator[None]:
        """Run the nodes within the context, which begins when they can take Pods. `silent` nodes send no heartbeats."""
        await self._reports.register()  # First, because kube-proxy backs off when it does not find its Node.
        for node in self.by_name.values():
            node.power_on()
        parts: dict[str, Callable[[], Awaitable[object]]] = {
            "pods": self._sync_pods,
            "heartbeats": lambda: self._reports.run(self._cache.nodes, lambda: self._powered() - silent()),
            **{f"kubelet {name}": node.kubelet.run for name, node in self.by_name.items()},
        }
        if proxy_mode in IMITATED_MODES:
            parts["service addresses"] = lambda: ipvs_addresses.keep_bound(self._topology, self._cache, proxy_mode)
        async with asyncio.TaskGroup() as group:
            tasks = [supervise(group, name, part) for name, part in parts.items()]
            try:
                await watched(self._until_usable(), ServiceWatch(self._paths).check)
                yield
            finally:
                for node in self.by_name.values():
                    await node.power_off()
                for task in tasks:
                    task.cancel()

    async def stop_pods_for_shutdown(self, name: str) -> None:
        """Do what a kubelet does before its host goes down: report that, and stop the Pods."""
        node = self._topology.node(name)
        kubelet = self.by_name[name].kubelet
        kubelet.powered = False  # First, or a heartbeat would report the node as ready again.
        await self._reports.report_shutdown(node)
        await kubelet.stop_pods()

    def _powered(self) -> set[str]:
        return {name for name, node in self.by_name.items() if node.kubelet.powered}

    async def revive(self, name: str, silent: frozenset[str]) -> None:
        """Bring a node back after a fault: report its state, and start its Pods."""
        if name not in silent:
            with contextlib.suppress(KubeError):  # The heartbeat repeats it until the API server answers.
                await self._reports.renew(name)
                await self._reports.report(self._topology.node(name))
            await self.by_name[name].kubelet.report()
        self._cache.wake()

    async def _sync_pods(self) -> None:
        changed = self._cache.listen()
        while True:
            await changed.wait()
            changed.clear()
            if self._cache.pods.synced:
                for node in self.by_name.values():
                    node.kubelet.sync_pods(self._cache.pods.snapshot())

    async def _until_usable(self) -> None:
        def untainted() -> bool:
            nodes = self._cache.nodes.snapshot().values()
            return self._cache.synced and sum(not node.spec.taints for node in nodes) == len(self.by_name)

        async def has_default_account() -> bool:  # Without it, Pods in `default` are refused.
            accounts, _ = await self._client.list(SERVICE_ACCOUNTS, namespace="default")
            return bool(accounts)

        logs = f"(logs: {self._paths.logs})"
        await until(untainted, f"kube-controller-manager to admit the nodes {logs}")
        await until(has_default_account, f"the default ServiceAccount {logs}")
        for name in self.by_name:
            namespace = self._topology.netns(name)
            await until(partial(can_connect, namespace, str(KUBERNETES_SERVICE), 443), f"kube-proxy's rules on {name} {logs}")
            await netns.set_sysctls(namespace, _SYSCTLS)


def _download(program: str) -> Path:
    try:
        return binaries.install(programs=[program])
    except PrerequisiteError as error:
        raise ImageError(str(error)) from error
