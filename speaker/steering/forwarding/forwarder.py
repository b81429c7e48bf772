"""Decides which packets this node passes on, and when it may announce an IP. A pure state machine.

A move that this speaker has seen needs no confirmation. It learns of the others like this:

* When it starts, it changes no rule until it has asked all speakers what they have (census.py). The kernel tells it what its
  own node has (inheritance.py).
* When it was cut off, it asks the node that the election gives its IPs to in its absence.

A node that drains counts its connections, and leaves the rings when it has none.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide.buckets import ALL, Assignment
from speaker.decide.health import UNRELIABLE_LINK, Check, NodeHealth, Steers
from speaker.decide.peer_table import Host, PeerTable, Phase, loads_rules, phase
from speaker.decide.plan import Decision, Plan
from speaker.decide.promises import FORWARD_TO_LOST_S, PATIENCE_S
from speaker.decide.reason import Reason
from speaker.decide.serving import lacks_endpoint
from speaker.decide.shares import Shares
from speaker.decide.sharing import services_at
from speaker.decide.world import NO_NODES, Cluster, TrafficPolicy, World
from speaker.failover.selection import DNS_PORT
from speaker.steering.forwarding import routes
from speaker.steering.forwarding.census import CENSUS_S, RELOAD_S, Answer, Census, Query
from speaker.steering.forwarding.comebacks import Comebacks
from speaker.steering.forwarding.forward_rules import IDLE_S, SHARED_IDLE_S
from speaker.steering.forwarding.holds import Holds
from speaker.steering.forwarding.inheritance import Inheritance
from speaker.steering.forwarding.moves import Draining, Holders, Placement
from speaker.steering.forwarding.neighbors import Neighbors
from speaker.steering.forwarding.routes import Policy, UdpBypass
from speaker.steering.probe.results import Results

ROUTER_GRACE_S: Final = 9.0
"""How long TCP still goes to a lost node behind a router without BFD. It is the recommended hold time."""
EARLY_QUERIES_MAX: Final = 256

_BLOCKING: Final = frozenset({Check.NOT_FORWARDING, Check.UNREACHABLE, Check.NO_CARRIER})


class Forwarder:
    """Call step() after every input and at wake_at(), and send the outbox of the `census`.

    Load `policies`, unless that is None, and call has_loaded(). Unless `enabled`, it only follows who announces what.
    """

    def __init__(self, world: World, plan: Plan) -> None:
        self.enabled = False
        self.placement = Placement(world.me, self._moved)
        self.holds = Holds()
        self.policies: Mapping[IPAddress, Policy] | None = None
        self.loaded: Mapping[IPAddress, Policy] = {}
        self.inherited = Inheritance()
        self.early: deque[Query] = deque(maxlen=EARLY_QUERIES_MAX)
        """Queries that step() answers later: their sender's join is not known yet, or this speaker is still starting."""
        self.census = Census(world.me, self.placement.holders, self._passed_on)
        self._me = world.me
        self._world = world
        self._plan = plan
        self._peers = PeerTable(world.me)
        self._comebacks = Comebacks()
        self._orphaned: set[IPAddress] = set()
        self._waiting: set[IPAddress] = set()
        """The IPs that this node has won, but does not announce yet."""
        self.neighbors = Neighbors(world)
        self._planned = False
        self._was_enabled = False
        self._alone = False
        self._unsurveyed: set[IPAddress] = set()
        """The IPs that this node must ask the others about before it announces them, because it has not seen who served them."""
        self._rejoining: dict[IPAddress, set[NodeName]] = {}
        """The IPs that drain here since a query, but have no rules yet; each with the nodes that wait for the answer."""

    # Inputs

    def decided(
        self,
        world: World,
        changed: Iterable[tuple[ServiceKey, Decision | None, Decision | None]],
        shares: Mapping[IPAddress, Shares],
        peers: PeerTable,
        now: float,
        *,
        complete: bool,
    ) -> None:
        """Follow a batch of decisions. `complete` says that no Service waits for its decision."""
        if self._planned and shares:
            self._comebacks.follow(self._world.cluster.health, world.cluster.health, now)
        if not self._was_enabled:  # Before a late proxy has started, this node does not follow the holders of shares.
            self._unsurveyed.update(self.placement.shares)
        self._was_enabled = self.enabled
        self._world = world
        self._peers = peers
        self.neighbors.update(world)
        taken: list[IPAddress] = []
        taken_after_isolation: list[IPAddress] = []
        for _, before, after in changed:
            self._follow_winner(before, after, shares, now)
            announced_before = before is not None and before.announce is not None
            if after is None or after.announce is None or announced_before:
                continue
            taken += after.announce.addresses
            if before is not None and before.reason is Reason.ISOLATED:
                taken_after_isolation += after.announce.addresses
            elif before is not None and before.winner is not None and before.winner != self._me:
                self.holds.owner_failed(ip for ip in after.addresses if self._fault(before.winner, ip))
        self._share(shares, now)
        self._expect_takeover(taken_after_isolation, now)
        unknown = self._unsurveyed.intersection(taken)
        if self.enabled:
            self.holds.hold([ip for ip in taken if ip in unknown or self.placement.needs_rules(ip)], now)
        if self._planned:
            self._survey(unknown, now)
        elif complete:
            self._planned = True
            self._start(now)

    def _follow_winner(
        self, before: Decision | None, after: Decision | None, shares: Mapping[IPAddress, Shares], now: float
    ) -> None:
        for address in before.addresses if before else ():
            if address not in self._world.sharers:
                self.placement.forget(address)
                self._unsurveyed.discard(address)
                self._waiting.discard(address)
        if after is None or after.winner is None:
            return
        has_won = after.winner == self._me
        for address in after.addresses:
            if not has_won:
                self._unsurveyed.discard(address)
            elif not self._planned:
                self._unsurveyed.add(address)
                self.placement.winners.pop(address, None)  # It is from the time when not all members were known.
            if has_won and after.announce is None:  # While this node waits, the IP is still where it was.
                self._waiting.add(address)
            else:
                self._waiting.discard(address)
                is_following = self.enabled and self._planned
                self.placement.won(address, after.winner, now, follow=is_following and address not in shares)

    def depends_on(self, world: World, services: Iterable[ServiceKey], shares: Mapping[IPAddress, Shares]) -> bool:
        """Return whether the rules may change with these Services, although their decisions stand. Call it before decided()."""
        before = self._world
        if world.cluster is not before.cluster or world.links is not before.links or shares is not self.placement.shares:
            return True
        addresses = (ip for key in services if key in world.services for ip in world.services[key].addresses)
        return any(address in self.placement.holders for address in addresses)

    def announcing(self, addresses: Collection[IPAddress], peers: PeerTable, now: float) -> None:
        """Prepare for another announcement of these IPs. Another node may have had them without this one noticing."""
        self._peers = peers
        self._expect_takeover(addresses, now)
        self.holds.hold(filter(self.placement.needs_rules, addresses), now)

    def claimed(self, address: IPAddress, node: NodeName, now: float) -> None:
        """Record that another speaker has announced an IP of this node."""
        if self.enabled and address not in self.placement.shares and (holders := self.placement.track(address)):
            holders.add(node, ALL, now)

    def probed(self, results: Results, now: float) -> None:
        """Follow the steering probes."""
        for node in self.neighbors.probed(results):
            self.placement.reached(node, now)

    def received(self, message: Query | Answer, peers: PeerTable, now: float) -> None:
        """Handle a message of another speaker."""
        self._peers = peers
        if isinstance(message, Query):
            self._on_query(message, now)
        elif self.enabled and self._planned and message.node in peers.members:
            self._on_answer(message, now)

    def _on_query(self, message: Query, now: float) -> None:
        if self._planned and not self.enabled:
            return
        if not self._can_answer(message):
            self.early.append(message)
            return
        asked = message.masks
        if not message.survey:
            self._rejoin(asked.keys() & (self.inherited.connections or ()), message.node, now)
        if not message.joining:
            for address in asked.keys() & self.placement.holders.keys():
                self.placement.holders[address].has_rules(message.node, asked[address], until=now + CENSUS_S)
        for address in asked.keys() & self._rejoining.keys():
            self._rejoining[address].add(message.node)
        answerable = [ip for ip in asked if ip not in self._rejoining]
        self._answer(message.node, answerable, joining=message.joining)

    def _answer(self, node: NodeName, addresses: Iterable[IPAddress], *, joining: bool) -> None:
        announced = {ip: self.placement.winners.get(ip) == self._me for ip in addresses}
        self.census.answer(node, announced, joining=joining)

    def _rejoin(self, addresses: Collection[IPAddress], asker: NodeName, now: float) -> None:
        """Begin to drain connections from before the start.

        The answer brings this node the packets of the whole ring, and it would reset those that its rules do not pass on.
        So it first asks who else is in the ring, then loads its rules, and only then answers.
        """
        self._drain_own_connections(addresses, now)
        for address in sorted(addresses, key=str):
            holders = self.placement.holders.get(address)
            if holders is not None and self._me in holders.draining:
                self._rejoining.setdefault(address, set())
                self._ask({asker: [address]}, now)

    def _answer_for_rejoined(self) -> None:
        due: dict[NodeName, list[IPAddress]] = defaultdict(list)
        for address in list(filter(self._is_loaded, self._rejoining)):
            for node in self._rejoining.pop(address):
                due[node].append(address)
        for node in sorted(due):
            self._answer(node, due[node], joining=True)

    def _can_answer(self, message: Query) -> bool:
        """A starting speaker must neither deny its node's connections, nor join rings that its inherited rules do not follow."""
        if message.node not in self._peers.members or not self._planned:
            return False
        if self.inherited.connections is None and not message.survey:
            return False
        waits_for_sender = message.node in self.census.asking  # Two that start together would wait for each other.
        return not self.inherited.rules or waits_for_sender

    def _on_answer(self, message: Answer, now: float) -> None:
        node, masks = message.node, dict(message.masks)
        self._ask(self.census.answered(message), now)
        if message.buckets is None:
            for address, holders in self.placement.holders.items():
                if node in holders.draining:
                    stays = message.connections.get(str(address)) or _may_still_announce(node, holders, now)
                    masks[address] = holders.buckets_of(node) if stays else 0
        for address, mask in masks.items():
            if self.placement.is_unshared(address):  # No node can tell which of its connections are old.
                continue
            if (rings := self.placement.track(address)) is None or self._fault(node, address):
                continue
            rings.remove(node, now, ALL & ~mask)
            rings.add(node, mask, now)
            if drain := rings.draining.get(node):
                drain.heard_at = now
                drain.confirmed = True
                drain.connections = message.connections.get(str(address))
                self._drop_unconfirmed(address, rings, now)
        for absent_node, absent_masks in message.absent_masks.items():
            self._add_absent(absent_node, absent_masks, now)

    def _add_absent(self, node: NodeName, masks: Mapping[IPAddress, int], now: float) -> None:
        """Take another speaker's word for a node that drains, but has no speaker to say so."""
        for address in masks.keys() & self.placement.holders.keys():
            if node in self._peers.members or self._fault(node, address):
                continue
            holders = self.placement.holders[address]
            holders.add(node, masks[address], now)
            if node in holders.draining:
                holders.draining[node].confirmed = True

    def _drop_unconfirmed(self, address: IPAddress, holders: Holders, now: float) -> None:
        """A node that never had the IP has no rules, and would reset the packets for the one that is known to drain."""
        if address in self.placement.shares:  # All nodes have rules for it.
            return
        for node, drain in list(holders.draining.items()):
            if node != self._me and not drain.confirmed:
                holders.remove(node, now)

    def has_loaded(self, policies: Mapping[IPAddress, Policy], now: float, *, planned: Mapping[IPAddress, Policy]) -> None:
        """Record that these policies are in effect. They differ from the `planned` ones in the buckets that wait for conntrack."""
        self.loaded = policies
        self.inherited.rules = ()
        self.holds.has_begun(planned)
        self.census.hurry(now)

    def rules_lost(self) -> None:
        """Record that another program has deleted the table."""
        self.loaded = {}
        self.placement.expire_fresh()

    # Outputs

    def step(self, peers: PeerTable, now: float, *, enabled: bool = True, cut_off: bool = False) -> None:
        """Do what is due, and update `policies` and `holds`. While this node is `cut_off`, no other counts as lost."""
        was_alone = self._alone
        self._peers = peers
        self._alone = peers.is_alone()
        self.enabled = enabled
        for _ in range(len(self.early)):
            self._on_query(self.early.popleft(), now)
        if self._alone and not was_alone:  # On its return this node may answer ARP before it knows who stood in.
            self._expect_takeover([*self._plan.layer2(), *self.placement.shares], now)
        self._tell_returned_nodes(now)
        for address, holders in self.placement.holders.items() if enabled else ():
            for node, drain in list(holders.draining.items()):
                if not self._lasts(node, drain, address, now, cut_off=cut_off):
                    holders.remove(node, now)
        self.placement.prune(everything=not enabled)
        self.census.flush(peers.members, now, give_up_at=self.holds.load_by(self.inherited.rules))
        self.census.stay_for_absent_speakers(peers.members.keys() - peers.watched(), now)
        if self.inherited.connections:
            self.inherited.connections -= self.placement.holders.keys()
        waiting = self.census.asking or not self._planned
        policies = ((ip, self._policy(ip, holders)) for ip, holders in self.placement.holders.items())
        self.policies = None if waiting else {ip: policy for ip, policy in policies if policy}
        if enabled:
            self._answer_for_rejoined()
        self.census.take(self._is_loaded, now)
        self.holds.step(self.policies, self._is_loaded, now)

    def wake_at(self) -> float | None:
        """Return when step() is due next."""
        draining = [drain for holders in self.placement.holders.values() for drain in holders.draining.values()]
        times = [
            *self.holds.until.values(),
            *(min(until, self.census.repeat_at) for until, _ in self.census.asking.values()),
            *(drain.dropped_at if drain.overdue else drain.overdue_at for drain in draining if drain.fault),
        ]
        if (comeback_at := self._comebacks.wake_at()) is not None:
            times.append(comeback_at)
        return min([*times, self.census.due_at] if draining else times, default=None)

    def to_count(self) -> dict[IPAddress, int]:
        """Return the buckets that drain here."""
        return {
            ip: holders.drained_by(self._me)
            for ip, holders in self.placement.holders.items()
            if self._me in holders.draining and self._is_loaded(ip)
        }

    def to_look_up(self) -> Collection[IPAddress] | None:
        """Return the IPs to look for in conntrack, once after the start; None if that is done or must wait for the Services."""
        if self.inherited.connections is not None or not self._world.cluster.nodes:
            return None
        return self._world.sharers.keys()

    def take_orphaned(self) -> set[IPAddress]:
        """Return, once, the IPs for which this node will get the packets of a failed node's connections."""
        orphaned = self._orphaned - self.holds.until.keys()  # Their announcement comes first.
        self._orphaned -= orphaned
        return orphaned

    # Rings

    def _share(self, shares: Mapping[IPAddress, Shares], now: float) -> None:
        # Outdated rules would reset the connections of the share's last holders.
        cluster = self._world.cluster
        restarting = _not_running(cluster) - {self._me}
        away = frozenset(node for node in restarting if phase(cluster.health[node]) is Phase.AWAY)
        delayed = restarting.union(self._comebacks.until)
        self.placement.share(shares, delayed, now, follow=self.enabled, starting=not self._planned, away=away)

    def _tell_returned_nodes(self, now: float) -> None:
        """Say which buckets this node has, and give the shares back when their delay is over."""
        if not self._comebacks.until:
            return
        for node in self._comebacks.take_due(now):
            self.census.answer(node, dict.fromkeys(self.placement.shares, False))
        self._share(self.placement.shares, now)

    def _moved(self, address: IPAddress, last_holders: Iterable[NodeName], now: float) -> None:
        """A node that joins a ring knows only its last holder. It asks that one who else is in it, and those also tell it."""
        self._ask({node: [address] for node in last_holders}, now)
        self.census.hurry(now)

    def _start(self, now: float) -> None:
        """Go on draining where this node may have connections, and ask the others about the IPs that need rules here."""
        inherited = [hop for hop in self.inherited.rules if not isinstance(hop, bytes) and hop in self._world.sharers]
        for address in self._unsurveyed.intersection(inherited):  # The inherited rules act even while this node waits.
            self.placement.won(address, self._me, now, follow=False)
        with_rules = [*inherited, *self.placement.shares]
        self._drain_own_connections(filter(self.inherited.may_have_connections, with_rules), now)
        for node in sorted(self._peers.members):
            gets_packets = any(hop in self.inherited.rules for hop in self.neighbors.hops(node))
            if gets_packets and self.enabled and self._answers_queries(node):
                self.census.ask(node, inherited, now + RELOAD_S)  # The inherited rules serve it meanwhile.
            elif gets_packets:
                self._ask({node: inherited}, now)
        self._survey({*with_rules, *(self._unsurveyed & self.placement.winners.keys())}, now)

    def _drain_own_connections(self, addresses: Iterable[IPAddress], now: float) -> None:
        for address in addresses:
            if self.enabled and (holders := self.placement.track(address)):
                holders.add(self._me, ALL, now)

    def _survey(self, addresses: Collection[IPAddress], now: float) -> None:
        """Ask every speaker whether its node has connections to these IPs."""
        self._unsurveyed.difference_update(addresses)
        if not addresses or not self.enabled:
            return
        answering = {node for node in self._peers.members if self._answers_queries(node)}
        for node in sorted(answering):
            self.census.ask(node, addresses, now + PATIENCE_S, survey=True)
        if len(answering) < len(self._peers.members):  # As in the rollout that turns steering on.
            self._expect_takeover(addresses, now, except_by=answering)

    def _answers_queries(self, node: NodeName) -> bool:
        health = self._world.cluster.health.get(node, NodeHealth())
        return health.steers is not Steers.NO and self._can_ask(node)

    def _expect_takeover(self, addresses: Iterable[IPAddress], now: float, except_by: Collection[NodeName] = ()) -> None:
        """Ask the nodes that the election gives this node's buckets to in its absence.

        They may be unable to answer, so they join the ring at once, unless that could harm a node that is known to drain.
        """
        ours = {ip: holders for ip in addresses if self.enabled and (holders := self.placement.track(ip))}
        served_by_others = {ip for ip in ours.keys() & self.placement.shares.keys() if ours[ip].nodes() != {self._me}}
        runners_up = routes.runners_up(self._world, ours.keys() - served_by_others, self._peers.watched())
        asked: dict[NodeName, list[IPAddress]] = defaultdict(list)
        for address, holders in ours.items():
            if address in runners_up:
                expected: Assignment = dict.fromkeys(runners_up[address], ALL)
                is_harmless = not any(drain.confirmed for drain in holders.draining.values())
            else:
                expected = self.placement.shares_without_me(address)
                is_harmless = True
            for node, mask in expected.items():
                if node in except_by:
                    continue
                new = mask & holders.buckets_of(self._me) & ~holders.buckets_of(node)
                if new and is_harmless:
                    holders.add(node, new, now)
                if new or (node in holders.draining and not holders.draining[node].confirmed):
                    asked[node].append(address)
        self._ask(asked, now)

    def _passed_on(self, address: IPAddress) -> int:
        return self.loaded[address].passes_on if address in self.loaded else 0

    def _is_loaded(self, address: IPAddress) -> bool:
        return self.policies is not None and self.policies.get(address) == self.loaded.get(address)

    def _lasts(self, node: NodeName, drain: Draining, address: IPAddress, now: float, *, cut_off: bool) -> bool:
        fault = "" if node == self._me or cut_off else self._fault(node, address)
        if fault != drain.fault:
            drain.fault = fault
            drain.fault_at = now
            # However long memberlist took to give the node up, UDP waits only until its silence exceeds a pause.
            drain.overdue_at = min(now, self._peers[node].silent_at) + FORWARD_TO_LOST_S
            if fault:
                self._orphaned.add(address)
        drain.overdue = bool(fault) and now >= drain.overdue_at
        drain.dropped_at = drain.fault_at + self._grace_s(node, address, fault)
        if fault and now >= drain.dropped_at:
            return False
        # BGP does not depend on memberlist, so its connections should outlast a closed port.
        unheard_max_s = SHARED_IDLE_S if self.placement.is_routed(address) else IDLE_S
        return now < drain.heard_at + unheard_max_s

    def _grace_s(self, node: NodeName, address: IPAddress, fault: str) -> float:
        shares = self.placement.shares.get(address)
        may_be_paused = fault == "lost" and not self._peers.is_shutting_down(node)
        if may_be_paused and shares is not None and shares.router_waits:
            return ROUTER_GRACE_S
        return FORWARD_TO_LOST_S

    def _fault(self, node: NodeName, address: IPAddress) -> str:
        """Return why a node cannot serve its connections to an IP; empty if it may."""
        if node not in self._peers.members and self._peers[node].host is not Host.ANSWERS:
            return "lost"
        if self._has_lost_router(node, address):
            return "broken"
        faults = self._world.cluster.health.get(node, NodeHealth()).faults_for(address)
        return "broken" if any(fault.check in _BLOCKING and not fault.recovering for fault in faults) else ""

    def _has_lost_router(self, node: NodeName, address: IPAddress) -> bool:
        """Such a node cannot reply. A BGP session that is down does not show that alone, nor does a missing gateway."""
        health = self._world.cluster.health.get(node)
        if health is None or health.evidence is None or not self.placement.is_routed(address):
            return False
        if health.bgp or health.bgp_restarting:
            return False
        return self._has_gateway(self._me, address) and not self._has_gateway(node, address)

    def _has_gateway(self, node: NodeName, address: IPAddress) -> bool:
        evidence = self._world.cluster.health.get(node, NodeHealth()).evidence
        return evidence is not None and address.version not in evidence.unrouted

    def _ask(self, about: Mapping[NodeName, Collection[IPAddress]], now: float) -> None:
        for node, addresses in about.items():
            has_crashed = self._peers[node].host is Host.ANSWERS  # Its host replies, but its speaker does not.
            if self._can_ask(node) and not has_crashed:
                self.census.ask(node, addresses, now + CENSUS_S / 2)

    def _can_ask(self, node: NodeName) -> bool:
        return node in self._peers.members and not self._peers.is_alone()

    def _policy(self, address: IPAddress, holders: Holders) -> Policy | None:
        others = frozenset(holders.draining) - {self._me}
        without_rules = frozenset(node for node in others if not self.neighbors.steers(node, address))
        bypass = self._udp_bypass(address, holders, without_rules)
        udp = self._me in holders.draining or bypass.nodes != others or bool(bypass.by_ports)
        shared = self.placement.holders_have_rules(address)
        in_rings = holders.nodes() if holders.draining else ()
        absent = frozenset(node for node in in_rings if node != self._me and self._has_outdated_rules(node))
        policy = self.neighbors.policy(address, holders, shared=shared, udp=udp, bypass=bypass, absent=absent)
        if policy and without_rules:
            policy = replace(policy, returning=False)
        if policy and self._declines(address):
            policy = replace(policy, declines=True)
        return policy

    def _declines(self, address: IPAddress) -> bool:
        """Return whether this node should leave new connections to others. A terminating Pod has no share, but still serves."""
        shares = self.placement.shares.get(address)
        if shares is None:
            return address in self._waiting
        return shares.waiting or lacks_endpoint(self._me, address, self._world)

    def _has_outdated_rules(self, node: NodeName) -> bool:
        """Return whether a node has no working speaker, or one that has yet to replace the rules that it inherited."""
        health = self._world.cluster.health.get(node, NodeHealth())
        has_speaker = node in self._peers.members and self._peers[node].host is not Host.ANSWERS
        return not has_speaker or loads_rules(health)

    def _udp_bypass(self, address: IPAddress, holders: Holders, without_rules: frozenset[NodeName]) -> UdpBypass:
        """UDP has no SYN, so new flows go round the ring too, and a node `without_rules` would keep them."""
        others = frozenset(holders.draining) - {self._me}
        if not others:
            return UdpBypass()
        if self.placement.is_unshared(address):  # The last holders would keep every new flow.
            return UdpBypass(others)
        confirmed = {node for node in others if holders.draining[node].confirmed}
        stopped = {node for node in others if holders.draining[node].overdue or self._peers.is_shutting_down(node)}
        # Sparing the flows that are still on a bad link is not worth sending all new ones over it.
        unreliable = {node for node in others if self._has_unreliable_link(node, address)}

        def bypassed(unfit: frozenset[NodeName]) -> frozenset[NodeName]:
            nodes = unfit | without_rules | stopped | unreliable
            only_guesses_remain = self._me not in holders.draining and confirmed <= nodes
            return others if only_guesses_remain else nodes

        ports_by_nodes: dict[frozenset[NodeName], list[int]] = defaultdict(list)
        for port, unfit in self._unfit_by_port(address, others):
            ports_by_nodes[bypassed(unfit)].append(port)
        # Only exceptions name their ports, so that IPs with different ports can share their rules.
        default = bypassed(frozenset[NodeName]().union(*ports_by_nodes))
        exceptions = tuple((tuple(ports), nodes) for nodes, ports in ports_by_nodes.items() if nodes != default)
        return UdpBypass(default, exceptions)

    def _has_unreliable_link(self, node: NodeName, address: IPAddress) -> bool:
        return UNRELIABLE_LINK in self._world.cluster.health.get(node, NodeHealth()).faults_for(address)

    def _unfit_by_port(self, address: IPAddress, nodes: frozenset[NodeName]) -> Iterator[tuple[int, frozenset[NodeName]]]:
        """Yield each UDP port of an IP with those of these nodes that must not get its datagrams."""
        for service in services_at(address, self._world):
            needs_endpoint = service.policy is TrafficPolicy.LOCAL and service.ready
            without_endpoint = nodes.difference(service.ready_nodes) if needs_endpoint else NO_NODES
            # A node without a speaker keeps the new flows that reach it, and those would fail when its Pod stops.
            without_speaker = (nodes & service.leaving_nodes).difference(self._peers.members)
            without_endpoint |= {node for node in without_speaker if self._peers[node].host is Host.ANSWERS}
            for port in service.udp_ports:
                if port == DNS_PORT:
                    yield port, without_endpoint | {node for node in nodes if self._may_be_down(node, address)}
                else:
                    yield port, without_endpoint

    def _may_be_down(self, node: NodeName, address: IPAddress) -> bool:
        """A node whose speaker has left counts too, because it may be shutting down."""
        return node not in self._peers.members or self._peers[node].host is Host.SILENT or bool(self._fault(node, address))


@lru_cache(maxsize=2)  # A Cluster is compared by identity.
def _not_running(cluster: Cluster) -> frozenset[NodeName]:
    return frozenset(node for node, health in cluster.health.items() if phase(health) is not Phase.RUNNING)


def _may_still_announce(node: NodeName, holders: Holders, now: float) -> bool:
    """Return whether a speaker of release 0.4 may have connections that it has not counted, because it still announces the IP.

    One that never had the IP resets the packets that it is passed, so a guess is dropped once another node is known to have had it.
    """
    drain = holders.draining[node]
    likely = drain.confirmed or not any(other.confirmed for other in holders.draining.values())
    return likely and now - drain.since < 2 * CENSUS_S
