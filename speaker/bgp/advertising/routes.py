"""Decides which routes this node advertises over BGP, and to which peers. No I/O.

1. decide() turns a Service into offers: one for each of its IPs and BGPAdvertisements.
2. peer_verdicts() explains for each peer what it gets of a Service, or why it gets nothing.
3. RouteTable merges the offers of all Services into one route per prefix and session.

A peer is a BGPPeer, and a Peering is its session on this node.
peers/neighbors.py decides which sessions exist; exabgp/rib.py tracks what was actually sent.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from types import MappingProxyType
from typing import Final

import msgspec
from msgspec.structs import replace

from config.model import BgpAdvertisement, Community, IPAddress, NodeName, PeerName, ServiceKey
from config.problem import Problem, Severity
from speaker.bgp.advertising.draining import Withdrawals, withdrawals
from speaker.bgp.advertising.eligibility import applicable_advertisements, peers_of_node
from speaker.bgp.advertising.service_options import link_bandwidth, requested_communities
from speaker.bgp.model import Family, NeighborKey, Prefix, Route
from speaker.bgp.peers.neighbors import RESERVED_AS, Peering, PeeringSet
from speaker.decide.election import Ineligible
from speaker.decide.reason import Reason
from speaker.decide.world import Cluster, Service, TrafficPolicy

NO_WITHDRAWALS: Final[Withdrawals] = MappingProxyType({})


class Offer(msgspec.Struct, frozen=True):
    """A prefix with the attributes that one BGPAdvertisement gives it; `peers` None means all peers.

    Services in one aggregate make equal offers, so the route lasts as long as any of them.
    """

    advertisement: str
    prefix: Prefix
    local_pref: int
    communities: frozenset[Community]
    peers: frozenset[PeerName] | None
    endpoints: int = 0
    """The number of endpoints on this node if the route is weighted for ECMP, else 0."""
    prepended: int = 0
    """How many times to prepend our ASN to the AS_PATH."""

    def is_for(self, peer: PeerName) -> bool:
        """Return whether the BGPAdvertisement includes this peer."""
        return self.peers is None or peer in self.peers


class BgpDecision(msgspec.Struct, frozen=True):
    """The decision for one Service on this node, whichever sessions exist. Without offers, `reason` and `detail` say why.

    With offers, `reason` is normally BGP_OFFERED. But admission/routes.py may delay a withdrawal:
    it then keeps the old offers, and puts the cause of the delay into `reason` and `detail`.
    """

    service: ServiceKey
    offers: tuple[Offer, ...]
    reason: Reason
    detail: str
    problems: tuple[Problem, ...] = ()
    """The communities that the Service requested and does not get."""
    withdrawn: Withdrawals = msgspec.field(default_factory=lambda: NO_WITHDRAWALS)
    """The peers that should get the route from another node instead, each with the reason (draining.py)."""
    kept_in_maintenance: bool = False
    """Whether this node advertises in spite of maintenance, because no other node can."""

    def reaches(self, peer: PeerName) -> bool:
        """Return whether any offer is for this peer."""
        return any(offer.is_for(peer) for offer in self.offers)

    def advertises(self, addresses: Sequence[IPAddress]) -> bool:
        """Return whether the Service with these IPs is advertised.

        Only the first IP counts, so a Service that becomes dual-stack is not taken for a new one.
        """
        if not addresses:
            return False
        return any(addresses[0] in offer.prefix for offer in self.offers)


class Verdict(msgspec.Struct, frozen=True):
    """The prefixes of one Service advertised to one peer, or the reason for none. `detail` also names filtered prefixes."""

    peer: PeerName
    prefixes: tuple[Prefix, ...]
    reason: Reason
    detail: str


def decide(service: Service, cluster: Cluster, me: NodeName) -> BgpDecision:
    """Decide one Service from a snapshot of the cluster. Deterministic."""
    advertisements = applicable_advertisements(service, cluster, me)
    if isinstance(advertisements, Ineligible):
        return BgpDecision(service.key, (), advertisements.reason, advertisements.detail)

    withdrawn = withdrawals(service, cluster, me)
    if withdrawn:
        own_peers = frozenset(peer.name for peer in peers_of_node(cluster, me))
        advertisements = _limited_to(advertisements, own_peers.difference(withdrawn))
        if not advertisements:
            # No peer is left. A decision has only one reason, so take that of the first by name.
            first_peer = min(withdrawn)
            cause = withdrawn[first_peer]
            return BgpDecision(service.key, (), cause.reason, cause.detail, withdrawn=withdrawn)

    service_communities, problems = requested_communities(service, advertisements, cluster.config)
    endpoints = service.ready_nodes.get(me, 0) if service.policy is TrafficPolicy.LOCAL else 0
    offers: list[Offer] = []
    for advertisement in advertisements:
        for address in service.addresses:
            offer = _offer(advertisement, address, service_communities[advertisement.name], endpoints)
            if offer not in offers:
                offers.append(offer)

    names = ", ".join(advertisement.name for advertisement in advertisements)
    prefixes = _format_prefixes(offer.prefix for offer in offers)
    return BgpDecision(
        service=service.key,
        offers=tuple(offers),
        reason=Reason.BGP_OFFERED,
        detail=f"BGPAdvertisements {names} offer {prefixes}",
        problems=problems,
        withdrawn=withdrawn or NO_WITHDRAWALS,
        kept_in_maintenance=me in service.kept_by,
    )


def _limited_to(advertisements: Iterable[BgpAdvertisement], peers: frozenset[PeerName]) -> tuple[BgpAdvertisement, ...]:
    """Narrow the advertisements to these peers, and drop those that have no peer left."""
    limited = []
    for advertisement in advertisements:
        remaining = peers if advertisement.peers is None else peers & advertisement.peers
        if remaining:
            limited.append(replace(advertisement, peers=remaining))
    return tuple(limited)


def _format_prefixes(prefixes: Iterable[Prefix]) -> str:
    distinct = dict.fromkeys(map(str, prefixes))
    return ", ".join(distinct)


def _offer(
    advertisement: BgpAdvertisement, address: IPAddress, service_communities: frozenset[Community], endpoints: int
) -> Offer:
    return Offer(
        advertisement=advertisement.name,
        prefix=_prefix(advertisement, address),
        local_pref=advertisement.local_pref,
        communities=advertisement.communities | service_communities,
        peers=advertisement.peers,
        endpoints=endpoints if advertisement.weighted else 0,
        prepended=advertisement.as_path_prepend,
    )


def _prefix(advertisement: BgpAdvertisement, address: IPAddress) -> Prefix:
    if isinstance(address, IPv4Address):
        return IPv4Network((int(address), advertisement.aggregation_length), strict=False)
    return IPv6Network((int(address), advertisement.aggregation_length_v6), strict=False)


def _filter_reason(offer: Offer, peering: Peering) -> Reason | None:
    """Return why an offer is not advertised to a peer; None if it is."""
    family = Family.of(offer.prefix)
    if not offer.is_for(peering.peer):
        return Reason.PEER_NOT_LISTED
    # peers/peering.py sets this ASN to refuse a router whose own ASN does not fit dynamicASN.
    if peering.neighbor.peer_as == RESERVED_AS:
        return Reason.PEER_AS_UNKNOWN
    if family not in peering.neighbor.families:
        return Reason.FAMILY_NOT_CARRIED
    if family not in peering.next_hops:
        return Reason.NO_NEXT_HOP
    return None


def peer_verdicts(decision: BgpDecision, peering_set: PeeringSet) -> tuple[Verdict, ...]:
    """Return a Service's verdict for each peer, sorted by name, including peers without a session on this node."""
    verdicts = [_verdict_with_session(decision, peering) for peering in peering_set.peerings]
    for peer in peering_set.elsewhere:
        detail = f"the nodeSelectors of BGPPeer {peer} do not match this node"
        verdicts.append(_verdict_without_session(decision, peer, Reason.PEER_ELSEWHERE, detail))
    for problem in peering_set.problems:
        if problem.severity is Severity.ERROR:
            detail = f"{problem.path}: {problem.message}"
            verdicts.append(_verdict_without_session(decision, PeerName(problem.object.name), Reason.PEER_REFUSED, detail))
    return tuple(sorted(verdicts, key=lambda verdict: verdict.peer))


