"""Finds out which other nodes answer through the tunnel. A pure state machine.

Each node is asked until it answers, and then once a minute. Silence counts only for members of memberlist: others may be off.

A node whose speaker is silent or gone while its host answers is *watched*: it is asked twice a second. Nobody else would notice
that it has lost its rules, and those rules learn from the tests which nodes are alive.

    UNTESTED --answers--> OPEN --silent for 1 s--> MISSING --silent for 32 s--> BLOCKED or ABSENT --answers--> OPEN
    UNTESTED --silent for 5 s--> BLOCKED or ABSENT
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from typing import Final

from config.model import NodeName

FAST_ATTEMPTS: Final = 10
FAST_S: Final = 0.1
SLOW_S: Final = 1.0
BLOCKED_S: Final = 10.0
PERIOD_S: Final = 60.0
WATCH_S: Final = 0.5
UNANSWERED_MAX: Final = 14  # A member that misses more tests in a row is BLOCKED or ABSENT.
OPEN_FACTOR: Final = 3
"""A node that has answered before may miss UNANSWERED_MAX times this many tests: a false alarm would break connections."""
FIRST_ATTEMPTS: Final = 5
"""How many attempts a starting speaker waits for."""
BURST: Final = 64
"""How many nodes are asked at once. Their answers must fit into the socket's buffer."""


class TunnelVerdict(Enum):
    """Whether the tunnel reaches a node."""

    UNTESTED = auto()
    OPEN = auto()
    MISSING = auto()
    """It has answered before, and may only be paused."""
    BLOCKED = auto()
    """Its speaker says that it has a tunnel, so the network or a firewall is at fault."""
    ABSENT = auto()
    """Its speaker does not say so: it is MetalLB's, or lacks the permission or a kernel module."""


@dataclass(slots=True)
class _Peer:
    due_at: float
    verdict: TunnelVerdict = TunnelVerdict.UNTESTED
    is_member: bool = False
    unanswered: int = 0
    """The attempts since its last answer, or since it joined or left."""


class PeerTests:
    """The tests of all other nodes. At `wake_at`, ask the nodes that take_due() returns. Pass each answer to answered()."""

    def __init__(self) -> None:
        self._peers: dict[NodeName, _Peer] = {}
        self._next_burst_at = 0.0
        self._watched: Collection[NodeName] = ()

    def follow(
        self, nodes: Collection[NodeName], members: Collection[NodeName], watched: Collection[NodeName], now: float
    ) -> None:
        """Set the other nodes. One that has joined or left, or is newly watched, is asked at once."""
        self._peers = {node: self._peers.get(node) or _Peer(now) for node in sorted(nodes)}
        for node, peer in self._peers.items():
            if peer.is_member != (node in members):
                peer.is_member = node in members
                peer.unanswered = 0
                peer.due_at = now
            if node in watched and node not in self._watched:
                peer.due_at = now
        self._watched = watched

    def repeat(self, nodes: Iterable[NodeName], now: float) -> None:
        """Ask these nodes at once. They keep their verdicts meanwhile."""
        for node in self._peers.keys() & nodes:
            self._peers[node].due_at = now

    def take_due(self, now: float, has_tunnel: Callable[[NodeName], bool]) -> list[NodeName]:
        """Return the nodes to ask now, and count the attempt as unanswered."""
        if now < self._next_burst_at:
            return []
        due = [node for node, peer in self._peers.items() if peer.due_at <= now]
        if len(due) > BURST:
            due = sorted(due, key=lambda node: self._peers[node].due_at)[:BURST]
            self._next_burst_at = now + FAST_S / 10
        for node in due:
            peer = self._peers[node]
            peer.unanswered += 1
            if peer.verdict is TunnelVerdict.OPEN and peer.unanswered > FAST_ATTEMPTS:
                peer.verdict = TunnelVerdict.MISSING
            limit = UNANSWERED_MAX * OPEN_FACTOR if peer.verdict is TunnelVerdict.MISSING else UNANSWERED_MAX
            if peer.is_member and peer.unanswered > limit:
                peer.verdict = TunnelVerdict.BLOCKED if has_tunnel(node) else TunnelVerdict.ABSENT
            peer.due_at = now + _pause_s(peer, is_watched=node in self._watched)
        return due

    def answered(self, node: NodeName, now: float) -> bool:
        """Record an answer, and return whether it changes the verdict."""
        before = self._peers[node]
        self._peers[node] = _Peer(now + (WATCH_S if node in self._watched else PERIOD_S), TunnelVerdict.OPEN, before.is_member)
        return before.verdict is not TunnelVerdict.OPEN

    def having(self, *verdicts: TunnelVerdict) -> frozenset[NodeName]:
        """Return the nodes with one of these verdicts."""
        return frozenset(node for node, peer in self._peers.items() if peer.verdict in verdicts)

    @property
    def is_settled(self) -> bool:
        """Whether every node has a verdict or has missed FIRST_ATTEMPTS tests, so that start-up need not wait longer."""
        return all(
            peer.verdict is not TunnelVerdict.UNTESTED or peer.unanswered > FIRST_ATTEMPTS for peer in self._peers.values()
        )

    @property
    def wake_at(self) -> float:
        """When to call take_due()."""
        return min((max(peer.due_at, self._next_burst_at) for peer in self._peers.values()), default=inf)


def _pause_s(peer: _Peer, *, is_watched: bool) -> float:
    if peer.unanswered <= FAST_ATTEMPTS:
        return FAST_S
    if is_watched and peer.verdict is TunnelVerdict.MISSING:
        return WATCH_S
    if not peer.is_member or peer.verdict is TunnelVerdict.ABSENT:
        return PERIOD_S
    return BLOCKED_S if peer.verdict is TunnelVerdict.BLOCKED else SLOW_S
