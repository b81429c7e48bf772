"""The VXLAN tunnel between the nodes' IPs on the first network. tests/interop/test_tunnel.py has the real one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from config.model import IPAddress
from metallb_py.kernel.netfilter.flows import Flow
from metallb_py.kernel.packets.ip import FOREIGN
from speaker.steering.forwarding.tunnel.layout import Layout
from speaker.steering.forwarding.tunnel.messages import Message
from speaker.steering.forwarding.tunnel.rules import DELIVERY
from speaker.steering.forwarding.tunnel.state import DEVICE, gateway_of, sender_of
from tests.support.simulated_cluster.nftables import ACCEPT, Packet, Verdict
from tests.support.simulated_cluster.plan import FIRST, SECOND, Network
from tests.support.simulated_cluster.switch import FRAME_S, Switch

if TYPE_CHECKING:
    from tests.support.simulated_cluster.node import Node
    from tests.support.simulated_cluster.sockets import Place

INDEX: Final = 101
SET_UP_S: Final = 0.05
NO_MODULE: Final = "cannot set up the tunnel metallb-py0: Unknown device type"


@dataclass
class End:
    """A node's end in its kernel. It outlives the speaker until the lease ends."""

    layout: Layout
    expires_at: float = 0.0
    answered: Callable[[bytes], None] = lambda _: None

    def network_for(self, address: IPAddress) -> Network | None:
        """Return the network on whose interface an IP's packets come out, if they do."""
        link = next((link for span, link in self.layout.arrivals if address in span and link.carrier), None)
        return {FIRST.interface: FIRST, SECOND.interface: SECOND}[link.name] if link else None


def addressee(switch: Switch, sender: Node, mac: bytes) -> Node | None:
    """Return the node to which a node's kernel sends the frames for a MAC address."""
    address = sender.tunnel and sender.tunnel.layout.peers.get(mac)
    return switch.port_of(address)[0] if address else None


def accepts(node: Node, sender: Node, mac: bytes, now: float) -> bool:
    end = node.tunnel
    if end is None or FIRST.address(sender.name, end.layout.ip.version) not in end.layout.peers.values():
        return False
    return end.layout.mac == mac and now < end.expires_at and not node.quirks.blocks_tunnel


def run_rules(node: Node, packet: Packet) -> Verdict:
    """Run the lap's rules on a packet that has arrived. Afterwards, `packet.copy` has what they have sent."""
    table = node.tables.get("ip" if packet.version == 4 else "ip6")
    return ACCEPT if table is None else table.run("hook prerouting", packet)


def mac_for(sender: Node, gateway: IPAddress) -> bytes | None:
    """Return the end to which a node's kernel sends a copy, unless its firewall drops that."""
    if sender.tunnel is None or sender.quirks.denies_outgoing:
        return None
    return next((mac for mac in sender.tunnel.layout.peers if gateway_of(mac, gateway.version) == gateway), None)


class Device:
    """A TunnelDevice."""

    def __init__(self, place: Place, answered: Callable[[bytes], None]) -> None:
        self._place = place
        self._node = place.node
        self._answered = answered

    async def configure(self, layout: Layout) -> int:
        node = self._node
        if node.quirks.lacks_vxlan:
            raise OSError(NO_MODULE)
        if node.tunnel is None or node.tunnel.layout != layout:
            await asyncio.sleep(SET_UP_S)
            if node.quirks.nft_fails:
                raise OSError("cannot run nft")
        node.tunnel = End(layout, answered=lambda mac: self._place.process.soon(self._answered, mac))
        self.renew()
        return INDEX

    def renew(self) -> bool:
        if self._node.tunnel is not None:
            self._node.tunnel.expires_at = self._place.world.now + DELIVERY.lease_s
        return self._node.tunnel is not None

    def ask(self, peer: bytes) -> None:
        self._node.tunnel_tests += 1
        if self._node.tunnel is not None:
            self._send(self._node, peer, Message.TEST, sorted(self._node.tunnel.layout.versions))

    def _send(self, sender: Node, mac: bytes, ttl: int, versions: list[int]) -> None:
        """The tests of both IP versions travel together."""
        switch = self._place.switch
        world = self._place.world
        node = addressee(switch, sender, mac)

        def arrive(source: bytes) -> None:
            has_arrived = switch.passes(sender, node) and not switch.loses(sender, node, "tunnel")
            if not has_arrived or not accepts(node, sender, mac, world.now):
                return
            if ttl <= Message.TEST_PASSED:
                node.tunnel.answered(source)
            packets = [Packet(Flow("udp", "", FOREIGN[version], 0, FOREIGN[version], 0)).reset("") for version in versions]
            for packet in packets:
                packet.ttl = ttl
                packet.arrive(DEVICE, sender_of(source), is_known=False)
                run_rules(node, packet)
            if all(packet.copy for packet in packets) and (back := mac_for(node, packet.copy.gateway)):
                self._send(node, back, packet.copy.ttl, versions)

        if node is not None:
            world.after(FRAME_S + sender.delay_s + node.delay_s, arrive, sender.tunnel.layout.mac)

    async def close(self, *, remove: bool) -> None:
        if remove:
            self._node.tunnel = None