def _verdict_without_session(decision: BgpDecision, peer: PeerName, reason: Reason, detail: str) -> Verdict:
    """Return the verdict for a peer that has no session on this node for the given reason.

    Two other reasons take precedence, because a session would not bring the route either.
    """
    # This node advertises the Service to no peer at all.
    if not decision.offers:
        return Verdict(peer, (), decision.reason, decision.detail)
    # The BGPPeer has an error, but the Service does not use that peer.
    # PEER_ELSEWHERE is no error, and is reported whether or not the Service uses the peer.
    if reason is Reason.PEER_REFUSED and not decision.reaches(peer):
        return Verdict(peer, (), Reason.PEER_NOT_LISTED, Reason.PEER_NOT_LISTED.sentence)
    return Verdict(peer, (), reason, detail)


def _verdict_with_session(decision: BgpDecision, peering: Peering) -> Verdict:
    """Return the verdict for a peer that has a session on this node."""
    withdrawal = decision.withdrawn.get(peering.peer)
    if withdrawal is not None:
        return Verdict(peering.peer, (), withdrawal.reason, withdrawal.detail)
    if decision.offers:
        return _verdict_on_offers(decision, peering)
    if decision.withdrawn:
        # The Service was withdrawn from all of its peers, and this is not one of them.
        return Verdict(peering.peer, (), Reason.PEER_NOT_LISTED, Reason.PEER_NOT_LISTED.sentence)
    return Verdict(peering.peer, (), decision.reason, decision.detail)


