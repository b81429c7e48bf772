"""A dual-stack site whose Services and Pods a test changes, with kube-proxy's health check ports, foreign hosts and a client."""

from __future__ import annotations

import asyncio
import gc
from collections import defaultdict
from ipaddress import ip_address

from msgspec.structs import replace

from config.rules import ASK_FIRST
from kube.objects import Condition, EndpointPort
from kube.resources import IP_ADDRESS_POOLS
from metallb_kernel.local_http import Response
from metallb_kernel.packets import arp, ndp
from speaker.decide.election import elect
from speaker.health.kube_proxy import Result
from speaker.inputs.conditions import ANNOUNCED, ASSIGNED
from tests.simulation.speakers import Host, Site, this_host
from tests.unit.speaker.objects import advertisement, endpoints, node, pool, service

CLIENT_MAC, FOREIGN_MAC = bytes.fromhex("0200000000c1"), bytes.fromhex("0200000000f1")
FIRST = {4: ip_address("192.0.2.100"), 6: ip_address("2001:db8:1::100")}
NEVER_ANNOUNCED = tuple(
    Condition(type=kind, status=status, last_transition_time="2026-01-01T00:00:00Z")
    for kind, status in ((ASSIGNED, "True"), (ANNOUNCED, "False"))
)
SERVING = Response(200, b'{"localEndpoints": 1}')


class DualStackSite(Site):
    """`violations` records each answer for a foreign host's IP, or for the gateway of the node that the answer names."""

    dual_stack = True

    def __init__(self, seed: int, patch, *, conflict_detection: bool = False) -> None:
        super().__init__(3, seed, patch)
        self.foreign, self.violations = set(), []
        self.proxy = lambda _host, _address: SERVING
        """What kube-proxy on a host answers at one of its addresses."""
        self._services, self._slices, self._ips = {}, {}, []
        self._answers = defaultdict(set)
        document = pool("lan", "192.0.2.100-192.0.2.254").document
        document["spec"]["addresses"].append("2001:db8:1::100/120")
        document["metadata"]["annotations"] = {ASK_FIRST: str(conflict_detection).lower()}
        self._pool = IP_ADDRESS_POOLS.from_mapping(document)
        patch.setattr("speaker.health.proxy_client.ProxyClient.get_service_health", self._ask_proxy)

    def objects(self, stores) -> list:
        return [
            (stores.nodes, [node(name) for name in self.hosts]),
            (stores.pools, [self._pool]),
            (stores.advertisements, [advertisement("all")]),
            (stores.services, list(self._services.values())),
            (stores.slices, [one for some in self._slices.values() for one in some]),
        ]

    async def up(self) -> None:
        for host in self.hosts.values():
            self.start(host)
        await asyncio.sleep(10)
        gc.unfreeze()
        self._watching.append(asyncio.create_task(self._keep_asking()))

    def new_ip(self, version: int, ranking: str = "n1 n2 n3"):
        """Return an unused IP for which the nodes rank in this order."""
        free = (ip for number in range(150) if (ip := FIRST[version] + number) not in self._ips)
        self._ips.append(next(ip for ip in free if " ".join(elect(ip, self.hosts, {})) == ranking))
        return self._ips[-1]

    def expose(self, name: str, *ips, on: str = "n1 n2 n3", terminating: str = "", without_port: str = "") -> None:
        """Create or change a Local Service with Pods on these nodes."""
        view = service(name, *map(str, ips), spec={"externalTrafficPolicy": "Local", "healthCheckNodePort": 30000})
        conditions = None if self.foreign.isdisjoint(ips) else NEVER_ANNOUNCED
        self._services[name] = replace(view, status=replace(view.status, conditions=conditions))
        ending, http = {"ready": False, "serving": True, "terminating": True}, (EndpointPort(name="http", port=80),)
        self._slices[name] = [
            replace(
                endpoints(*nodes.split(), name=f"{name}-{ip.version}-{number}", of=name, conditions=conditions),
                address_type=f"IPv{ip.version}",
                ports=ports,
            )
            for ip in ips
            for number, (nodes, conditions, ports) in enumerate(
                [(on, {}, http), (terminating, ending, http), (without_port, {}, ())]
            )
        ]
        self._publish()

    def delete(self, name: str) -> None:
        del self._services[name], self._slices[name]
        self._publish()

    def _publish(self) -> None:
        for speaker in (host.speaker for host in self.hosts.values() if host.speaker is not None):
            for store, views in self.objects(speaker.api.stores):
                store.replace(views, repr)
            speaker.context.dirty.set()

    async def who_has(self, ip, after_s: float = 0.3) -> set[str]:
        """Return the nodes that the replies to a client's request name."""
        await asyncio.sleep(after_s)
        self._answers[ip].clear()
        self._request(ip)
        await asyncio.sleep(0.01)
        return set(self._answers[ip])

    def claims(self, ip, host: Host) -> None:
        self._answers[ip].add(host.name)
        if ip in self.foreign or str(ip) in host.gateways:
            self.violations.append((round(self.loop.time(), 2), str(ip), host.name))

    def transmit(self, frame: bytes, ip, sender: Host | None) -> None:
        super().transmit(frame, ip, sender)
        if ip in self.foreign and ip.version == 4:
            super().transmit(arp.announcement(FOREIGN_MAC, ip, arp.REPLY), ip, None)
        elif ip in self.foreign:
            super().transmit(ndp.announcement(FOREIGN_MAC, ip.packed, ip), ip, None)

    def _request(self, ip) -> None:
        self.transmit((arp.request if ip.version == 4 else ndp.solicitation)(CLIENT_MAC, FIRST[ip.version] - 1, ip), ip, None)

    async def _keep_asking(self) -> None:
        while True:
            await asyncio.sleep(0.5)
            for ip in self._ips:
                self._request(ip)

    async def _ask_proxy(self, address: str, _port: int) -> Response | Result:
        await asyncio.sleep(0.001)
        return self.proxy(this_host().name, ip_address(address))
