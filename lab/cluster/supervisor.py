"""The background process that owns a real cluster. It answers the same requests as the embedded lab's, so `python -m lab` works."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from lab.clients.kubeconfig import write_kubeconfig
from lab.cluster import components
from lab.cluster.control_plane import until_ready
from lab.cluster.host import Host, Service
from lab.cluster.relay import Listen, bind, relay
from lab.faults.injector import Injector
from lab.network import netns
from lab.network.topology import API_PORT, CONTROL_PLANE, Topology
from lab.paths import Paths
from lab.supervision import control
from lab.supervision.base_supervisor import BaseSupervisor


@dataclass(frozen=True, slots=True)
class _ApiServer:
    """kube-apiserver on every control-plane host, as lab.faults.injector stops and starts it."""

    hosts: Sequence[Host]
    url: str
    token: str
    logs: Path

    async def stop(self) -> None:
        for service in self._services():
            await asyncio.to_thread(service.stop)

    async def allow(self) -> None:
        for service in self._services():
            await asyncio.to_thread(service.start)
        await self.ready()

    async def ready(self) -> None:
        await until_ready(self.url, self.hosts[0].disk / "ca.crt", self.token, (), self.logs)

    def _services(self) -> list[Service]:
        return [Service(host, "kube-apiserver") for host in self.hosts if host.booted_at is not None]


class Supervisor(BaseSupervisor):
    """A lab with real Kubernetes. With an `owner`, it ends when that process does.

    If it is `stacked`, every node runs a control plane, and the host `cp` only relays the administrator's connections.
    """

    def __init__(self, paths: Paths, plan: Topology, *, binaries: Path, proxy_mode: str, stacked: bool, owner: int) -> None:
        super().__init__(paths, plan)
        self._binaries = binaries
        self._proxy_mode = proxy_mode
        self._stacked = stacked
        self._owner = owner

    async def _run(self, on_ready: Callable[[], None]) -> None:
        paths, plan = self._paths, self._topology
        if self._owner:
            self._end_with(self._owner)
        paths.hosts.mkdir(mode=0o700)
        paths.binaries.symlink_to(self._binaries)
        machines = plan.nodes if self._stacked else (plan.control_plane,)
        hosts = {one.name: Host(paths, plan, one.name) for one in (*machines, *plan.nodes)}
        control_planes, nodes = [hosts[one.name] for one in machines], {one.name: hosts[one.name] for one in plan.nodes}
        ca, token = components.configure(plan, hosts, machines, self._proxy_mode)

        loopback = bind(Listen("127.0.0.1", 0))
        api = _ApiServer(control_planes, f"https://127.0.0.1:{loopback.getsockname()[1]}", token, paths.logs)
        write_kubeconfig(paths.api, api.url, ca, token)
        faults = self._faults = Injector(plan, paths.root, nodes, api, lost=lambda name: netns.reset(plan, plan.node(name)))

        def best_api_server() -> Listen:
            """Prefer a host without a fault, and then the one that has been up longest."""
            best = min(control_planes, key=lambda host: (host.name in faults.silent(), host.booted_at or math.inf))
            return Listen(str(plan.machine(best.name).ip), API_PORT, plan.netns(CONTROL_PLANE))

        async with contextlib.AsyncExitStack() as stack:
            await stack.enter_async_context(relay(loopback, best_api_server))
            await stack.enter_async_context(faults.ready())
            for host in hosts.values():
                stack.push_async_callback(host.power_off)
            for host in control_planes:
                host.power_on()
            await api.ready()
            for host in hosts.values():
                if host.booted_at is None:
                    host.power_on()
            async with control.serving(paths, self._handler(lambda: {"api": {"url": api.url}})):
                on_ready()
                await self._ended.wait()

    def _end_with(self, pid: int) -> None:
        loop, process = asyncio.get_running_loop(), os.pidfd_open(pid)

        def exited() -> None:
            loop.remove_reader(process)
            self._end("owner exited")

        loop.add_reader(process, exited)
