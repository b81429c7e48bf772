"""Chooses the nodes that a hub asks. Pure.

A node that does not answer swallows the packet. A node that is left out loses its connections. So a node goes through these
states, and TCP asks those in doubt last, where they swallow no other node's packets:

    state       the node                                                   TCP        UDP
    ANSWERS     answers the tunnel's tests                                 asks it    asks it if it may have flows
    IN_DOUBT    has a silent host, or misses tests; it may only be paused  asks last  only for the flows that it has
    LOST        has been in doubt for a grace period, without a speaker    no         no
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from config.model import NodeName
from speaker.decide.health import UNRELIABLE_LINK
from speaker.decide.peer_table import Host, PeerTable
from speaker.decide.time_limits import FORWARD_TO_LOST_S
from speaker.decide.world import NO_NODES, Cluster
from speaker.steering.forwarding.tunnel.state import TunnelState

NODES_MAX: Final = 64
"""The most nodes in a lap. In a larger cluster, a hub asks only those that say that they drain."""
ROUTER_GRACE_S: Final = 9.0
"""How long TCP still goes to a silent node with a share behind a router without BFD. It is the recommended BGP hold time."""


class Order(msgspec.Struct, frozen=True):
    """Whom a hub asks."""

    tcp: tuple[NodeName, ...] = ()
    udp: tuple[NodeName, ...] = ()
    reachable: frozenset[NodeName] = NO_NODES
    """The nodes that are not lost. They get the TCP connections that were found there."""
    responsive: frozenset[NodeName] = NO_NODES
    """Those that are not in doubt either."""
    takes_udp: frozenset[NodeName] = NO_NODES
    """The nodes that get the UDP flows that were found there, and the new flows of the IPs or buckets that they had."""


class LapNodes:
    """Tracks which nodes are in doubt, and since when. Call order() after each change, and at `wake_at`.

    `is_not_ready` says whether Kubernetes has given a node up. Its kernel would go on claiming its dead Pods' connections.
    """

    def __init__(self, peers: PeerTable, is_not_ready: Callable[[NodeName], bool]) -> None:
        self.wake_at = math.inf
        self._peers = peers
        self._is_not_ready = is_not_ready
        self._doubted_at: dict[NodeName, float] = {}
        self._lost_speaker_at: dict[NodeName, float] = {}
        """When each node began to be in doubt and without a speaker."""

    def order(
        self, cluster: Cluster, tunnel: TunnelState, now: float, *, cut_off: bool, asks_all: bool, router_waits: bool
    ) -> Order:
        """Return whom to ask now.

        While this node is `cut_off`, the others' silence proves nothing, and no grace period runs.
        With `asks_all`, any node may have UDP flows.
        `router_waits` says that a router would keep sending to a silent node, so that resetting its connections gains nothing.
        """
        reached = sorted(node for node in tunnel.open_to if not _has_rings(node, cluster))
        doubted = [node for node in reached if self._is_in_doubt(node, tunnel)]
        self._doubted_at = {node: self._doubted_at.get(node, now) for node in doubted if not cut_off}
        without_speaker = [node for node in self._doubted_at if node not in self._peers.members]
        self._lost_speaker_at = {node: self._lost_speaker_at.get(node, now) for node in without_speaker}

        def tcp_grace_s(node: NodeName) -> float:
            return ROUTER_GRACE_S if router_waits and not self._peers.is_shutting_down(node) else FORWARD_TO_LOST_S

        tcp_until = {node: at + tcp_grace_s(node) for node, at in self._lost_speaker_at.items()}
        udp_until = {node: at + FORWARD_TO_LOST_S for node, at in self._doubted_at.items()}
        self.wake_at = min((at for at in (*tcp_until.values(), *udp_until.values()) if at > now), default=math.inf)
        reachable = [node for node in reached if now < tcp_until.get(node, math.inf)]
        responsive = frozenset(reached).difference(doubted)
        takes_udp = [node for node in reachable if now < udp_until.get(node, math.inf) and self._takes_udp(node, cluster)]

        is_small = len(reached) <= NODES_MAX
        asked = reachable if is_small else _draining(reachable, cluster)[:NODES_MAX]
        tcp = sorted(asked, key=lambda node: node not in responsive or _may_drop(node, cluster))
        udp = [node for node in takes_udp if node in responsive]
        if not (asks_all and is_small):
            udp = _draining(udp, cluster)[:NODES_MAX]
        return Order(tuple(tcp), tuple(udp), frozenset(reachable), responsive, frozenset(takes_udp))

    def _is_in_doubt(self, node: NodeName, tunnel: TunnelState) -> bool:
        has_stopped = node not in self._peers.members and self._is_not_ready(node)
        return has_stopped or node in tunnel.missing or self._peers[node].host is Host.SILENT

    def _takes_udp(self, node: NodeName, cluster: Cluster) -> bool:
        """Return whether a node can be trusted with new flows. If they suffered there, all would; otherwise only its own do."""
        health = cluster.last_health(node)
        is_unreliable = health is not None and UNRELIABLE_LINK in health.faults
        return not (is_unreliable or _may_drop(node, cluster) or self._peers.is_shutting_down(node))


def _has_rings(node: NodeName, cluster: Cluster) -> bool:
    """Return whether a node has been rolled back to 0.15.0. Its rules lose our packets, which tests would show too late."""
    health = cluster.last_health(node)
    return health is not None and health.steering_facts is not None and health.steering_facts.has_rings


def _may_drop(node: NodeName, cluster: Cluster) -> bool:
    """Return whether new connections fail through a node, as with a full conntrack table. It may drop questions too."""
    health = cluster.last_health(node)
    return health is not None and health.fails_new_connections


def _draining(nodes: Iterable[NodeName], cluster: Cluster) -> list[NodeName]:
    """Return those of the nodes that may have connections to IPs that they have lost. One without a speaker cannot say."""
    draining = []
    for node in nodes:
        health = cluster.health.get(node)
        if health is None or health.steering_facts is None or health.steering_facts.drains:
            draining.append(node)
    return draining
