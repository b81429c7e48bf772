"""A layer 2 network with Local Services that a script writes, a foreign host, and a client that keeps asking for the IPs."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from ipaddress import ip_address
from typing import Final

from config.model import IPAddress
from config.rules import ASK_FIRST
from metallb_py.kernel.local_http import Response
from metallb_py.kernel.packets import arp, ndp
from speaker.decide.election import elect
from speaker.health.service_proxy.kube_proxy import Result
from speaker.inputs.conditions import ANNOUNCED, ASSIGNED
from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.scripts.controls import Controls
from tests.support.simulated_cluster.scripts.services import Services
from tests.support.simulated_cluster.sockets import ARP

FIRST_IPS: Final = {4: ip_address("192.168.20.100"), 6: ip_address("2001:db8:20::100")}
POOL_SIZE: Final = 150
SERVING: Final = Response(200, b'{"localEndpoints": 1}')
NEVER_ANNOUNCED: Final = [
    {"type": ASSIGNED, "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"},
    {"type": ANNOUNCED, "status": "False", "lastTransitionTime": "2026-01-01T00:00:00Z"},
]


class Segment:
    """`violations` records each answer for an IP in `foreign`, or for a gateway of the node that the answer names."""

    def __init__(self, controls: Controls, *, conflict_detection: bool = False) -> None:
        self.foreign: list[IPAddress] = []
        self.violations: list[tuple[float, IPAddress, str]] = []
        self.services = Services(controls.cluster)
        self._controls = controls
        self._switch = controls.cluster.switch
        self._client = self._switch.outsiders["client"]
        self._foreign_host = self._switch.outsiders["r2"]
        self._proxy_mac = b""
        self._ips: list[IPAddress] = []
        self._answers: dict[IPAddress, set[str]] = defaultdict(set)
        pool = plan.pool("layer2")
        pool["spec"]["addresses"] = [f"{first}-{first + POOL_SIZE}" for first in FIRST_IPS.values()]
        if not conflict_detection:
            pool["metadata"]["annotations"] = {ASK_FIRST: "false"}
        controls.cluster.configure(pool)
        controls.cluster.configure(plan.advertisement("layer2", controls.cluster.layout))
        self.set_health_checks(lambda _: SERVING)
        self._switch.attach(self._client, FIRST, self._hear)
        self._switch.attach(self._foreign_host, FIRST, self._defend)

    async def start(self) -> None:
        await self._controls.wait_for_pods()
        await asyncio.sleep(6)
        self._controls.world.spawn(self._keep_asking())

    def start_proxy(self) -> None:
        """Let another host answer every probe for an IP of the pool, as with proxy ARP or NDP."""
        proxy = self._switch.outsiders["r1"]
        self._proxy_mac = proxy.macs[FIRST]

        def answer(frame: bytes) -> None:
            ip, claimant = subject_of(frame)
            if ip is not None and claimant is None and 0 <= int(ip) - int(FIRST_IPS[ip.version]) <= POOL_SIZE:
                self._claim(proxy, ip)

        self._switch.attach(proxy, FIRST, answer)

    def new_ip(self, version: int, ranking: str = "n1 n2 n3") -> IPAddress:
        """Return an unused IP for which the nodes rank in this order."""
        pool = (FIRST_IPS[version] + number for number in range(POOL_SIZE))
        unused = (ip for ip in pool if ip not in self._ips)
        names = list(self._controls.cluster.nodes)
        self._ips.append(next(ip for ip in unused if " ".join(elect(ip, names, {})) == ranking))
        return self._ips[-1]

    def expose(self, name: str, *ips: IPAddress, on: str = "n1 n2 n3", terminating: str = "", without_port: str = "") -> None:
        """Create or change a Service with Pods on these nodes."""
        is_foreign = any(ip in self.foreign for ip in ips)
        self.services.write(
            name,
            ips,
            ready=on.split(),
            terminating=terminating.split(),
            without_port=without_port.split(),
            conditions=NEVER_ANNOUNCED if is_foreign else (),
        )

    def set_health_checks(self, answer: Callable[[IPAddress], Response | Result]) -> None:
        """Say what kube-proxy answers on every node, at each of the node's IPs."""
        for node in self._controls.nodes:
            node.quirks.health_check = answer

    async def who_has(self, ip: IPAddress, after_s: float = 0.3) -> set[str]:
        """Return the nodes that the replies to a client's request name."""
        await asyncio.sleep(after_s)
        self._answers[ip].clear()
        self._ask(ip)
        await asyncio.sleep(0.01)
        return set(self._answers[ip])

    def _ask(self, ip: IPAddress) -> None:
        request = arp.request if ip.version == 4 else ndp.solicitation
        frame = request(self._client.macs[FIRST], FIRST.address("client", ip.version), ip)
        self._switch.send(self._client, FIRST, frame)

    async def _keep_asking(self) -> None:
        while True:
            await asyncio.sleep(0.5)
            for ip in self._ips:
                self._ask(ip)

    def _hear(self, frame: bytes) -> None:
        ip, mac = subject_of(frame)
        if mac is None or mac in {self._foreign_host.macs[FIRST], self._proxy_mac}:
            return
        node, _ = self._switch.port_of(mac)
        self._answers[ip].add(node.name)
        if ip in self.foreign or ip in node.quirks.more_gateways:
            self.violations.append((self._controls.world.now, ip, node.name))

    def _defend(self, frame: bytes) -> None:
        ip, _ = subject_of(frame)
        if ip in self.foreign:
            self._claim(self._foreign_host, ip)

    def _claim(self, host, ip: IPAddress) -> None:
        mac = host.macs[FIRST]
        announcement = arp.announcement(mac, ip, arp.REPLY) if ip.version == 4 else ndp.announcement(mac, ip.packed, ip)
        self._switch.send(host, FIRST, announcement)


def subject_of(frame: bytes) -> tuple[IPAddress | None, bytes | None]:
    """Return the IP that a frame is about, and the MAC address that claims it; None in a request."""
    protocol = arp if frame[12:14] == ARP else ndp
    match protocol.read(frame):
        case arp.ArpReply(sender_ip=ip, sender_mac=mac) | ndp.Advertisement(target=ip, mac=mac):
            return ip_address(ip), mac
        case arp.ArpRequest(sender_ip=ip, sender_mac=mac, target=target) if ip == target:
            return ip_address(ip), mac
        case arp.ArpRequest(target=ip) | ndp.Solicitation(target=ip):
            return ip_address(ip), None
    return None, None
