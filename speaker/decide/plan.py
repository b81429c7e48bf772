"""Decides which node announces each Service and, if it is this node, on which interfaces.

decide() runs for every Service that a change may affect. admission.py may overrule it, and
reconcile.py stores the results in a Plan. Layer 2 announces what Plan.interfaces_of() returns.
lbctl also calls decide(), for predictions.

election.py ranks the nodes for a single Service. This module adds three things:

* Groups: Services that share IPs have one election, because an IP has one owner (sharing.py).
* Handicaps: a node that would serve badly gets points, and ranks behind all nodes with fewer.
* Modes: by default the hash decides, as in MetalLB. An L2Advertisement can instead spread its IPs
  evenly over the nodes, or make them sticky, so that each stays on its current node, the "holder".

All speakers must elect the same node, also during an upgrade. So a newer rule applies only when
sharing.rules_in_effect() shows that every speaker knows it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import lru_cache

import msgspec

from config.model import Election, InterfaceName, IPAddress, L2Advertisement, NodeName, PoolName, ServiceKey
from speaker.decide import election, interfaces, maintenance, penalties, sharing
from speaker.decide.election import Ineligible, Match, elect
from speaker.decide.health import Rules
from speaker.decide.reason import Reason
from speaker.decide.sharing import Group
from speaker.decide.spread import spread
from speaker.decide.transfer import with_transfer_endpoints
from speaker.decide.world import Service, TrafficPolicy, World

NAMED_MAX = 20
"""The most nodes or rejections that a decision lists.

Without a limit, a speaker in a 5,000-node cluster would store 150 kB per Service, and re-evaluate
all of them whenever any node is lost.
"""

# Handicaps for the endpoints of Services with `externalTrafficPolicy: Local`. They are added to the
# node's health penalty, which is from 1 (degraded) to 3 (broken) for each IP.
_INCOMPLETE_HANDICAP = 2
"""The node lacks a port or an IP family, so some requests fail now. This weighs like a health fault."""
_TERMINATING_HANDICAP = 0.5
"""The node serves, but will stop soon. This is below 1, so it only orders nodes that are otherwise as good."""
_MISSING_POD_HANDICAP = 0.25
"""The node serves, but the IP would move again when a crashed Pod recovers. This only breaks ties."""


class Announce(msgspec.Struct, frozen=True, gc=False):
    """The IPs that this node announces for a Service, and the interfaces."""

    addresses: tuple[IPAddress, ...]
    interfaces: frozenset[InterfaceName]
    on_every_interface: bool
    """Whether the advertisements list no interfaces, so that new interfaces are used too."""


class Decision(msgspec.Struct, frozen=True, gc=False):
    """This node's decision about one Service, with its reason."""

    service: ServiceKey
    addresses: tuple[IPAddress, ...]

    announce: Announce | None
    """None if this node does not announce the Service."""

    reason: Reason
    detail: str

    ranking: tuple[NodeName, ...] = ()
    """Up to NAMED_MAX candidates, winner first. It is the same on all speakers."""

    sticky: bool = False
    """Whether the election is sticky."""

    preferred: NodeName | None = None
    """With `sticky`: a preferred node that takes over once it has been available for long enough."""

    sticky_ips: tuple[IPAddress, ...] = ()
    """With `sticky`: the IPs under which the holder is recorded."""

    split: str = ""
    """A warning on the announcing node, if another node answers for one of the IPs too."""

    kept_in_maintenance: bool = False
    """Whether the winner is in maintenance, and announces only because no other node can."""

    @property
    def winner(self) -> NodeName | None:
        """The node that announces the Service, or None."""
        return self.ranking[0] if self.ranking else None

    def announces(self, address: IPAddress) -> bool:
        """Return whether this node announces that IP of the Service."""
        return self.announce is not None and address in self.announce.addresses


class _Outcome(msgspec.Struct, frozen=True, gc=False):
    """The part of a Decision that differs from node to node."""

    reason: Reason
    detail: str
    announce: Announce | None = None


def decide(service: Service, world: World) -> Decision:
    """Decide one Service. The same inputs always give the same Decision."""
    decision = _run_election(service, world)
    if decision.announce is None:
        return decision
    warning = _second_owner_warning(service, world)
    if warning:
        return msgspec.structs.replace(decision, split=warning)
    return decision