def _verdict_on_offers(decision: BgpDecision, peering: Peering) -> Verdict:
    advertised: list[Prefix] = []
    filtered: dict[Prefix, Reason] = {}
    for offer in decision.offers:
        if offer.prefix in advertised:
            continue
        reason = _filter_reason(offer, peering)
        if reason is None:
            advertised.append(offer.prefix)
            filtered.pop(offer.prefix, None)  # One accepted offer is enough for a prefix.
        else:
            filtered[offer.prefix] = reason

    omissions = [f"{prefix} is not advertised: {why.sentence}" for prefix, why in filtered.items()]
    if not advertised:
        first_reason = next(iter(filtered.values()))
        return Verdict(peering.peer, (), first_reason, "; ".join(omissions))
    details = [_format_prefixes(advertised), *omissions]
    # decide() gives offers no other reason, but admission/routes.py does; see BgpDecision.
    withdrawal_delayed = decision.reason is not Reason.BGP_OFFERED
    if withdrawal_delayed:
        details.append(decision.detail)
    return Verdict(peering.peer, tuple(advertised), Reason.BGP_ANNOUNCED, "; ".join(details))


def _route(prefix: Prefix, offers: Mapping[Offer, int], peering: Peering) -> Route | None:
    """Merge all offers of a prefix into the route for one session; None if the session gets none.

    `offers` maps each offer to the number of Services that make it.
    """
    accepted = [offer for offer in offers if _filter_reason(offer, peering) is None]
    if not accepted:
        return None
    communities: set[Community] = set()
    endpoints_by_advertisement = Counter[str]()
    for offer in accepted:
        communities |= offer.communities
        endpoints_by_advertisement[offer.advertisement] += offer.endpoints * offers[offer]
    # Not the sum, because two advertisements count the same endpoints.
    endpoints = max(endpoints_by_advertisement.values())

    # An iBGP peer would take our prepended ASN for a loop (RFC 4271 section 9.1.2).
    prepended = 0
    if peering.neighbor.peer_as != peering.neighbor.local_as:
        prepended = min(offer.prepended for offer in accepted)
    return Route(
        prefix=prefix,
        next_hop=peering.next_hops[Family.of(prefix)],
        local_pref=max(offer.local_pref for offer in accepted),
        communities=tuple(sorted(communities)),
        extended=(link_bandwidth(endpoints, peering.neighbor),) if endpoints else (),
        prepended=prepended,
    )


