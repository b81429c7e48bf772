"""Does the nftables and conntrack work that connection forwarding requests, and reports the results (../model/).

A request has a *policy* for each IP: the next hops of its packets. Rules that forward must recognise this node's own
connections, which they look up in nftables sets. So when an IP with open connections moves away, loading takes three steps:

1. The update job loads rules that *record* each new connection in the sets, and forward nothing new yet.
2. The seed job copies the older connections from conntrack into the sets (seeding.py).
3. The update job loads the requested next hops.

The update job also renews the table's *lease*, without which the rules stop matching, as after a crash of the speaker.
Each reader of conntrack is a job of its own, so that a large conntrack table delays no rules.

While this node hears no other node, the rules also count the packets for some *watched* IPs. If none arrive either,
the fault is on this node: it is cut off.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Collection
from collections.abc import Set as AbstractSet
from ipaddress import ip_network
from typing import Final, NamedTuple

from msgspec.structs import replace

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.host import Conntrack, NftTable
from metallb_py.kernel.netfilter.ruleset import Ruleset
from speaker.decide.buckets import BucketSet
from speaker.steering.forwarding.loading.connections import Connections, Seeded
from speaker.steering.forwarding.loading.seeding import Seeding
from speaker.steering.forwarding.model import loader_requests
from speaker.steering.forwarding.model.draining import POLL_INTERVAL_S
from speaker.steering.forwarding.model.next_hops import Device, Hop, NextHops, Policies, Policy, RingHop
from speaker.steering.forwarding.model.tunnel import TunnelEnd
from speaker.steering.forwarding.rules import forward_rules
from speaker.steering.rule_loading.environment import Environment
from speaker.steering.rule_loading.job import LONGEST_RETRY_S, Job
from speaker.steering.rule_loading.kernel_support import SAMPLE_IP, close_table, find_obstacle

TICK_S: Final = 0.5
"""How often a lease is renewed, which also shows that the table is still there."""
PAUSE_FACTOR: Final = 20
"""Counting reads the whole conntrack table, and is followed by a pause this many times as long."""
LONGEST_PAUSE_S: Final = 30 * POLL_INTERVAL_S

type Watched = AbstractSet[tuple[Device, IPAddress]]  # The IPs whose packets are counted, each on an interface.


class _Content(NamedTuple):
    """The inputs from which the forwarding table was rendered, kept to skip identical updates."""

    policies: Policies
    """The IPs whose packets are forwarded."""
    recorded: Policies
    """The IPs whose connections are recorded in the sets."""
    watched: Watched
    """The IPs whose packets are counted."""


_EMPTY: Final = _Content({}, {}, frozenset())


class Loader:
    """Owns the nftables table that passes packets to other nodes, and runs the conntrack jobs that its rules need.

    Keep run() running. `report` gets each result. The environment's changed() is called when `obstacle`, `problem` or
    `hears_clients` may have changed.
    """

    def __init__(self, environment: Environment, report: Callable[[loader_requests.LoaderResult], None]) -> None:
        self.obstacle = "it is starting"
        """Why this node cannot load forwarding rules at all; empty if it can."""
        self.hears_clients: bool | None = None
        """Whether a packet for a watched IP has arrived since the watch began; None before the first look."""
        self._environment = environment
        self._check_done = environment.checks.register("connection forwarding")
        self._table = environment.host.open_table(forward_rules.KIND)
        self._conntrack = environment.host.conntrack
        self._report = report
        self._now = asyncio.get_running_loop().time

        self._request = loader_requests.LoaderRequest()
        self._watched: Watched = frozenset()
        self._to_recheck: list[Seeded] = []
        self._to_purge: set[IPAddress] = set()
        self._own_addresses: Collection[IPAddress] = ()

        self._is_inherited = False
        """Whether the loaded table is still a previous speaker's, whose content is unknown."""
        self._in_effect = _EMPTY
        """The content of the table that this speaker has loaded."""
        self._fully_loaded: Policies | None = None
        """The last requested policies, once step 3 is done. It only saves work when the same request comes again."""
        self._seeding = Seeding()
        self._renew_at = 0.0

        changed = environment.changed
        self._update_job = Job("update the rules", self._update, changed)
        self._seed_job = Job("read the open connections", self._seed, changed)
        self._recheck_job = Job("forget the connections that ended while they were read", self._recheck, changed)
        self._look_up_job = Job("read the connections from before the start", self._look_up, changed)
        self._count_job = Job("count the connections that drain", self._count, changed)
        self._purge_job = Job("delete closed connections", self._purge, changed)

    @property
    def problem(self) -> str:
        """Why the rules are out of date; empty while updates work."""
        return self._update_job.problem or self._seed_job.problem or self._look_up_job.problem

    def carry_out(self, request: loader_requests.LoaderRequest, watched: Watched, own_addresses: Collection[IPAddress]) -> None:
        """Store the requested rules and conntrack work, and this node's addresses, and wake the jobs that must act on them."""
        self._request = request
        self._watched = watched
        self._to_purge.update(request.to_purge)
        self._own_addresses = own_addresses
        if not watched:
            self.hears_clients = None
        self._update_job.wake.set()
        if request.to_look_up is not None:
            self._look_up_job.wake.set()
        if request.to_count:
            self._count_job.wake.set()
        if request.to_purge:
            self._purge_job.wake.set()

    async def run(self) -> None:
        """Wait until this node can forward, and then run the jobs that load the rules and read conntrack, until cancelled."""
        await self._try_to_start()
        while self.obstacle:
            await asyncio.sleep(LONGEST_RETRY_S)
            await self._try_to_start()
        async with asyncio.TaskGroup() as tasks:
            jobs = (self._update_job, self._seed_job, self._recheck_job, self._look_up_job, self._count_job, self._purge_job)
            for job in jobs:
                tasks.create_task(job.run())

    async def stop(self, *, replaced: bool) -> None:
        """Delete the table, unless this speaker is being `replaced`."""
        await close_table(self._table, remove=not replaced)

    # The start

    async def _try_to_start(self) -> None:
        obstacle = await forwarding_obstacle(self._table, self._conntrack)
        if not obstacle:
            try:
                await self._inherit()
            except OSError as error:
                obstacle = str(error)
        self.obstacle = obstacle
        # Endpoint avoidance checks the kernel too. Publish both results together, so that the start is reported once.
        self._check_done()
        await self._environment.checks.done.wait()
        self._environment.changed()

    async def _inherit(self) -> None:
        """Leave a previous speaker's nftables table in effect if it has not expired, and otherwise remove it."""
        if not self._table.contains("lease", [0]):  # The lease is this set's only element, until it times out.
            await self._table.load(Ruleset())
            return
        listing = await self._table.listing()
        self._is_inherited = True
        self._in_effect = _EMPTY
        self._report(loader_requests.RulesFound(forward_rules.addresses_in(listing)))

    # The rules

    async def _update(self) -> float | None:
        """Renew the table's expiry timeout, load the requested rules, and return the time of the next renewal.

        A rejected transaction changes nothing, so the previous rules stay in effect until an attempt succeeds.
        """
        if self._now() >= self._renew_at:
            self._renew_at = self._now() + TICK_S
            await self._renew()
        if self._request.policies is not None:
            await self._load(self._request.policies)
        return self._renew_at if self._table.loaded else None

    async def _renew(self) -> None:
        """Renew the lease, notice if the table is gone, and read the counters of the watched IPs."""
        if self.problem and self._leads_to_former_server():
            # Updates fail, and the loaded rules send new connections to a node that may no longer serve.
            # So skip the renewal, which lets those rules expire. They then record nothing either, so the sets go stale.
            self._forget_sets()
            return
        table_exists = self._table.renew()
        if not table_exists:
            self._forget_sets()
            # The `fresh` buckets had no connections that the sets lacked. With the sets gone, they need seeding too.
            self._request = replace(self._request, fresh={})
            self._is_inherited = False
            self._in_effect = _EMPTY
            self._report(loader_requests.RulesLost())
        elif self._in_effect.watched and not self.hears_clients:
            listing = await self._table.listing()
            self.hears_clients = bool(re.search(r"counter packets [1-9]", listing))
            self._environment.changed()

    def _forget_sets(self) -> None:
        """Assume that the sets lack this node's connections, so that the next load begins at step 1."""
        self._seeding = Seeding()
        self._fully_loaded = None

    def _leads_to_former_server(self) -> bool:
        """Return whether the loaded rules send new connections to a node that has lost its share of direct server return."""
        if self._request.policies is None:
            return False
        return bool(_share_servers(self._in_effect.policies) - _share_servers(self._request.policies))

    async def _load(self, requested: Policies) -> None:
        """Load as much of the requested policies as is safe. This is step 1, and runs again as step 3 after the seeding."""
        if requested == self._fully_loaded and self._watched == self._in_effect.watched:
            return
        to_record = self._seeding.to_record(requested)
        # A bucket whose connections are not in the sets yet keeps its previous next hops.
        safe_policies = self._seeding.loadable(requested, self._in_effect.policies, self._request.fresh)
        is_complete = safe_policies == requested
        content = _Content(safe_policies, to_record, self._watched)

        if not self._is_inherited:
            if content != self._in_effect:
                await self._replace_table(content, requested)
        elif is_complete:
            await self._replace_table(content, requested)
        else:
            await self._record_beside_inherited_rules(to_record)

        self._fully_loaded = requested if is_complete else None
        self._seeding.now_recording(requested)
        self._seed_job.wake.set()

    async def _replace_table(self, content: _Content, requested: Policies) -> None:
        await self._table.load(forward_rules.render(*content))
        self._is_inherited = False
        self._in_effect = content
        self._report(loader_requests.RulesLoaded(requested, content.policies))

    async def _record_beside_inherited_rules(self, to_record: Policies) -> None:
        """Do step 1 in a previous speaker's table. Its next hops are unknown, so all its rules stay until step 3."""
        if to_record != self._seeding.recorded:
            await self._table.load(forward_rules.render_beside_inherited(to_record), partial=True)

    # Conntrack

    async def _connections(self) -> Connections:
        pod_networks = await self._environment.pod_routes.networks()
        own_clients = [*map(ip_network, self._own_addresses), *pod_networks]
        return Connections(self._table, self._conntrack, own_clients)

    async def _seed(self) -> None:
        """Copy the connections that predate the rules from conntrack into the nftables sets."""
        seeding = self._seeding  # If the table is lost meanwhile, this reading must not count for the next one.
        if unseeded := seeding.begin_reading():
            recorded = seeding.recorded
            fresh = self._request.fresh
            connections = await self._connections()
            self._to_recheck.append(await connections.seed(unseeded, recorded, fresh))
            seeding.end_reading()
            self._update_job.wake.set()
            self._recheck_job.wake.set()

    async def _recheck(self) -> None:
        """Remove the connections that have ended during their seeding. Neither rules nor the next seeding wait for this."""
        while self._to_recheck:
            connections = await self._connections()
            await connections.forget_ended(self._to_recheck.pop(0))

    async def _look_up(self) -> None:
        """Find out to which IPs this node has connections from before it began to forward."""
        addresses = self._request.to_look_up
        if addresses is None:
            return
        connections = await self._connections()
        in_use = await connections.addresses_in_use(addresses)
        self._request = replace(self._request, to_look_up=None)
        self._report(loader_requests.ConnectionsFound(in_use))

    async def _count(self) -> None:
        """Count, in conntrack, the old connections that this node still serves after their traffic moved to another node.

        Draining ends when none is left or, if counting keeps failing, after a timeout.
        """
        draining = self._request.to_count
        if not draining:
            return
        began = self._now()
        policies = {ip: self._in_effect.policies.get(ip, Policy(())) for ip in draining}
        connections = await self._connections()
        counts = await connections.count(draining, policies)
        self._report(loader_requests.ConnectionsCounted(counts, began))
        took_s = self._now() - began
        pause_s = max(POLL_INTERVAL_S, PAUSE_FACTOR * took_s)
        await asyncio.sleep(min(pause_s, LONGEST_PAUSE_S))
        self._count_job.wake.set()

    async def _purge(self) -> None:
        """Delete the closed conntrack entries of the IPs to purge, so that a failed node's clients get a reset.

        With a closed entry for their ports, their packets would be dropped.
        """
        if due := set(self._to_purge):
            await self._conntrack.delete_closed(due)
            self._to_purge -= due


async def forwarding_obstacle(table: NftTable, conntrack: Conntrack) -> str:
    """Return why packets cannot be passed to other nodes, or an empty string."""
    # A sample that uses every kernel module that the rules need.
    loopback = Device(InterfaceName("lo"), bytes(6), ((1, InterfaceName("lo")),), tunnel=TunnelEnd(1, name=InterfaceName("lo")))
    hops = (NextHops(BucketSet(1), bytes(6), RingHop(bytes(6), 3, bytes(6))),)
    policy = Policy(((loopback, hops),), has_shares=True, udp=True, nodes=frozenset({SAMPLE_IP}))
    rules = forward_rules.render({SAMPLE_IP: policy})
    return await find_obstacle(table, conntrack, rules, "the netdev family, nft_fwd_netdev and nft_hash")


def _share_servers(policies: Policies) -> set[Hop]:
    """Return the neighbors to which these policies send new connections, for direct server return."""
    servers: set[Hop] = set()
    for policy in set(policies.values()):
        if policy.has_shares:
            servers.update(next_hops.server for next_hops in policy.all_next_hops if next_hops.server is not None)
    return servers