def _run_election(observed: Service, world: World) -> Decision:
    # While `lbctl handover` moves an IP between two Services, the endpoints of both matter.
    service = with_transfer_endpoints(observed, world)
    match = election.match_advertisements(service, world.cluster)
    if isinstance(match, Ineligible):
        return _without_winner(service, match)

    # Find the candidates.
    eligible = election.candidates(match, service, world.cluster)
    group = sharing.group_of(service, world)
    # "Keepers" are nodes in maintenance that must go on announcing, because no other node can.
    service_with_keepers = maintenance.with_keepers(service, world, maintenance.layer2_keepers)
    kept_in_maintenance = bool(service_with_keepers.kept_by)
    if kept_in_maintenance:
        candidates = election.candidates(match, service_with_keepers, world.cluster)
    else:
        candidates = _best_for_group(group, eligible, world)
    if not candidates:
        return _without_winner(service, _why_no_candidate(service_with_keepers, group, eligible, world))

    # Rank them. The spread and sticky modes may choose any candidate, so they need the whole ranking.
    mode = _election_mode(match, world)
    limit = NAMED_MAX if mode is Election.COMPATIBLE else None
    handicaps = _handicaps(group, world)
    ranking = _rank(group, match, candidates, world, handicaps, limit)

    # Let the mode overrule the hash.
    election_ip = group.first_ips[0]
    sticky = mode is Election.STICKY
    preferred = None
    if mode is Election.SPREAD:
        owner = _spread_owners(world).get(election_ip)
        ranking = _move_to_front(owner, ranking)
    elif sticky:
        holder = _current_holder(group, world)
        if holder is not None and _may_keep_ip(holder, ranking, handicaps):
            scores = election.scores(match, world.cluster)
            if scores.get(ranking[0], 0) > scores.get(holder, 0):
                preferred = ranking[0]  # It takes over later; the holder stays for now.
            ranking = _move_to_front(holder, ranking)
    ranking = ranking[:NAMED_MAX]
    winner = ranking[0]

    # Work out what the result means for this node.
    verb = "keeps it and is" if sticky else "is"
    ranking_text = f"{winner} {verb} first of {', '.join(ranking)} for {election_ip}"
    if winner == world.me:
        outcome = _winner_outcome(service, match, ranking_text, world)
    else:
        demoted = handicaps.get(world.me, 0) > handicaps.get(winner, 0)
        outcome = _loser_outcome(service_with_keepers, group, ranking_text, world, demoted=demoted)
    detail = outcome.detail
    if kept_in_maintenance:
        detail += f"; {winner} is in maintenance, but no other node can serve the IP"

    return Decision(
        service=service.key,
        addresses=service.addresses,
        announce=outcome.announce,
        reason=outcome.reason,
        detail=detail,
        ranking=ranking,
        sticky=sticky,
        preferred=preferred,
        sticky_ips=group.first_ips if sticky else (),
        kept_in_maintenance=kept_in_maintenance,
    )


def _without_winner(service: Service, rejection: Ineligible) -> Decision:
    return Decision(service.key, service.addresses, None, rejection.reason, rejection.detail)


def _second_owner_warning(service: Service, world: World) -> str:
    """Return a warning if another node also wins an IP of this Service; otherwise an empty string.

    Older speakers group Services only by their first IP. While the cluster has one, two Services
    that share an IP, but differ in their first, have separate elections.
    """
    if sharing.all_speakers_group_by_any_ip(world) or not sharing.is_shared(service, world):
        return ""
    for address in service.addresses:
        for sharer in sharing.services_at(address, world):
            same_election = sharer.addresses[0] == service.addresses[0]
            if same_election:
                continue
            rival = _run_election(sharer, world).winner
            if rival not in {None, world.me}:
                return f"{world.me} and {rival} both answer for {address}, which {sharer.key} shares"
    return ""


# Candidates and their order


def as_good_as(node: NodeName, service: Service, world: World) -> frozenset[NodeName]:
    """Return the candidates for a Service whose handicap is no greater than that of `node`."""
    match = election.match_advertisements(service, world.cluster)
    if isinstance(match, Ineligible):
        return frozenset()
    group = sharing.group_of(service, world)
    eligible = election.candidates(match, service, world.cluster)
    candidates = _best_for_group(group, eligible, world)
    handicaps = _handicaps(group, world)
    limit = handicaps.get(node, 0)
    return frozenset(candidate for candidate in candidates if handicaps.get(candidate, 0) <= limit)


