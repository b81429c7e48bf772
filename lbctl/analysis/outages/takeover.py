"""Predicts where a lost node's external IPs go, with the speakers' planners, and how long the clients need to follow."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from config.model import NodeName, ServiceKey
from lbctl.analysis.bgp import dead_routes, peers, route_failover
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.limits import Cause
from lbctl.analysis.planners.bgp_routes import BgpSimulator, NodesByPeer
from lbctl.analysis.planners.changes import with_node
from lbctl.analysis.planners.prediction import ElectionSimulator
from lbctl.documents.trees import at
from lbctl.facts.model import Facts
from metallb_py.status.bgp import BfdStatus
from speaker.bgp.peers.model import Bfd, Peering
from speaker.bgp.peers.peering import HOLD_TIME_S
from speaker.decide import plan, serving, sharing
from speaker.decide.world import World

_USE_BFD: Final = "Use BFD, or a shorter holdTime (docs/how-to/bgp.md#bfd)."


@dataclass(frozen=True, slots=True)
class Announcers:
    """The nodes that attract a Service's traffic."""

    layer2: str | None = None
    bgp: NodesByPeer = field(default_factory=dict)

    @property
    def advertisers(self) -> set[str]:
        """Those that advertise it to any BGP peer."""
        return {node for nodes in self.bgp.values() for node in nodes}

    @property
    def nodes(self) -> set[str]:
        """Those of both protocols."""
        return self.advertisers if self.layer2 is None else self.advertisers | {self.layer2}


class Takeovers:
    """The announcers of each Service `now`, and after the loss of a node. `default_hold_time_s` replaces our own default."""

    def __init__(self, facts: Facts, world: World, default_hold_time_s: int | None = None) -> None:
        self._facts = facts
        self._default_hold_time_s = default_hold_time_s or HOLD_TIME_S
        self._elections = ElectionSimulator(facts)
        self._routes = BgpSimulator().decide(facts, world)
        self._sessions_down = peers.down(facts)
        self.now = {
            key: Announcers(plan.decide(service, world).winner, self._established(self._routes.of(key)))
            for key, service in world.services.items()
        }

    def after_loss(self, node: NodeName, *, loses_api: bool) -> Mapping[ServiceKey, Announcers]:
        """Return the new announcers of the Services that a node announces."""
        facts = with_node(self._facts, node, "down")
        if loses_api:  # Nobody removes the node's endpoints.
            facts = replace(facts, slices=self._facts.slices)
        world = self._elections.observe(facts)
        affected = [key for key, announcers in self.now.items() if node in announcers.nodes]
        # Planning all routes again for each node would take quadratic time.
        replanned = {key for key in affected if self._changes_other_routes(key, node, world)}
        routes = BgpSimulator().decide(facts, world, only=sorted(replanned)) if replanned else self._routes
        successors = {}
        for key in affected:
            advertisers = routes.of(key) if key in replanned else self.now[key].bgp
            service = world.services[key]
            winner = plan.decide(service, world).winner
            if winner is not None and serving.is_broken(winner, service.addresses, world, serving.Via.LAYER2):
                winner = None  # It wins for lack of a better node, although it has no suitable interface, for example.
            successors[key] = Announcers(winner, self._established(advertisers, without=node))
        return successors

    def _changes_other_routes(self, key: ServiceKey, lost: NodeName, after: World) -> bool:
        """Return whether other nodes may withdraw their routes, or step in as one in maintenance does."""
        advertisers = self.now[key].bgp.values()
        if not advertisers:
            return False
        service = after.services[key]
        # `(lost,) in advertisers` means that the lost node was the only one to advertise the Service to some peer.
        return not service.ready or sharing.is_shared(service, after) or (lost,) in advertisers

    def _established(self, advertisers: NodesByPeer, without: str = "") -> NodesByPeer:
        established = {}
        for peer, nodes in advertisers.items():
            working = tuple(node for node in nodes if node != without and (node, peer) not in self._sessions_down)
            if working:
                established[peer] = working
        return established

    def withdrawals(self, node: NodeName) -> Iterator[tuple[str, Cause]]:
        """Yield each BGPPeer of a node, with how long that router would keep the node's routes."""
        routes = self._routes.places.get(node)
        if routes is not None:
            for peering in routes.neighborhood.peerings:
                yield peering.peer, self._withdrawal(node, peering)

    def _withdrawal(self, node: NodeName, peering: Peering) -> Cause:
        peer = f"BGPPeer {peering.peer}"
        bfd = self._facts.speaker(node).bfd or BfdStatus()
        if peering.bfd is None:
            return Cause(self._hold_time(peering), f"{peer} has no BFD", _USE_BFD)
        if bfd.problem or peering.peer in bfd.down:
            return Cause(self._hold_time(peering), f"BFD with {peer} is down", "Repair BFD; `lbctl doctor` says how.")
        detection_s = _detection_s(peering.bfd, bfd)
        outage = limits.up_to(detection_s + limits.MARGIN_S)
        return Cause(outage, f"BFD with {peer} waits {detection_s:g} s", "Shorten the BFD timers, on the router too.")

    def _hold_time(self, peering: Peering) -> limits.Outage:
        """Return the outage until the hold time ends."""
        peer = route_failover.peers_by_name(self._facts)[peering.peer]
        hold_time_s = dead_routes.hold_time_s(peer, self._facts, self._default_hold_time_s)
        return limits.up_to(hold_time_s + limits.MARGIN_S) if hold_time_s < math.inf else limits.UNTIL_REPAIR


def _detection_s(configured: Bfd, reported: BfdStatus) -> float:
    """Return the router's BFD detection time. It may have negotiated a longer interval than the BFDProfile's."""
    interval_ms: float = configured.transmit_interval_ms
    for session in reported.sessions:
        if at(session, "path.peer", "") == str(configured.peer):
            interval_ms = max(interval_ms, at(session, "transmit_interval_ms", 0.0))
    return configured.detect_multiplier * interval_ms / 1000
