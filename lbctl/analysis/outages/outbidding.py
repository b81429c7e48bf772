"""Predicts how far route failover shortens the time for which a router sends traffic to a dead node."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property

from config.model import ServiceKey
from lbctl.analysis.bgp import route_failover
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.features import Features
from lbctl.analysis.outages.limits import Cause
from lbctl.analysis.planners.bgp_routes import NodesByPeer
from lbctl.facts.model import Facts
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.decide.world import World


class Outbidding:
    """Route failover in one cluster."""

    def __init__(self, facts: Facts, world: World) -> None:
        self._facts = facts
        self._world = world

    @cached_property
    def services(self) -> frozenset[ServiceKey]:
        """The Services that have route failover."""
        return frozenset(key for key in self._world.services if route_failover.applies_to(key, self._facts))

    def shorten(self, withdrawal: Cause, key: ServiceKey, peer_name: str, survivors: NodesByPeer, features: Features) -> Cause:
        """Return for how long and why a router still uses a dead node. `withdrawal` is the answer without route failover."""
        peer = route_failover.peers_by_name(self._facts).get(peer_name)
        is_metallb = features.detection.outage == limits.NO_OUTAGE  # MetalLB leaves all detection to the router.
        if peer is None or is_metallb or not route_failover.has_rival(key, peer, survivors, self._facts):
            return withdrawal
        outbids_beside_bfd = peer.graceful_restart and features.steers and not self._without_shares
        if route_failover.has_bfd(peer, self._facts) and not outbids_beside_bfd:
            return withdrawal
        if key not in self.services:
            advice = route_failover.advice(peer, self._facts)
            return replace(withdrawal, remedy=f"{advice} Or use BFD.") if advice else withdrawal
        if obstacle := route_failover.speaker_obstacle(self._facts):
            return replace(withdrawal, text=f"{withdrawal.text}, and {obstacle}")
        return min(withdrawal, self._outbid(features), key=lambda cause: cause.outage)

    def _outbid(self, features: Features) -> Cause:
        """Return the time until the speakers outbid a node. They wait out a pause, unless a false alarm would break nothing."""
        detection = features.detection
        if features.slow_election is not None:
            return features.slow_election
        if detection.outage != limits.FAST_DETECTION:
            return replace(detection, outage=limits.OUTBID_PATIENTLY)
        if self._without_shares:
            because = f"route failover waits out a pause, as {self._without_shares} has no direct server return"
            return Cause(limits.OUTBID_PATIENTLY, because)
        return detection

    @cached_property
    def _without_shares(self) -> str:
        """A Service with route failover but no direct server return, or "". A rehash would break it, so all Services wait."""
        reports = self._facts.sections(lambda status: status.direct_server_return).values()
        for key in sorted(self.services):
            service = self._world.services[key]
            view = self._facts.service(key)
            annotations = {} if view is None else view.metadata.annotations or {}
            has_declined = annotations.get(DIRECT_RETURN) == "false"
            is_left_out = any(str(ip) not in report.shares for report in reports for ip in service.addresses)
            if service.ready and (has_declined or is_left_out):
                return key
        return ""