def _best_for_group(group: Group, eligible: tuple[NodeName, ...], world: World) -> tuple[NodeName, ...]:
    """Narrow the nodes that are eligible for one Service to those that serve its whole group best."""
    if len(group.services) == 1:
        return eligible
    serving = sharing.serving_nodes(group, world, sharing.layer2_nodes)
    return tuple([node for node in eligible if node in serving])


def _why_no_candidate(service: Service, group: Group, eligible: tuple[NodeName, ...], world: World) -> Ineligible:
    if eligible:  # Then _best_for_group() has ruled them all out.
        sharers = [sharer.key for sharer in group.services if sharer.key != service.key]
        node_names = ", ".join(eligible[:NAMED_MAX])
        sharer_names = ", ".join(sharers[:NAMED_MAX])
        detail = f"{node_names} can announce {service.key}, but not together with {sharer_names}"
        return Ineligible(Reason.SHARERS_DISAGREE, detail)

    nodes = sorted(election.cluster_index(world.cluster).verdicts)
    verdicts = [election.eligibility(service, node, world) for node in nodes]
    rejections = [verdict for verdict in verdicts if isinstance(verdict, Ineligible)]
    reasons = {rejection.reason for rejection in rejections}
    reason = rejections[0].reason if len(reasons) == 1 else Reason.NO_CANDIDATE
    detail = "; ".join(rejection.detail for rejection in rejections[:NAMED_MAX])
    return Ineligible(reason, detail or "no node is known")


def _rank(
    group: Group,
    match: Match,
    candidates: tuple[NodeName, ...],
    world: World,
    handicaps: Mapping[NodeName, float],
    limit: int | None = None,
) -> tuple[NodeName, ...]:
    """Order the candidates by handicap, and then as elect() does. Return at least the best `limit`."""
    if limit is not None:
        limit += len(handicaps)  # Each node with a handicap may drop to the end, and another moves up.
    scores = election.scores(match, world.cluster)
    ranking = elect(group.first_ips[0], candidates, scores, limit)
    if not handicaps:
        return ranking
    return tuple(sorted(ranking, key=lambda node: handicaps.get(node, 0)))


def _handicaps(group: Group, world: World) -> Mapping[NodeName, float]:
    """Return the handicap of each node that has one, from its health and its local endpoints."""
    handicaps: defaultdict[NodeName, float] = defaultdict(float, penalties.penalties(group.services, world))
    local_services = [service for service in group.services if service.policy is TrafficPolicy.LOCAL]
    if not local_services:
        return handicaps

    for node in _terminating_nodes(local_services, world):
        handicaps[node] += _TERMINATING_HANDICAP
    for node in _incomplete_nodes(local_services, world):
        handicaps[node] += _INCOMPLETE_HANDICAP
    for node, fraction in _missing_pod_fractions(local_services, world).items():
        handicaps[node] += _MISSING_POD_HANDICAP * fraction
    return handicaps


def _terminating_nodes(services: Sequence[Service], world: World) -> set[NodeName]:
    """Return the nodes on which the last endpoint of a Service is terminating.

    Such a node still serves. But once the endpoint is gone, requests fail until the IP has moved,
    so the IP should move early.
    """
    if not world.cluster.all_ours:
        return set()  # A MetalLB speaker treats them like any other node.
    may_opt_out = sharing.rules_in_effect(world.cluster) >= Rules.ANNOUNCE_WHILE_TERMINATING
    nodes: set[NodeName] = set()
    for service in services:
        opted_out = may_opt_out and service.announce_while_terminating
        if not opted_out:
            nodes.update(service.terminating_nodes)
    return nodes


def _incomplete_nodes(services: Sequence[Service], world: World) -> set[NodeName]:
    """Return the nodes whose endpoints lack a port or an IP family of a Service."""
    nodes: set[NodeName] = set()
    if sharing.rules_in_effect(world.cluster) >= Rules.ALL_PORTS:
        for service in services:
            nodes.update(service.incomplete_nodes)
    return nodes


def _missing_pod_fractions(services: Sequence[Service], world: World) -> dict[NodeName, float]:
    """Return, for each serving node, the fraction of the crashed Services that have no Pod on it.

    A Service is crashed if it has Pods, but none is ready. For example, `web` has Pods on nodes A
    and B, and shares its IP with `dns`, whose only Pod has crashed on A. The result is {A: 0, B: 1}.
    So the IP stays on A, and does not move away and back with every crash.
    """
    unready = [service for service in services if not service.ready]
    crashed = [service for service in unready if service.pod_nodes]
    if not crashed or not sharing.all_speakers_group_by_any_ip(world):
        return {}
    serving_nodes: set[NodeName] = set()
    for service in services:
        serving_nodes.update(service.ready_nodes)
    fractions = {}
    for node in serving_nodes:
        missing = [service for service in crashed if node not in service.pod_nodes]
        fractions[node] = len(missing) / len(crashed)
    return fractions


