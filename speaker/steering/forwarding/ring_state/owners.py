"""Tracks the owner of each layer 2 IP: the node that announces it, as far as this speaker has seen.

A move is a change of owner. For example, when this node wins an IP from node a, this record tells it to ask a for connections.

A speaker that has just started has no such record. So for the IPs that it wins then, it must ask all speakers, in a *survey*.
"""

from __future__ import annotations

from config.model import IPAddress, NodeName
from speaker.decide.time_limits import PLANNED_MOVE_WAIT_S


class Owners:
    """Tracks the current and the previous announcing node of each layer 2 IP.

    Another node counts as the owner once it wins the election. This node counts only once it is ready to announce.
    """

    def __init__(self, me: NodeName) -> None:
        self.by_ip: dict[IPAddress, NodeName] = {}
        self.waiting: set[IPAddress] = set()
        """The IPs that this node has won, but is not ready to announce."""
        self.unsurveyed: set[IPAddress] = set()
        """The IPs that this node won during start-up. It has not seen their earlier owners, and has yet to ask all speakers."""
        self._me = me
        self._previous: dict[IPAddress, tuple[NodeName, float]] = {}
        """Each IP's previous owner, and the time of the move."""

    def won_at_start(self, address: IPAddress) -> None:
        """Record that this node won an IP's election during start-up, so it must ask who has connections to it.

        An earlier winner is forgotten, because it came from a partial view of the cluster.
        """
        self.unsurveyed.add(address)
        self.by_ip.pop(address, None)

    def set_owner(self, address: IPAddress, owner: NodeName, now: float) -> None:
        """Record who announces an IP."""
        last_owner = self.by_ip.get(address, owner)
        if last_owner != owner:
            self._previous[address] = (last_owner, now)
        self.by_ip[address] = owner
        if owner != self._me:
            self.unsurveyed.discard(address)

    def may_still_announce(self, address: IPAddress, now: float) -> set[NodeName]:
        """Return the IP's previous owner while the planned move may still be in progress; otherwise an empty set."""
        if address not in self._previous:
            return set()
        node, left_at = self._previous[address]
        return {node} if now - left_at < PLANNED_MOVE_WAIT_S else set()

    def forget(self, address: IPAddress) -> None:
        """Drop an IP that is no longer announced in layer 2."""
        self.by_ip.pop(address, None)
        self._previous.pop(address, None)
        self.waiting.discard(address)
        self.unsurveyed.discard(address)
