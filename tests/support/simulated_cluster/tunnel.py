"""The VXLAN tunnel between the nodes' IPs on the first network. tests/interop/test_tunnel.py has the real one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from config.model import IPAddress
from speaker.steering.forwarding.tunnel.layout import Layout
from speaker.steering.forwarding.tunnel.rules import DELIVERY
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
        link = next((link for span, link in self.layout.arrivals if address in span), None)
        return {FIRST.interface: FIRST, SECOND.interface: SECOND}[link.name] if link and link.carrier else None


def addressee(switch: Switch, sender: Node, mac: bytes) -> Node | None:
    """Return the node to which a node's kernel sends the frames for a MAC address."""
    address = sender.tunnel and sender.tunnel.layout.peers.get(mac)
    return switch.port_of(address)[0] if address else None


def accepts(node: Node, sender: Node, mac: bytes, now: float) -> bool:
    end = node.tunnel
    if end is None or FIRST.address(sender.name, end.layout.ip.version) not in end.layout.peers.values():
        return False
    return end.layout.mac == mac and now < end.expires_at and not node.quirks.blocks_tunnel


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
        self._send(self._node, peer, lambda node, sender: self._send(node, sender, _take_answer))

    def answer(self, peer: bytes) -> None:
        self._send(self._node, peer, _take_answer)

    def _send(self, sender: Node, mac: bytes, receive: Callable[[Node, bytes], None]) -> None:
        switch = self._place.switch
        world = self._place.world
        node = addressee(switch, sender, mac)

        def arrive(source: bytes) -> None:
            has_arrived = switch.passes(sender, node) and not switch.loses(sender, node, "tunnel")
            if has_arrived and accepts(node, sender, mac, world.now):
                receive(node, source)

        if node is not None:
            world.after(FRAME_S + sender.delay_s + node.delay_s, arrive, sender.tunnel.layout.mac)

    async def close(self, *, remove: bool) -> None:
        if remove:
            self._node.tunnel = None


def _take_answer(node: Node, sender: bytes) -> None:
    node.tunnel.answered(sender)
