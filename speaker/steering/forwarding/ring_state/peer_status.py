"""Answers forwarding's questions about another node, from memberlist, the probes of its host and its health report.

For example: can the node answer a query, are its rules up to date, and can it still serve its open connections?
A node whose speaker has crashed cannot answer, but its kernel still serves connections, so packets keep going to it.

    the node                                         has_speaker()   fault()   its open TCP connections
    is well                                          yes             None      are forwarded to it
    has lost its speaker, but its host answers       no              None      are forwarded to it
    has left memberlist, and its host is silent      no              LOST      are given up after grace_s()
    reports a failed check, such as no carrier       yes             BROKEN    are given up after grace_s()
    fails only because its conntrack table is full   yes             FULL      are forwarded to it
"""

from __future__ import annotations

import math
from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Final

from config.model import IPAddress, NodeName
from speaker.decide.direct_return import Shares
from speaker.decide.health import UNRELIABLE_LINK, Check, NodeHealth, Steers
from speaker.decide.peer_table import Host, PeerTable
from speaker.decide.serving import serves
from speaker.decide.time_limits import FORWARD_TO_LOST_S
from speaker.decide.world import World
from speaker.steering.forwarding.model.draining import DrainFault

ROUTER_GRACE_S: Final = 9.0
"""How long TCP still goes to a lost node behind a router without BFD. It is the recommended BGP hold time."""

_BLOCKING_CHECKS: Final = frozenset({Check.NOT_FORWARDING, Check.UNREACHABLE, Check.NO_CARRIER})
"""The failed health checks that keep a node from serving even its open connections."""
_NO_REPORT: Final = NodeHealth()


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """A view of the other nodes' ability to forward and serve connections. Call refresh() at the start of each step.

    The parameter `shares` says how direct server return divides the IP's connections; None if the IP does not use it.
    """

    table: PeerTable
    """The members of memberlist, and whether the host of each silent or lost speaker answers probes."""
    world: World
    """The snapshot of the cluster, with each speaker's health report."""
    _outdated: dict[frozenset[NodeName], frozenset[NodeName]] = field(default_factory=dict)
    """The results of outdated_among() in this step. Thousands of IPs may ask about the same nodes."""

    def refresh(self) -> None:
        """Forget what was derived from `table`, which may have changed."""
        self._outdated.clear()

    def liveness(self, node: NodeName) -> Hashable:
        """Return all that a drain's review reads from `table` about a node, in order to notice a change."""
        row = self.table[node]
        is_member = node in self.table.members
        return (is_member, row.host, row.silent_at, row.pod, row.exited_unnoticed, self.table.is_shutting_down(node))

    def outdated_among(self, nodes: frozenset[NodeName]) -> frozenset[NodeName]:
        """Return those of these nodes that have outdated rules."""
        if nodes not in self._outdated:
            self._outdated[nodes] = frozenset(filter(self.has_outdated_rules, nodes))
        return self._outdated[nodes]

    def has_speaker(self, node: NodeName) -> bool:
        """Return whether a node's speaker is running.

        A member's host is probed only once its speaker is silent. So a host that ANSWERS means that the speaker has crashed.
        """
        return node in self.table.members and self.table[node].host is not Host.ANSWERS

    def has_outdated_rules(self, node: NodeName) -> bool:
        """Return whether a node has no speaker, or one that has yet to load its own rules."""
        return not self.has_speaker(node) or self._health(node).restart.loads_rules

    def has_exited(self, node: NodeName) -> bool:
        """Return whether a node's speaker is known to run no more."""
        row = self.table[node]
        return row.is_gone and not row.may_only_be_silent

    def can_stand_in(self, node: NodeName, address: IPAddress) -> bool:
        """Return whether a node serves an IP without any fault, so that nobody is better off if its successor hurries."""
        return self.has_speaker(node) and not self._health(node).faults_for(address) and serves(node, address, self.world)

    def may_answer(self, node: NodeName) -> bool:
        """Return whether a query to a node is worth sending: its speaker is reachable, and not known to lack forwarding."""
        health = self.world.cluster.health.get(node)
        if health is not None and health.steers is Steers.NO:  # It reports that it does not forward.
            return False
        # A foreign speaker, such as MetalLB's, may never answer. It also stops answering ARP as soon as it loses an IP,
        # so waiting for it would be an outage.
        if health is None and self.table.is_foreign(node):
            return False
        return self.has_speaker(node) and not self.table.is_alone()

    def will_answer(self, node: NodeName) -> bool:
        """Return whether an answer can be expected: as may_answer(), and the node has reported that forwarding is on."""
        return node in self.world.cluster.health and self.may_answer(node)

    def fault(self, node: NodeName, address: IPAddress, shares: Shares | None) -> DrainFault | None:
        """Return why a node cannot serve all its connections to an IP; None if no fault is known."""
        is_lost = node not in self.table.members and self.table[node].host is not Host.ANSWERS
        if is_lost:
            return DrainFault.LOST
        is_bgp_ip = shares is not None and shares.routed
        if is_bgp_ip and self._has_lost_router(node, address):
            return DrainFault.BROKEN
        health = self._health(node)
        # A check is `recovering` when it passes again, but its fault has not been cleared yet.
        failing = {reported.check for reported in health.faults_for(address) if not reported.recovering}
        blocking = failing & _BLOCKING_CHECKS
        is_full = health.steering_facts is not None and health.steering_facts.conntrack_full
        if is_full and blocking == {Check.NOT_FORWARDING}:  # The full table explains the only failure (full_conntrack.py).
            return DrainFault.FULL
        return DrainFault.BROKEN if blocking else None

    def serves_tcp(self, node: NodeName, address: IPAddress, shares: Shares | None) -> bool:
        """Return whether a node may serve its open TCP connections to an IP."""
        return self.fault(node, address, shares) in {None, DrainFault.FULL}

    def grace_s(self, node: NodeName, fault: DrainFault | None, shares: Shares | None) -> float:
        """Return for how long a node with a fault keeps its TCP connections, in case the alarm is false."""
        if fault is DrainFault.FULL:  # Its open TCP connections are not affected.
            return math.inf
        may_be_paused = fault is DrainFault.LOST and not self.table.is_shutting_down(node)
        router_lacks_bfd = shares is not None and shares.router_waits
        if may_be_paused and router_lacks_bfd:
            return ROUTER_GRACE_S  # Without forwarding, the router would keep sending to the node for that long too.
        return FORWARD_TO_LOST_S

    def has_unreliable_link(self, node: NodeName, address: IPAddress) -> bool:
        """Return whether a node's link flaps or loses packets."""
        return UNRELIABLE_LINK in self._health(node).faults_for(address)

    def _has_lost_router(self, node: NodeName, address: IPAddress) -> bool:
        """Return whether a node has lost both its BGP sessions and its gateway, while this node has a gateway.

        Such a node cannot reply to clients. Either sign alone has harmless causes, so both are required.
        """
        health = self._health(node)
        has_session = health.bgp or health.restart.had_all_sessions  # A speaker's restart closes sessions harmlessly.
        if health.steering_facts is None or has_session:
            return False
        return self._has_gateway(self.world.me, address) and not self._has_gateway(node, address)

    def _has_gateway(self, node: NodeName, address: IPAddress) -> bool:
        steering_facts = self._health(node).steering_facts  # `unrouted` lists the IP versions without a working default route.
        return steering_facts is not None and address.version not in steering_facts.unrouted

    def _health(self, node: NodeName) -> NodeHealth:
        return self.world.cluster.health.get(node, _NO_REPORT)
