"""A node's kube-proxy: rules that lag behind the API server, and the health ports that tell a speaker about them."""

from __future__ import annotations

import asyncio
from functools import partial
from ipaddress import ip_address
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.local_http import Response
from speaker.health.service_proxy.kube_proxy import Result
from speaker.health.service_proxy.proxy_client import HEALTHZ_PORT, HEALTHZ_TIMEOUT_S, METRICS_PORT
from tests.support.simulated_cluster.api import ApiServer, Informer
from tests.support.simulated_cluster.control_plane import ControlPlane, ServiceView
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.pods import Pod
from tests.support.simulated_cluster.world import World

MIN_SYNC_PERIOD_S: Final = 1.0
SYNC_S: Final = (0.03, 0.3)
RESPONSE_S: Final = 0.001
HEALTHY: Final = b'{"lastUpdated":"2026-01-01T00:00:00Z","nodeEligible":true,"healthy":true,"status":{"IPv4":{},"IPv6":{}}}'
CONFIG: Final = (
    b'{"kubeproxy.config.k8s.io":{"Linux":{"MasqueradeAll":false},"DetectLocal":{"ClusterCIDRs":["10.244.0.0/16"]}}}'
)
METRICS: Final = b"""
kubeproxy_sync_proxy_rules_service_changes_pending 0
"""
METRICS_OF_SYNC: Final = b"""
kubeproxy_sync_proxy_rules_last_timestamp_seconds{ip_family="IPv4"} 1.7672256e+09
kubeproxy_sync_proxy_rules_last_timestamp_seconds{ip_family="IPv6"} 1.7672256e+09
"""


class KubeProxy:
    """One run, from a boot until the power goes. `rules` has the endpoints of each external IP and port.

    It starts `late_s` after the boot. Once it has read its Node, its health port says "healthy", although it has no rules yet.
    They come with the first sync, and so do the healthCheckNodePorts.
    """

    def __init__(
        self, world: World, api: ApiServer, control_plane: ControlPlane, node: Node, *, late_s: float, health_port: bool
    ) -> None:
        self.rules: dict[tuple[IPAddress, int], list[Pod]] = {}
        self.inside_rules: dict[tuple[IPAddress, int], list[Pod]] = {}
        """The same for clients on the node and in its Pods, to which externalTrafficPolicy does not apply."""
        self.api_servers: tuple[Node, ...] = ()
        """The endpoints of the Service `kubernetes`, with a stacked control plane."""
        self.synced = False
        self.first_sync_s = 0.0
        """How much longer it is healthy without rules. Set it right after the boot."""
        self.own_ports = [HEALTHZ_PORT, METRICS_PORT] if health_port else []
        self.is_listening = True
        self.informer = Informer(api, node)
        self.process = node.start_process("kube-proxy")
        self._world = world
        self._api = api
        self._control_plane = control_plane
        self._node = node
        self._has_started = False
        self._local_endpoints: dict[int, int] = {}
        """By healthCheckNodePort."""
        self.process.spawn(self._run(late_s))

    async def get(self, host: str, port: int, path: str) -> Response | Result:
        """Answer a speaker's request. The kernel accepts the connection also while the process is stopped."""
        await asyncio.sleep(RESPONSE_S)
        health_check = self._node.quirks.health_check
        if health_check is not None and port not in {HEALTHZ_PORT, METRICS_PORT}:
            return health_check(ip_address(host))
        is_open = self.is_listening and (port in self._local_endpoints or port in self.own_ports)
        if not self._has_started or self.process.exited or not is_open:
            return Result.REFUSED
        if self.process.closed and not await self._world.until(lambda: not self.process.closed, HEALTHZ_TIMEOUT_S):
            return Result.TIMEOUT
        if port == HEALTHZ_PORT:
            return Response(200, HEALTHY)
        if path == "/configz":
            return Response(200, CONFIG)
        if port == METRICS_PORT:
            return Response(200, METRICS + METRICS_OF_SYNC if self.synced else METRICS)
        endpoints = self._local_endpoints.get(port, 0)
        return Response(200 if endpoints else 503, b'{"localEndpoints": %d}' % endpoints)

    async def _run(self, late_s: float) -> None:
        await asyncio.sleep(late_s)
        await self.informer.wait()
        self.process.spawn(self.informer.keep_watching("kube-proxy"))
        self._has_started = True
        if self.first_sync_s:
            self._world.note(self.process.name, "has started, and has no rules yet")
            await asyncio.sleep(self.first_sync_s)
        chance = self._world.chance("kube-proxy", self._node.name)
        services = None
        while True:
            await self._world.until(partial(self._has_news, services))
            await self.informer.wait()
            services = self._control_plane.services
            api_servers = self._api.endpoints
            took_s = chance.uniform(*SYNC_S)
            await asyncio.sleep(took_s)
            self.api_servers = api_servers
            self._program(services)
            await asyncio.sleep(MIN_SYNC_PERIOD_S - took_s)

    def _has_news(self, seen: tuple[ServiceView, ...] | None) -> bool:
        return self._control_plane.services is not seen or self._api.endpoints != self.api_servers

    def _program(self, services: tuple[ServiceView, ...]) -> None:
        self.rules = {}
        self.inside_rules = {}
        self._local_endpoints = {}
        for service in services:
            ready = self._usable(service, service.ready)
            for ip in service.ips:
                self.rules[ip, service.port] = ready or self._usable(service, service.terminating)
            for ip in (*service.ips, *service.cluster_ips):
                self.inside_rules[ip, service.port] = list(service.ready or service.terminating)
            if service.health_port:
                self._local_endpoints[service.health_port] = len(ready)
            self._forget_udp_flows(service)
        self.synced = True
        self._world.note(self.process.name, "has updated its rules")

    def _usable(self, service: ServiceView, pods: tuple[Pod, ...]) -> list[Pod]:
        return [pod for pod in pods if pod.node is self._node or not service.health_port]

    def _forget_udp_flows(self, service: ServiceView) -> None:
        """Delete the flows to Pods that no longer serve. Those of a Service without endpoints stay until it has one again."""
        serving = service.ready + service.terminating
        if not serving:
            return
        conntrack = self._node.conntrack
        for packet, tracked in list(conntrack.items()):
            flow = packet.flow
            is_of_service = flow.protocol == "udp" and flow.port == service.port and flow.address in service.ips
            if is_of_service and tracked.pod not in serving:
                del conntrack[packet]