# The spread and sticky modes


def _election_mode(match: Match, world: World) -> Election:
    """Return the mode that the advertisements ask for. If they differ, spread goes before sticky."""
    if not world.cluster.all_ours:
        return Election.COMPATIBLE  # MetalLB's speakers know no other.
    requested = [advertisement.election for advertisement in match.advertisements]
    if Election.SPREAD in requested:
        return Election.SPREAD
    if Election.STICKY in requested:
        return Election.STICKY
    return Election.COMPATIBLE


def _move_to_front(node: NodeName | None, ranking: tuple[NodeName, ...]) -> tuple[NodeName, ...]:
    if node is None or node not in ranking:
        return ranking
    others = [other for other in ranking if other != node]
    return (node, *others)


def _current_holder(group: Group, world: World) -> NodeName | None:
    for address in group.first_ips:
        if holder := world.holders.get(address):
            return holder
    return None


def _may_keep_ip(holder: NodeName, ranking: tuple[NodeName, ...], handicaps: Mapping[NodeName, float]) -> bool:
    """Return whether the holder is still a candidate, and no other has a lower handicap."""
    lowest_handicap = handicaps.get(ranking[0], 0)
    return holder in ranking and handicaps.get(holder, 0) <= lowest_handicap


@lru_cache(maxsize=2)  # A World is compared by identity; all its decisions share the result.
def _spread_owners(world: World) -> Mapping[IPAddress, NodeName]:
    """Distribute all IPs in spread mode evenly over their best candidates, and return each IP's node."""
    # Older speakers balance each pool alone. Newer ones balance all together, under the key None.
    across_pools = sharing.rules_in_effect(world.cluster) >= Rules.BALANCE_ACROSS_POOLS
    choices_by_pool: dict[PoolName | None, dict[IPAddress, tuple[NodeName, ...]]] = defaultdict(dict)
    handled: set[ServiceKey] = set()
    for key in sorted(world.services):
        if key in handled:  # An earlier Service stood for its whole group.
            continue
        service = with_transfer_endpoints(world.services[key], world)
        match = election.match_advertisements(service, world.cluster)
        if isinstance(match, Ineligible) or _election_mode(match, world) is not Election.SPREAD:
            continue
        group = sharing.group_of(service, world)
        eligible = election.candidates(match, service, world.cluster)
        candidates = _best_for_group(group, eligible, world)
        if not candidates:
            continue
        pool = None if across_pools else match.pool
        election_ip = group.first_ips[0]
        choices_by_pool[pool][election_ip] = _tied_for_first(group, match, candidates, world)
        handled.update(sharer.key for sharer in group.services)

    owners: dict[IPAddress, NodeName] = {}
    for choices in choices_by_pool.values():
        owners.update(spread(choices))
    return owners


def _tied_for_first(group: Group, match: Match, candidates: tuple[NodeName, ...], world: World) -> tuple[NodeName, ...]:
    """Return the candidates with the same handicap and preference score as the best, in election order."""
    scores = election.scores(match, world.cluster)
    handicaps = _handicaps(group, world)
    ranking = _rank(group, match, candidates, world, handicaps)
    merit = {node: (handicaps.get(node, 0), scores.get(node, 0)) for node in ranking}
    best_merit = merit[ranking[0]]
    return tuple(node for node in ranking if merit[node] == best_merit)


# What the result means for this node


def _loser_outcome(service: Service, group: Group, ranking_text: str, world: World, *, demoted: bool) -> _Outcome:
    """Explain why this node lost. It is `demoted` if its handicap is greater than the winner's."""
    verdict = election.eligibility(service, world.me, world)
    if isinstance(verdict, Ineligible):
        return _Outcome(verdict.reason, f"{verdict.detail}; {ranking_text}")
    if demoted:
        faults = penalties.explain(group.services, world, world.me)
        if faults:
            return _Outcome(Reason.NODE_UNHEALTHY, f"{faults}; {ranking_text}")
    return _Outcome(Reason.LOST_ELECTION, ranking_text)


