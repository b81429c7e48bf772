"""Notices that a link loses ARP or NDP packets, so that loss is not taken for one node's silence. Pure.

A silent node gets several requests at once. If it answers only some, packets are lost at random: an outage would take all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from config.model import InterfaceName, IPAddress, NodeName
from speaker.health.forwarding_check.probes import Effect, Replies, Resolve
from speaker.health.forwarding_check.targets import ProbeGroup

REMEMBERED_ROUNDS: Final = 30


class ReplyLoss:
    """The nodes that have lately answered only some of a round's requests. In each round call settle(), and then sent()."""

    def __init__(self) -> None:
        self._requests: list[Resolve] = []
        self._rounds_left: dict[tuple[InterfaceName, NodeName], int] = {}

    def sent(self, effects: Iterable[Effect]) -> None:
        """Record the ARP and NDP requests of the round that begins."""
        self._requests = [effect for effect in effects if isinstance(effect, Resolve)]

    def settle(self, replies: Replies) -> None:
        """Compare the last round's replies with its requests."""
        self._rounds_left = {key: left - 1 for key, left in self._rounds_left.items() if left > 1}
        asked = Counter(request.address for request in self._requests)
        answered = Counter([*replies.macs, *replies.repeated])
        for request in self._requests:
            if 0 < answered[request.address] < asked[request.address]:
                self._remember(request.group, request.address)

    def _remember(self, group: ProbeGroup, address: IPAddress) -> None:
        for node, node_ip in group.peers.items():
            if node_ip == address:
                self._rounds_left[group.link.name, node] = REMEMBERED_ROUNDS

    def affects_others(self, group: ProbeGroup, node: NodeName) -> bool:
        """Return whether the group's link loses packets to other nodes than this one. A node's own loss does not excuse it."""
        return any(link == group.link.name and lossy != node for link, lossy in self._rounds_left)
