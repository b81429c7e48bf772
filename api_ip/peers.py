"""Remembers what the other nodes have said in their heartbeats, by MAC address. Pure.

Heartbeats have an EtherType of their own, which some firewalls drop. So each is repeated inside an ARP or NDP message,
which is called its copy. A copy is ignored if an original has arrived recently.

The record shows two faults of a node that holds the IP, and both can be present at once:

    filtered   FILTERED_COPIES copies in a row have arrived without an original, so something drops the EtherType
    deaf       it has said DEAF_HEARTBEATS times in a row that it receives nothing (hearing.py)
"""

from __future__ import annotations

from math import inf
from typing import Final

import msgspec

from api_ip.heartbeat import Flaw, Heartbeat, State

MAX_PEERS: Final = 32
LATE_S: Final = 1.2
"""A copy may be read this long after its heartbeat."""
FILTERED_COPIES: Final = 10
"""So many copies in a row without their heartbeats are not chance."""
DEAF_HEARTBEATS: Final = 5
"""A holder that says so often in a row that it receives nothing has missed our replies."""


class _Peer(msgspec.Struct):
    state: State
    heard_at: float = -inf
    held_at: float = -inf
    original_at: float = -inf
    """When a heartbeat last arrived that was not a copy."""
    lone_copies: int = 0
    deaf_heartbeats: int = 0


class Peers:
    """The senders that were heard last. What one has said of itself is believed for `memory_s`."""

    def __init__(self, memory_s: float) -> None:
        self.memory_s = memory_s
        self._peers: dict[bytes, _Peer] = {}

    def record(self, now: float, heartbeat: Heartbeat, *, copy: bool) -> bool:
        """Take a heartbeat or its copy; return False for a copy that only repeats a recent original."""
        peer = self._peers.pop(heartbeat.mac, _Peer(heartbeat.state))
        self._peers[heartbeat.mac] = peer  # Inserting it again moves it to the end.
        if len(self._peers) > MAX_PEERS:
            oldest = next(iter(self._peers))
            del self._peers[oldest]
        if not copy:
            peer.original_at = now
            peer.lone_copies = 0
        elif now - peer.original_at < LATE_S:
            return False
        elif heartbeat.state.holding:
            peer.lone_copies += 1
        if heartbeat.flaw == Flaw.DEAF:
            peer.deaf_heartbeats += 1
        else:
            peer.deaf_heartbeats = 0
        peer.state = heartbeat.state
        peer.heard_at = now
        if heartbeat.state.holding:
            peer.held_at = now
        return True

    def held_at(self, mac: bytes) -> float:
        """Return when a host last said that it holds the IP."""
        return self._peers[mac].held_at if mac in self._peers else -inf

    def just_heard(self, now: float, mac: bytes) -> bool:
        """Return whether a holder's heartbeats or their copies arrive."""
        return now - self.held_at(mac) < LATE_S

    def is_other_nic(self, now: float, mac: bytes) -> bool:
        """Return whether a MAC address belongs to a further NIC of a node."""
        peer = self._peers.get(mac)
        return peer is not None and peer.state is State.OTHER_NIC and now - peer.heard_at < self.memory_s

    def deaf(self, now: float) -> list[bytes]:
        """Return the holders that this node hears, but that do not hear it."""
        deaf_macs = [mac for mac, peer in self._peers.items() if peer.deaf_heartbeats >= DEAF_HEARTBEATS]
        return [mac for mac in deaf_macs if self.just_heard(now, mac)]

    def filtered(self, now: float) -> list[bytes]:
        """Return the holders of which only the copies arrive."""
        filtered_macs = [mac for mac, peer in self._peers.items() if peer.lone_copies >= FILTERED_COPIES]
        return [mac for mac in filtered_macs if now - self.held_at(mac) < self.memory_s]