def _winner_outcome(service: Service, match: Match, ranking_text: str, world: World) -> _Outcome:
    """Choose the interfaces. An IP is left out if no interface can announce its IP version."""
    requested = _requested_interfaces(match.advertisements, world)
    versions = sorted({address.version for address in service.addresses})
    selections = {}
    for version in versions:
        selections[version] = interfaces.select(world.links, requested, version, world.excluded)

    announced = []
    usable: frozenset[InterfaceName] = frozenset()
    detail = ranking_text
    for address in service.addresses:
        selection = selections[address.version]
        if selection.usable:
            announced.append(address)
            usable |= selection.usable
        else:
            detail += f"; {address} is not announced: {selection.explanation}"

    if not announced:
        explanations = [selection.explanation for selection in selections.values()]
        return _Outcome(Reason.NO_USABLE_INTERFACE, "; ".join(explanations))
    announce = Announce(tuple(announced), _interned(usable), on_every_interface=requested is None)
    return _Outcome(Reason.WON_ELECTION, detail, announce)


def _requested_interfaces(advertisements: Sequence[L2Advertisement], world: World) -> frozenset[InterfaceName] | None:
    """Return the interfaces that the advertisements for this node list. None means all interfaces."""
    selected_nodes = election.cluster_index(world.cluster).selected_nodes
    interface_lists = [
        advertisement.interfaces for advertisement in advertisements if world.me in selected_nodes[advertisement.name]
    ]
    return interfaces.requested_names(interface_lists)


@lru_cache(maxsize=64)
def _interned(names: frozenset[InterfaceName]) -> frozenset[InterfaceName]:
    """Return one shared copy of equal sets, to save memory: a node may have an interface for each Pod."""
    return names


class Plan:
    """The decisions in effect on this node. Only reconcile.py modifies it.

    An index from IP to Services keeps updates incremental; check_invariants() verifies it.
    """

    def __init__(self) -> None:
        self._decisions: dict[ServiceKey, Decision] = {}
        self._announced_for: dict[IPAddress, dict[ServiceKey, frozenset[InterfaceName]]] = {}

    @property
    def decisions(self) -> Mapping[ServiceKey, Decision]:
        """All decisions in effect."""
        return self._decisions

    def adopt(self, decision: Decision) -> frozenset[IPAddress]:
        """Store a decision; return the IPs whose interfaces may have changed."""
        touched = self._remove_from_index(decision.service)
        self._decisions[decision.service] = decision
        if decision.announce is not None:
            for address in decision.announce.addresses:
                interfaces_by_service = self._announced_for.setdefault(address, {})
                interfaces_by_service[decision.service] = decision.announce.interfaces
                touched.add(address)
        return frozenset(touched)

    def forget(self, service: ServiceKey) -> frozenset[IPAddress]:
        """Drop the decision about a deleted Service; return the IPs whose interfaces may have changed."""
        touched = self._remove_from_index(service)
        self._decisions.pop(service, None)
        return frozenset(touched)

    def _remove_from_index(self, service: ServiceKey) -> set[IPAddress]:
        before = self._decisions.get(service)
        if before is None or before.announce is None:
            return set()
        for address in before.announce.addresses:
            del self._announced_for[address][service]
            if not self._announced_for[address]:
                del self._announced_for[address]
        return set(before.announce.addresses)

    def interfaces_of(self, address: IPAddress) -> frozenset[InterfaceName]:
        """Return the interfaces on which an IP is announced for any of its Services."""
        interfaces_by_service = self._announced_for.get(address, {})
        return frozenset[InterfaceName]().union(*interfaces_by_service.values())

    def layer2(self) -> Mapping[IPAddress, frozenset[InterfaceName]]:
        """Every address that this node announces, with its interfaces."""
        return {address: self.interfaces_of(address) for address in self._announced_for}

    def services_at(self, address: IPAddress) -> tuple[ServiceKey, ...]:
        """Return the Services for which an address is announced here, by name."""
        return tuple(sorted(self._announced_for.get(address, {})))

    def check_invariants(self) -> None:
        """Assert that the index agrees with the decisions."""
        expected: dict[IPAddress, dict[ServiceKey, frozenset[InterfaceName]]] = {}
        for key, decision in self._decisions.items():
            assert key == decision.service, f"decision about {decision.service} is kept under {key}"
            if decision.announce is not None:
                for address in decision.announce.addresses:
                    expected.setdefault(address, {})[key] = decision.announce.interfaces
        assert expected == self._announced_for, "the address index does not match the decisions"
