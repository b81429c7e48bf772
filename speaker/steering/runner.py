"""Runs traffic steering: turns moves (moves.py) and silent or broken nodes (hosts.py, endpoints.py) into rules (table.py).

Layer 2 calls decided() and announcing() before it sends gratuitous ARP. Everything else happens in a loop that sleeps while all
nodes respond and no IP has moved.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from typing import Final

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide import election
from speaker.decide.health import Check, Health, NodeHealth
from speaker.decide.plan import Decision, Plan
from speaker.gossip.membership import Membership
from speaker.observe import Observer
from speaker.steering import conntrack, endpoints, neighbors, ruleset, support
from speaker.steering.census import Census
from speaker.steering.endpoints import Detours
from speaker.steering.hosts import Hosts
from speaker.steering.moves import Moves
from speaker.steering.reporter import Reporter
from speaker.steering.ruleset import Chains, Frontend, Hop
from speaker.steering.table import Table
from speaker.timer import wait_until

TICK_S: Final = 0.5
RETRY_S: Final = 10.0
UDP_AFTER_S: Final = 3.0
"""How long a node must be avoided before its UDP flows are deleted, so that they survive a false alarm."""
FAULT_DOUBT_S: Final = 10.0
"""A failed health check outlasts its cause by seconds, so it ends connections only this much later than silence does."""
REPORTERS: Final = 3
"""How many speakers write an Event about an avoided node."""
_BLOCKING: Final = frozenset({Check.NOT_FORWARDING, Check.UNREACHABLE, Check.NO_CARRIER})


class Steering:
    """Keep run(), `hosts.run` and `census.run` running."""

    def __init__(self, observer: Observer, plan: Plan, membership: Membership, reporter: Reporter) -> None:
        self.reporter = reporter
        self._observer = observer
        self._plan = plan
        self._membership = membership
        self._me = observer.world.me
        self._now = asyncio.get_running_loop().time
        self._wake = asyncio.Event()
        self._checked = asyncio.Event()
        self._tables: dict[int, Table] = {}
        self._loose = True
        self._error = self._no_ipv6 = ""
        self._moves = Moves(self._me)
        self.hosts = Hosts(self._wake.set)
        self.census = Census(self._me, membership, self.hosts.members, self._given_up, self._moves.reported)
        self._health: Health = {}
        self._last_health: dict[NodeName, NodeHealth] = {}
        self._broken_since: dict[NodeName, float] = {}
        self._avoided_since: dict[NodeName, float] = {}
        self._alone = self._cut_off = False
        self._cut_off_at = 0.0
        self._detour_inputs: tuple[object, ...] = ()
        self._detours = Detours()
        self._detour_rules: Mapping[int, Chains] = {}
        self._in_use: set[str | None] = set()
        self._deleted_flows: set[tuple[Frontend, IPAddress]] = set()
        membership.listeners += [self.hosts.on_event, self.census.on_event]
        membership.prerequisites.append(self._checked)  # The first announcements already need rules.

    def decided(self, changed: Iterable[tuple[ServiceKey, Decision | None, Decision | None]], *, first_plan: bool) -> None:
        """Follow a batch of decisions; return when the IPs that this node takes over may be announced."""
        world, now = self._observer.world, self._now()
        if world.cluster.health is not self._health:
            self._health = world.cluster.health
            self._last_health |= self._health
            self._wake.set()
        if not self._tables:
            return
        taken: list[IPAddress] = []
        unseen: list[IPAddress] = []
        for _, before, after in changed:
            if after is None:
                continue
            old, had = (before.winner, before.announce is not None) if before else (None, False)
            trusted = had or after.announce is not None or not (world.join_wait or world.isolation)
            if before is not None and old is not None and old != after.winner and trusted:
                for address in set(before.addresses).intersection(after.addresses):
                    self._moves.moved(address, old, after.winner, now)
                    self._wake.set()
            if after.announce is not None and not had:
                (unseen if old == self._me or (old is None and first_plan) else taken).extend(after.announce.addresses)
        self._guess(unseen)
        self._prepare([*taken, *unseen])

    def announcing(self, addresses: Collection[IPAddress]) -> None:
        """Return when these IPs may be announced again. Another node may have had them without this one noticing."""
        if self._tables:
            with self._observer.failures.isolate("traffic steering", "preparing for an announcement"):
                self._guess(addresses)
                self._prepare(addresses)

    def claimed(self, address: IPAddress, node: NodeName) -> None:
        """Record that another speaker has announced an IP of this node."""
        if self._tables:
            self._moves.held_by(address, node, self._now())
            self._moves.owned(address)
            self._wake.set()

    async def run(self) -> None:
        """Steer until cancelled."""
        try:
            await self._wait_for_support()
            while True:
                self._wake.clear()
                await self._tick()
                busy = self._moves.passing() or self.hosts.missing or self._broken_since
                await wait_until(self._wake, self._now() + (TICK_S if busy else RETRY_S) if busy or self._moves else None)
        finally:
            while self._tables:
                self._tables.popitem()[1].close()

    async def _wait_for_support(self) -> None:
        try:
            obstacles = {version: await support.kernel_obstacle(version) for version in ruleset.FAMILY}
            while obstacle := obstacles[4] or await support.proxy_obstacle():
                self.reporter.problem(obstacle)
                self._checked.set()
                await asyncio.sleep(RETRY_S)  # A node that boots may start its speaker before kube-proxy.
            self._loose, self._no_ipv6 = conntrack.is_loose(), obstacles[6]
            self._tables = {version: Table(version, self._failed) for version, why in obstacles.items() if not why}
        finally:
            self._checked.set()

    def _failed(self, message: str) -> None:
        self._error = message

    async def _tick(self) -> None:
        now = self._now()
        self._check_connectivity(now)
        faults = {
            node: {one.check for one in health.faults if not one.recovering and one.single_ip is None}
            for node, health in self._health.items()
        }
        self._broken_since = {node: self._broken_since.get(node, now) for node in faults if faults[node] & _BLOCKING}
        avoided = self._avoided([node for node in faults if Check.NOT_FORWARDING in faults[node]])
        self._avoided_since = {node: self._avoided_since.get(node, now) for node in avoided}
        self._find_detours(frozenset(avoided))
        self._expire_owners(now)
        self._load()
        for table in self._tables.values():
            await table.loaded()
        passing = self._moves.passing()
        owners = {one.node for owners in passing.values() for one in owners}
        self.census.ask(owners)
        self.hosts.keep(self._in_use | owners)
        lacks_ipv6 = self._no_ipv6 and any(ip.version == 6 for ip in self._external_ips())
        self.reporter.problem(self._error or (f"for IPv6: {self._no_ipv6}" if lacks_ipv6 else ""))
        self._error = ""
        reporters = heapq.nsmallest(REPORTERS, self._membership.speakers.members or ())
        self.reporter.avoiding(avoided, self._detours, with_event=self._me in reporters)
        self.reporter.passing({ip: owners for ip, owners in passing.items() if self._plan.interfaces_of(ip)})
        await self._delete_udp_flows(now)

    def _check_connectivity(self, now: float) -> None:
        """A node that hears neither a speaker nor a client is cut off itself. The others' silence then proves nothing."""
        alone = self.hosts.alone
        if alone and not self._alone:
            self._cut_off = True
            self._guess(self._plan.layer2())  # On its return it may answer ARP before it knows who stood in.
        self._alone = alone
        self._cut_off &= alone and not any(table.client_packets for table in self._tables.values())
        if self._cut_off:
            self._cut_off_at = now

    def _avoided(self, not_forwarding: Collection[NodeName]) -> Mapping[NodeName, str]:
        """Return the nodes to avoid, and why. None if they are the majority: then the fault is probably here."""
        found = dict.fromkeys(not_forwarding, "does not forward") | dict.fromkeys(self.hosts.silent_since, "does not respond")
        working = 1 + len(self.hosts.members.keys() - found.keys())
        return {} if self._me in found or len(found.keys() & self._in_use) > working else found

    def _find_detours(self, avoided: frozenset[NodeName]) -> None:
        world, stores = self._observer.world, self._observer.stores
        if not (avoided or self.hosts.missing or self._detour_inputs):
            return
        services, slices = stores.services.snapshot(), stores.slices.snapshot()
        inputs = (avoided, world.services, services, slices) if avoided or self.hosts.missing else ()
        if inputs == self._detour_inputs:
            return
        self._detour_inputs, self._in_use = inputs, endpoints.nodes_in_use(slices.values())
        ours = (
            one
            for one in (world.services.values() if avoided else ())
            if isinstance(election.pool_for(one, world.cluster), str)
        )
        self._detours = endpoints.detours(avoided, {one.key: one.addresses for one in ours}, services, slices.values())
        self._detour_rules = {version: ruleset.live_endpoints(version, self._detours.backends) for version in self._tables}

    def _expire_owners(self, now: float) -> None:
        if not self._moves:
            return
        since = dict.fromkeys(self._moves.nodes() - self.hosts.members.keys() - self.hosts.missing.keys(), 0.0)
        since |= {node: at + FAULT_DOUBT_S for node, at in self._broken_since.items()} | self.hosts.silent_since
        self._moves.expire(now, self._external_ips(), {node: max(at, self._cut_off_at) for node, at in since.items()})

    async def _delete_udp_flows(self, now: float) -> None:
        due = set()
        for node, at in self._avoided_since.items():
            delay_s = UDP_AFTER_S + (0 if node in self.hosts.silent_since else FAULT_DOUBT_S)
            if now - max(at, self._cut_off_at) >= delay_s:
                due |= {flow for flow, on in self._detours.udp_flows.items() if on == node}
        new, self._deleted_flows = due - self._deleted_flows, due
        if new:
            try:
                await conntrack.delete_udp_flows(new)
            except OSError as error:
                self._failed(f"cannot delete UDP flows: {error}")

    def _guess(self, addresses: Iterable[IPAddress]) -> None:
        services = {address: keys[0] for address in addresses if (keys := self._plan.services_at(address))}
        if services:
            stand_ins = neighbors.stand_ins(self._observer.world, set(services.values()), self.hosts.missing)
            for address, key in services.items():
                self._moves.maybe_held_by(address, stand_ins.get(key, ()), self._now())
                self._moves.owned(address)

    def _prepare(self, addresses: Collection[IPAddress]) -> None:
        if any([self._moves.owned(address) for address in addresses]):  # noqa: C419 - records all
            self._load()
            for table in self._tables.values():
                table.block_until_loaded()
            self._wake.set()

    def _load(self) -> None:
        world, macs = self._observer.world, self._membership.speakers.macs

        @cache
        def hops(version: int, *nodes: NodeName) -> tuple[Hop, ...]:
            return tuple(
                hop for node in nodes for hop in neighbors.hops(world, self._ips_of(node), macs.get(node, ()), version)
            )

        passing = {ip: hops(ip.version, *(one.node for one in owners)) for ip, owners in self._moves.passing().items()}
        for version, table in self._tables.items():
            chains = {**ruleset.previous_owners(version, passing, loose=self._loose), **self._detour_rules.get(version, {})}
            if self._cut_off:
                interfaces = {hop.interface for hop in hops(version, *self.hosts.silent_since)}
                chains |= ruleset.clients(version, interfaces, {*passing, *(one.address for one in self._detours.backends)})
            table.load(chains)

    def _ips_of(self, node: NodeName) -> list[IPAddress]:
        known, health = self._observer.world.cluster.nodes.get(node), self._last_health.get(node, NodeHealth())
        return [*(known.addresses if known else ()), *(one.ip for one in health.addresses)]

    def _external_ips(self) -> set[IPAddress]:
        return {ip for one in self._observer.world.services.values() for ip in one.addresses}

    def _given_up(self) -> Iterable[IPAddress]:
        return (ip for ip in self._external_ips() if not self._plan.interfaces_of(ip))
