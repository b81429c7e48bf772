"""Decides when to unsettle all BGP IPs: after anything that may make a router choose other nodes. Pure."""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from typing import Final

from config.model import NodeName
from speaker.decide.peer_table import Host, PeerTable, SpeakerState
from speaker.decide.world import NO_NODES, Cluster
from speaker.steering.forwarding.lap.ips import routing_of

PAUSE_S: Final = 5.0
"""All BGP IPs are unsettled at most this often. SETTLE_S has room for it."""


class _RouteChange(Enum):
    """Whether a change of the routes has yet to be acted on.

    state     event                                          next state
    any       the routing or the watched hosts change        PENDING
    PENDING   no node that new UDP flows visit may be dead   HANDLED, and the IPs are unsettled unless PAUSE_S still runs
    """

    HANDLED = auto()
    PENDING = auto()


class RouteChanges:
    """Call follow_cluster() and follow_hosts() with each change, and then take_due()."""

    def __init__(self, peers: PeerTable) -> None:
        self._peers = peers
        self._state = _RouteChange.HANDLED
        self._paused_until = 0.0
        self._routing: object = None
        self._watched: Collection[NodeName] = NO_NODES

    def follow_cluster(self, cluster: Cluster) -> bool:
        """Notice whether the nodes that advertise routes may have changed, and return that."""
        routing = routing_of(cluster) if cluster.config.peers else None
        if routing == self._routing:
            return False
        self._routing = routing
        self._state = _RouteChange.PENDING
        return True

    def follow_hosts(self) -> None:
        """Notice when the probes of a host begin or end. A router with BFD may be quicker than memberlist."""
        watched = self._peers.watched()
        if watched != self._watched:
            self._watched = watched
            self._state = _RouteChange.PENDING

    def take_due(self, asked: Collection[NodeName], now: float) -> bool:
        """Return whether to unsettle the IPs now. Their new UDP flows would then visit the `asked` nodes."""
        if self._state is _RouteChange.HANDLED or self._may_swallow_flows(asked):
            return False
        self._state = _RouteChange.HANDLED
        if now < self._paused_until:
            return False
        self._paused_until = now + PAUSE_S
        return True

    def _may_swallow_flows(self, asked: Collection[NodeName]) -> bool:
        """Return whether one of the nodes may be dead. If its speaker has left, its host is probably alive."""
        unanswered = self._peers.with_host(Host.PROBING, Host.SILENT)
        may_be_dead = [node for node in unanswered if self._peers[node].speaker is not SpeakerState.LEFT]
        return any(node in asked for node in may_be_dead)