class RouteTable:
    """The current decisions of this node, and the resulting routes of each session.

    Offers are reference-counted, so a change costs only the prefixes that it touches; check_invariants() verifies the result.
    """

    def __init__(self) -> None:
        self._peering_set = PeeringSet()
        self._decisions: dict[ServiceKey, BgpDecision] = {}
        self._offer_counts: dict[Prefix, dict[Offer, int]] = {}
        """For each prefix, its offers and the number of Services that make each."""
        self._routes: dict[PeerName, dict[Prefix, Route]] = {}
        self._touched: set[Prefix] = set()
        """The prefixes whose offers changed since the last take_touched()."""

    @property
    def decisions(self) -> Mapping[ServiceKey, BgpDecision]:
        """The current decisions."""
        return self._decisions

    @property
    def routes(self) -> Mapping[NeighborKey, Mapping[Prefix, Route]]:
        """The desired routes of each session. The tables are live views; set_peerings() replaces those of changed sessions."""
        return {peering.neighbor.key: self._routes[peering.peer] for peering in self._peering_set.peerings}

    def set_peerings(self, peering_set: PeeringSet) -> None:
        """Replace the set of sessions."""
        before = {peering.peer: peering for peering in self._peering_set.peerings}
        routes = {}
        for peering in peering_set.peerings:
            if before.get(peering.peer) == peering:
                routes[peering.peer] = self._routes[peering.peer]
            else:
                routes[peering.peer] = dict(self._build_routes(peering))
        self._peering_set = peering_set
        self._routes = routes

    def _build_routes(self, peering: Peering) -> Iterator[tuple[Prefix, Route]]:
        for prefix, offers in self._offer_counts.items():
            route = _route(prefix, offers, peering)
            if route is not None:
                yield prefix, route

    def adopt(self, decision: BgpDecision) -> frozenset[PeerName]:
        """Store a decision; return the peers whose routes changed."""
        before = self._decisions.get(decision.service)
        self._decisions[decision.service] = decision
        return self._replace(before, decision)

    def forget(self, service: ServiceKey) -> frozenset[PeerName]:
        """Drop the decision of a deleted Service; return the peers whose routes changed."""
        return self._replace(self._decisions.pop(service, None), None)

    def _replace(self, before: BgpDecision | None, after: BgpDecision | None) -> frozenset[PeerName]:
        old_offers = frozenset(before.offers if before is not None else ())
        new_offers = frozenset(after.offers if after is not None else ())
        for offer in old_offers - new_offers:
            self._drop(offer)
        for offer in new_offers - old_offers:
            self._add(offer)

        changed_prefixes = {offer.prefix for offer in old_offers ^ new_offers}
        self._touched |= changed_prefixes
        changed_peers: set[PeerName] = set()
        for prefix in changed_prefixes:
            changed_peers |= self._recompute(prefix)
        return frozenset(changed_peers)

    def _add(self, offer: Offer) -> None:
        counts = self._offer_counts.setdefault(offer.prefix, {})
        counts[offer] = counts.get(offer, 0) + 1

    def _drop(self, offer: Offer) -> None:
        counts = self._offer_counts[offer.prefix]
        counts[offer] -= 1
        if not counts[offer]:
            del counts[offer]
        if not counts:
            del self._offer_counts[offer.prefix]

    def _recompute(self, prefix: Prefix) -> set[PeerName]:
        """Update the route to a prefix in every session; return the peers for which it changed."""
        offers = self._offer_counts.get(prefix, {})
        changed = set[PeerName]()
        for peering in self._peering_set.peerings:
            table = self._routes[peering.peer]
            route = _route(prefix, offers, peering)
            if route == table.get(prefix):
                continue
            changed.add(peering.peer)
            if route is None:
                del table[prefix]
            else:
                table[prefix] = route
        return changed

    def take_touched(self) -> frozenset[Prefix]:
        """Return the prefixes whose routes may have changed in place since the last call, for Supervisor.want()."""
        touched = frozenset(self._touched)
        self._touched.clear()
        return touched

    def peers_of(self, service: ServiceKey) -> tuple[PeerName, ...]:
        """Return the peers that get any prefix of a Service, sorted by name, for ServiceBGPStatus.

        As in MetalLB, only the prefix counts: Services that share an IP or an aggregate have the same peers.
        """
        decision = self._decisions.get(service)
        if decision is None:
            return ()
        peers = []
        for peer, routes in self._routes.items():
            if any(offer.prefix in routes for offer in decision.offers):
                peers.append(peer)
        return tuple(sorted(peers))

    def verdicts(self, service: ServiceKey) -> tuple[Verdict, ...]:
        """Return a Service's verdict for each peer; empty if the Service has not been decided."""
        decision = self._decisions.get(service)
        return () if decision is None else peer_verdicts(decision, self._peering_set)

    def check_invariants(self) -> None:
        """Assert that the counts and the routes match the decisions."""
        counts: dict[Prefix, dict[Offer, int]] = {}
        for key, decision in self._decisions.items():
            assert key == decision.service, f"decision about {decision.service} is kept under {key}"
            for offer in decision.offers:
                of_prefix = counts.setdefault(offer.prefix, {})
                of_prefix[offer] = of_prefix.get(offer, 0) + 1
        assert counts == self._offer_counts, "the count of offers does not match the decisions"
        expected = {peering.peer: dict(self._build_routes(peering)) for peering in self._peering_set.peerings}
        assert expected == self._routes, "the routes do not match the offers"
