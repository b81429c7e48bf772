"""Decides which packets this node passes on, and when it may announce an IP. A pure state machine.

A move that this speaker has seen needs no confirmation. When it starts or was cut off, it guesses who has stood in, and asks them
(census.py) before it makes rules. A node that drains counts its connections, and leaves the rings when it has none.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from functools import cache, lru_cache, partial
from ipaddress import ip_address
from typing import Final

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide import buckets
from speaker.decide.buckets import ALL, Assignment
from speaker.decide.health import Check, Health, NodeHealth, Steers
from speaker.decide.plan import Decision, Plan
from speaker.decide.shares import Shares
from speaker.decide.world import Cluster, Link, TrafficPolicy, World
from speaker.steering import routes
from speaker.steering.census import Answer, Query
from speaker.steering.flows import Flow
from speaker.steering.forward_rules import IDLE_S
from speaker.steering.moves import Draining, Holders
from speaker.steering.presence import Presence
from speaker.steering.routes import Policy

GRACE_S: Final = 1.8
"""How long packets still go to a node that is lost. With detection that outlasts a pause of 2 s, and ends before TCP
retransmits at 3 s, for the next attempt is at 6.2 s. A node also drains at least this long."""
CENSUS_S: Final = 2.0
HOLD_S: Final = 1.0
"""The longest that an announcement waits for its rules. A third of it may go to waiting for answers."""

_BLOCKING: Final = frozenset({Check.NOT_FORWARDING, Check.UNREACHABLE, Check.NO_CARRIER})


class Forwarder:
    """Call step() after every input and at wake_at(), and send the `outbox`. Load `policies`, unless that is None, and call has_loaded().

    Unless `enabled`, it only follows who announces what.
    """

    def __init__(self, world: World, plan: Plan) -> None:
        self.enabled = False
        self.holders: dict[IPAddress, Holders] = {}
        """The IPs that are shared, or that drain here or behind this node."""
        self.policies: Mapping[IPAddress, Policy] | None = None
        self.loaded: Mapping[IPAddress, Policy] = {}
        self.inherited: Collection[IPAddress] = ()
        """The addresses in the rules of this node's previous speaker. Those stay in effect until the first plan is complete."""
        self.held: dict[IPAddress, float] = {}
        """The IPs that may not be announced yet, each with its deadline."""
        self.handing_over: Container[IPAddress] = ()
        """The IPs for which this node still answers until their new owner announces them. It may get connections yet."""
        self.outbox: list[tuple[NodeName, Query | Answer]] = []
        self._me, self._world, self._plan = world.me, world, plan
        self._hosts = Presence()
        self._winners: dict[IPAddress, NodeName] = {}
        self._services: dict[IPAddress, ServiceKey] = {}
        self._shares: Mapping[IPAddress, Shares] = {}
        self._weights: dict[NodeName, int] = {}
        self._health: Health = {}
        self._last_health: dict[NodeName, NodeHealth] = {}
        self._asking: dict[NodeName, float] = {}
        self._asked: dict[NodeName, set[IPAddress]] = defaultdict(set)
        self._unsent: dict[NodeName, set[IPAddress]] = defaultdict(set)
        self._counts: dict[IPAddress, Counter[int]] = {}
        self._census_at = 0.0
        self._planned = self._alone = False

    # Inputs

    def decided(
        self,
        world: World,
        changed: Iterable[tuple[ServiceKey, Decision | None, Decision | None]],
        shares: Mapping[IPAddress, Shares],
        hosts: Presence,
        now: float,
        *,
        complete: bool,
    ) -> None:
        """Follow a batch of decisions. `complete` says that no Service waits for its decision."""
        self._world, self._hosts = world, hosts
        if world.cluster.health is not self._health:
            self._health = world.cluster.health
            self._last_health = {node: one for node, one in self._last_health.items() if node in world.cluster.nodes}
            self._last_health |= self._health
        taken: list[IPAddress] = []
        unseen: list[IPAddress] = []
        for key, before, after in changed:
            if before is not None:
                self._forget(before, after)
            if after is None or after.winner is None or (after.winner == self._me and after.announce is None):
                continue
            for address in after.addresses:
                if address not in shares:
                    self._assign(address, {after.winner: ALL}, now)
                self._winners[address], self._services[address] = after.winner, key
            if after.announce is not None and (before is None or before.announce is None):
                seen = self._planned if before is None else before.winner != self._me
                (taken if seen else unseen).extend(after.announce.addresses)
        if shares is not self._shares or shares.keys() - self.holders.keys():
            self._share(shares, now)
        self._guess(unseen, now)
        self._hold([*taken, *unseen], now)
        if complete and not self._planned:
            self._planned = True
            self._adopt(now)

    def announcing(self, addresses: Collection[IPAddress], hosts: Presence, now: float) -> None:
        """Prepare for another announcement of these IPs. Another node may have had them without this one noticing."""
        self._hosts = hosts
        self._guess(addresses, now)
        self._hold(addresses, now)

    def claimed(self, address: IPAddress, node: NodeName, now: float) -> None:
        """Record that another speaker has announced an IP of this node."""
        if self.enabled and address not in self._shares and (holders := self._holders(address)):
            holders.add(node, ALL, now)

    def received(self, message: Query | Answer, hosts: Presence, now: float) -> None:
        """Handle a message of another speaker."""
        self._hosts = hosts
        if not self.enabled or message.node not in self._hosts.members:
            return
        if isinstance(message, Query):
            asked = {ip_address(one) for one in message.addresses}
            for address in () if message.joining else asked & self.holders.keys():
                self.holders[address].joining.discard(message.node)
            self._answer(message.node, asked)
            return
        node, masks = message.node, message.masks()
        if node in self._asking and (message.buckets is None or self._asked[node] <= masks.keys()):
            del self._asking[node]
            news = {ip for ip, mask in masks.items() if mask}
            self._ask({other: news for other in message.others if news - self._asked[other]}, now)
        if message.buckets is None:  # Release 0.4 does not count the connections of an IP that it still announces.
            for address, holders in self.holders.items():
                if node in holders.draining:
                    done = not message.connections.get(str(address)) and now - holders.draining[node].since >= 2 * CENSUS_S
                    masks[address] = 0 if done else holders.buckets_of(node)
        for address, mask in masks.items():
            if (found := self._holders(address)) is None or self._fault(node, address):
                continue
            found.remove(node, now, ALL & ~mask)
            found.add(node, mask, now)
            if one := found.draining.get(node):
                one.heard_at, one.confirmed, one.connections = now, True, message.connections.get(str(address))

    def has_loaded(self, policies: Mapping[IPAddress, Policy], now: float) -> None:
        """Record that these policies are in effect."""
        self.loaded, self.inherited, self._census_at = policies, (), now

    def to_count(self) -> set[IPAddress]:
        """Return the IPs that drain here."""
        return {ip for ip, one in self.holders.items() if self._me in one.draining and self._is_loaded(ip)}

    def counted(self, addresses: Collection[IPAddress], flows: Iterable[Flow], began: float, now: float) -> None:
        """Record the flows to these IPs that were in use on this node at `began`."""
        draining = {ip: one for ip in addresses if (one := self.holders.get(ip)) and self._me in one.draining}
        self._counts = {ip: Counter() for ip in draining}
        for flow in flows:
            if flow.address in draining:
                self._counts[flow.address][flow.bucket(by_client=draining[flow.address].by_client)] += 1
        for address, holders in draining.items():
            own = holders.draining[self._me]
            own.heard_at = now
            if self._connections(address) or began - own.since < GRACE_S or address in self.handing_over:
                own.empty_at = None
            elif own.empty_at is None:
                own.empty_at = self._census_at = now
            elif now - own.empty_at >= CENSUS_S:  # Until the others know, packets for the nodes behind it pass through here.
                holders.remove(self._me, now)

    # Outputs

    def step(self, hosts: Presence, now: float) -> None:
        """Do what is due, and update `policies` and `held`."""
        self._hosts, was_alone, self._alone = hosts, self._alone, hosts.alone
        if not self.enabled:
            self.holders = {}
        if hosts.alone and not was_alone:  # On its return this node may answer ARP before it knows who stood in.
            self._guess([*self._plan.layer2(), *self._shares], now)
        self._asking = {node: until for node, until in self._asking.items() if until > now}
        if not self._asking:
            self._asked.clear()
        for address, holders in self.holders.items():
            for node, one in list(holders.draining.items()):
                if not self._lasts(node, one, address, now):
                    holders.remove(node, now)
        self.holders = {ip: one for ip, one in self.holders.items() if one.draining or ip in self._shares}
        self._counts = {ip: counts for ip, counts in self._counts.items() if ip in self.holders}
        self._query(self._unsent, joining=True)
        self._unsent.clear()
        waiting = self._asking or (self.inherited and not self._planned)
        self.policies = None if waiting else dict(self._policies())
        if now >= self._census_at and any(one.draining for one in self.holders.values()):
            self._census_at = now + CENSUS_S
            self._take_census()
        self.held = {ip: until for ip, until in self.held.items() if until > now and not self._is_loaded(ip)}

    def wake_at(self) -> float | None:
        """Return when step() is due next."""
        draining = [one for holders in self.holders.values() for one in holders.draining.values()]
        times = [*self.held.values(), *self._asking.values(), *(one.fault_at + GRACE_S for one in draining if one.fault)]
        return min([*times, self._census_at] if draining else times, default=None)

    def forwarded(self) -> dict[IPAddress, Mapping[NodeName, int | None]]:
        """Return how many connections each node has in the buckets that this one holds; None while they are not counted."""
        found = {
            address: {node: one.connections for node, one in holders.draining.items() if holders.drained_by(node, self._me)}
            for address, holders in self.holders.items()
        }
        return {address: nodes for address, nodes in found.items() if nodes}

    def gap(self) -> str:
        """Return why the connections to one of this node's IPs would not survive its move; empty if they would."""
        for one in self._plan.decisions.values():
            for address in one.announce.addresses if one.announce is not None and len(one.ranking) > 1 else ():
                links = routes.links_for(address, self._world.links)
                if not any(self._neighbor(link, address.version, one.ranking[1]) for link in links):
                    return f"{one.ranking[1]} would take {address} over, but has no IPv{address.version} address on its network"
        return ""

    # Rings

    def _holders(self, address: IPAddress) -> Holders | None:
        if address not in self.holders and address in self._winners:
            self.holders[address] = Holders(self._me, {self._winners[address]: ALL})
        return self.holders.get(address)

    def _assign(self, address: IPAddress, assignment: Assignment, now: float) -> None:
        involved = address in self.holders or self._me in {*assignment, self._winners.get(address)}
        if self.enabled and involved and self._holders(address):
            self._move(address, assignment, now)

    def _move(self, address: IPAddress, assignment: Assignment, now: float) -> None:
        """A node that joins a ring knows only its last holder. It asks that one who else is in it, and those also tell it."""
        holders = self.holders[address]
        before, joined = holders.rings, assignment.get(self._me, 0) & ~holders.buckets_of(self._me)
        holders.assign(assignment, now)
        self._ask({ring[0]: [address] for ring, buckets in before.items() if buckets & joined}, now)
        if holders.rings != before:
            self._census_at = now

    def _share(self, shares: Mapping[IPAddress, Shares], now: float) -> None:
        before, self._shares = self._shares, shares
        for address in (before.keys() - shares.keys()) & self._winners.keys():
            self._assign(address, {self._winners[address]: ALL}, now)
        for address, one in shares.items() if self.enabled else ():
            self._weights |= one.weights
            if self._planned:
                self._holders(address)
            holders = self.holders.setdefault(address, Holders(self._me, one.assignment))
            holders.rehash(by_client=one.by_client, now=now)
            self._move(address, one.assignment, now)

    def _forget(self, before: Decision, after: Decision | None) -> None:
        for address in set(before.addresses).difference(after.addresses if after else ()):
            sharers = (self._world.services[key] for key in self._world.sharers.get(before.addresses[0], ()))
            if not any(address in one.addresses for one in sharers):
                for known in (self._winners, self._services, self.holders):
                    known.pop(address, None)

    def _guess(self, addresses: Iterable[IPAddress], now: float) -> None:
        """Add the nodes that would have had this node's buckets in its absence, and ask them."""
        ours = {ip: holders for ip in addresses if self.enabled and (holders := self._holders(ip))}
        keys = {self._services[ip] for ip in ours.keys() - self._shares.keys() if ip in self._services}
        stand_ins, asked = (
            routes.stand_ins(self._world, keys, self._hosts.missing),
            defaultdict[NodeName, list[IPAddress]](list),
        )
        for address, holders in ours.items():
            if address in self._shares:
                others = {node: self._weights.get(node, 1) for node in holders.nodes() - {self._me}}
                guesses = buckets.assign(others) if others else {}
            else:
                guesses = dict.fromkeys(stand_ins.get(self._services[address], ()), ALL)
            for node, mask in guesses.items():
                holders.add(node, mask & holders.buckets_of(self._me), now)
                if node in holders.draining and not holders.draining[node].confirmed:
                    asked[node].append(address)
        self._ask(asked, now)

    def _adopt(self, now: float) -> None:
        """Go on draining where the previous speaker was, and ask the nodes that it passed packets to."""
        known = {ip: holders for ip in self.inherited if self.enabled and (holders := self._holders(ip))}
        for holders in known.values():
            holders.add(self._me, ALL, now)
        nodes = [node for node in self._hosts.members if known and any(ip in self.inherited for ip in self._addresses(node))]
        self._ask(dict.fromkeys(nodes, known), now)

    def _hold(self, addresses: Iterable[IPAddress], now: float) -> None:
        for address in addresses:
            if (holders := self.holders.get(address)) and (holders.draining or address in self._shares):
                self.held.setdefault(address, now + HOLD_S)

    def _is_loaded(self, address: IPAddress) -> bool:
        return self.policies is not None and self.policies.get(address) == self.loaded.get(address)

    def _lasts(self, node: NodeName, one: Draining, address: IPAddress, now: float) -> bool:
        fault = "" if node == self._me or self._hosts.cut_off else self._fault(node, address)
        if fault != one.fault:
            one.fault, one.fault_at = fault, now
        return now < one.heard_at + IDLE_S and not (fault and now >= one.fault_at + GRACE_S)

    def _fault(self, node: NodeName, address: IPAddress) -> str:
        """Return why a node cannot serve its connections to an IP; empty if it may."""
        if node not in self._hosts.members and node not in self._hosts.answering:
            return "lost"
        faults = self._health[node].faults_for(address) if node in self._health else ()
        return "broken" if any(one.check in _BLOCKING and not one.recovering for one in faults) else ""

    # The census

    def _ask(self, about: Mapping[NodeName, Collection[IPAddress]], now: float) -> None:
        for node in about.keys() & self._hosts.members if not self._hosts.alone else ():
            self._asking.setdefault(node, now + HOLD_S / 3)
            self._asked[node].update(about[node])
            self._unsent[node].update(about[node])

    def _take_census(self) -> None:
        asked, told = defaultdict[NodeName, set[IPAddress]](set), set[NodeName]()
        for address, holders in self.holders.items():
            for node in holders.draining.keys() - {self._me} if self._is_loaded(address) else ():
                asked[node].add(address)
            if self._has_news(address):
                told.update(node for ring in holders.rings if self._me in ring[1:] for node in ring)
        self._query(asked, joining=False)
        for node in sorted(told - {self._me}):
            self._answer(node, ())

    def _query(self, about: Mapping[NodeName, Iterable[IPAddress]], *, joining: bool) -> None:
        self.outbox += [(node, Query(self._me, tuple(sorted(map(str, about[node]))), joining)) for node in sorted(about)]

    def _answer(self, to: NodeName, asked: Iterable[IPAddress]) -> None:
        masks, counts = {ip: ALL if self._winners.get(ip) == self._me else 0 for ip in asked}, {}
        others: set[NodeName] = set()
        for address, holders in self.holders.items():
            if address in masks or self._has_news(address):
                own = holders.draining.get(self._me)
                empty = 0 if own is None or own.empty_at is None else holders.drained_by(self._me)
                masks[address] = holders.buckets_of(self._me) & ~empty
                others.update(node for ring in holders.rings if self._me in ring for node in ring)
                if address in self._counts:
                    counts[str(address)] = self._connections(address, to if len(holders.rings) > 1 else None)
        buckets = {str(ip): f"{mask:x}" for ip, mask in masks.items()}
        self.outbox.append((to, Answer(self._me, counts, buckets, tuple(sorted(others - {self._me, to})))))

    def _has_news(self, address: IPAddress) -> bool:
        """Return whether this node has connections that drain, or has just lost the last."""
        own = self.holders[address].draining.get(self._me)
        return own is not None and bool(own.empty_at is not None or self._connections(address))

    def _connections(self, address: IPAddress, holder: NodeName | None = None) -> int:
        """Return how many connections drain here; only those in the buckets of one holder, if that is given."""
        mask = self.holders[address].drained_by(self._me, holder)
        return sum(count for bucket, count in self._counts.get(address, {}).items() if mask >> bucket & 1)

    # Policies

    def _policies(self) -> Iterator[tuple[IPAddress, Policy]]:
        neighbor, device = cache(self._neighbor), cache(partial(routes.device, links=self._world.links))
        for address, holders in self.holders.items():
            shared, on_links = address in self._shares or len(holders.rings) > 1, []
            for link in routes.links_for(address, self._world.links):
                on_link = partial(neighbor, link, address.version)
                if found := routes.routes(self._me, holders.rings, on_link, holders.joining, shared=shared):
                    on_links.append((device(link), found))
            if on_links:
                udp = all(self._returns_udp(node, one, address) for node, one in holders.draining.items() if node != self._me)
                nodes = _node_addresses(self._world.cluster, address.version) if shared else frozenset()
                yield address, Policy(tuple(on_links), shared, holders.by_client, udp, nodes)

    def _returns_udp(self, node: NodeName, one: Draining, address: IPAddress) -> bool:
        """UDP has no SYN, so new flows go round the ring too. A node without rules would keep them, and may have no endpoint."""
        service = self._world.services.get(self._services.get(address, ServiceKey("")))
        serves = service is not None and (service.policy is TrafficPolicy.CLUSTER or node in service.ready_nodes)
        steers = self._last_health.get(node, NodeHealth()).steers is not Steers.NO
        return one.confirmed and serves and steers and (node in self._hosts.members or bool(one.fault))

    def _neighbor(self, link: Link, version: int, node: NodeName) -> IPAddress | None:
        return routes.neighbor(link, self._addresses(node), version)

    def _addresses(self, node: NodeName) -> list[IPAddress]:
        known, health = self._world.cluster.nodes.get(node), self._last_health.get(node, NodeHealth())
        return [*(known.addresses if known else ()), *(one.ip for one in health.addresses)]


@lru_cache(maxsize=2)
def _node_addresses(cluster: Cluster, version: int) -> frozenset[IPAddress]:
    return frozenset(one.ip for health in cluster.health.values() for one in health.addresses if one.version == version)
