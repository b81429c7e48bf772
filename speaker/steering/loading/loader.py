"""Keeps the forwarding table in line with the forwarder. Whatever reads conntrack has a task of its own, and delays no rules."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Collection, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from config.model import IPAddress
from config.networks import Network
from metallb_kernel.host import Conntrack, NftTable
from metallb_kernel.netfilter.ruleset import Ruleset
from speaker.steering.forwarding import forward_rules
from speaker.steering.forwarding.census import CENSUS_S
from speaker.steering.forwarding.forwarder import Forwarder
from speaker.steering.forwarding.routes import Device, Hop, Policy
from speaker.steering.forwarding.tracking import Tracking
from speaker.steering.loading import connections
from speaker.steering.loading.job import Job

TICK_S: Final = 0.5
"""How often a lease is renewed, which also shows that the table is still there."""
PAUSE_FACTOR: Final = 20
"""Counting reads the whole conntrack table, and is followed by a pause this many times as long."""
LONGEST_PAUSE_S: Final = 30 * CENSUS_S


class Loader:
    """`changed` is called after anything here has changed. `own_clients` returns the addresses of this node and its Pods."""

    def __init__(
        self,
        forwarder: Forwarder,
        table: NftTable,
        conntrack: Conntrack,
        changed: Callable[[], None],
        own_clients: Callable[[], Collection[Network]],
    ) -> None:
        self.hears_clients: bool | None = None
        """Whether a packet for a watched IP has arrived since the watch began; None before the first look."""
        self._forwarder = forwarder
        self._table = table
        self._conntrack = conntrack
        self._changed = changed
        self._own_clients = own_clients
        self._now = asyncio.get_running_loop().time
        self._tracking = Tracking()
        self._watched: AbstractSet[tuple[Device, IPAddress]] = frozenset()
        self._watching: AbstractSet[tuple[Device, IPAddress]] = frozenset()
        self._renew_at = 0.0
        self._unpurged: set[IPAddress] = set()
        self._loading = Job("update the rules", self._update, changed)
        self._seeding = Job("read the open connections", self._seed, changed)
        self._looking_up = Job("read the connections from before the start", self._look_up, changed)
        self._counting = Job("count the connections that drain", self._count, changed)
        self._purging = Job("delete closed connections", self._purge, changed)

    @property
    def problem(self) -> str:
        """Why the rules are out of date; empty while updates work."""
        return self._loading.problem or self._seeding.problem

    def want(self, watched: AbstractSet[tuple[Device, IPAddress]]) -> None:
        """Follow the forwarder, and count the packets for the watched IPs."""
        self._watched = watched
        if not watched:
            self.hears_clients = None
        if self.problem:  # Waiting for rules would only prolong an outage.
            self._forwarder.holds.release()
        for job in (self._loading, self._looking_up, self._counting, self._purging):
            job.wake.set()

    async def inherit(self) -> None:
        """Leave a previous speaker's table in effect if its lease lasts, and tell the forwarder what it is about."""
        if self._table.contains("lease", [0]):
            listing = await self._table.listing()
            self._forwarder.inherited.rules = forward_rules.addresses_in(listing)
        else:
            await self._table.load(Ruleset())

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for job in (self._loading, self._seeding, self._looking_up, self._counting, self._purging):
                tasks.create_task(job.run())

    async def _update(self) -> float | None:
        """A rejected transaction changes nothing, so the previous rules stay in effect until an attempt succeeds."""
        if self._now() >= self._renew_at:
            self._renew_at = self._now() + TICK_S
            await self._renew()
        if self._forwarder.policies is not None:
            await self._load(self._forwarder.policies)
        return self._renew_at if self._table.loaded else None

    async def _renew(self) -> None:
        """Rules that cannot be replaced are left to expire if they send new connections to a node that should get none."""
        if self.problem and self._has_outdated_holders():
            self._tracking = Tracking()
        elif not self._table.renew():
            self._forwarder.rules_lost()
            self._tracking = Tracking()
            self._watching = frozenset()
        elif self._watching and not self.hears_clients:
            listing = await self._table.listing()
            self.hears_clients = bool(re.search(r"counter packets [1-9]", listing))
            self._changed()

    def _has_outdated_holders(self) -> bool:
        wanted = self._forwarder.policies
        loaded_holders = _holders(self._forwarder.loaded)
        return wanted is not None and not loaded_holders <= _holders(wanted)

    async def _load(self, wanted: Mapping[IPAddress, Policy]) -> None:
        forwarder = self._forwarder
        tracking = self._tracking
        watched = self._watched
        is_up_to_date = wanted == tracking.wanted == forwarder.loaded and watched == self._watching
        if is_up_to_date and not forwarder.inherited.rules:
            return
        recorded = tracking.to_record(wanted)
        policies = tracking.loadable(wanted, forwarder.loaded, forwarder.placement.fresh)
        rules_differ = policies != forwarder.loaded or recorded != tracking.recorded or watched != self._watching
        if forwarder.inherited.rules and policies != wanted:  # The previous speaker's routes are unknown, so all of them stay.
            if recorded != tracking.recorded:
                await self._table.load(forward_rules.render_beside_inherited(recorded), partial=True)
        elif forwarder.inherited.rules or rules_differ:
            await self._table.load(forward_rules.render(policies, recorded, watched))
            self._watching = watched
            forwarder.has_loaded(policies, self._now(), planned=wanted)
            self._changed()
        tracking.has_loaded(wanted)
        self._seeding.wake.set()

    async def _seed(self) -> None:
        """Tell the rules about the connections that are older than they are."""
        tracking = self._tracking
        if unread := tracking.begin_reading():
            await connections.seed(self._table, self._conntrack, unread, tracking.recorded)
            tracking.end_reading()
            self._loading.wake.set()

    async def _look_up(self) -> None:
        """Find out, once, to which IPs this node had connections before this speaker started."""
        addresses = self._forwarder.to_look_up()
        if addresses is not None:
            in_use = await connections.addresses_in_use(self._conntrack, addresses, self._own_clients())
            self._forwarder.inherited.connections = in_use
            self._changed()

    async def _count(self) -> None:
        """Count the connections that drain here. While that fails, the node drains until its time is up."""
        forwarder = self._forwarder
        began = self._now()
        if draining := forwarder.to_count():
            policies = {ip: forwarder.loaded.get(ip, Policy(())) for ip in draining}
            counts = await connections.count(self._table, self._conntrack, draining, policies)
            forwarder.census.counted(counts, began, self._now())
            self._changed()
            took_s = self._now() - began
            pause_s = max(CENSUS_S, PAUSE_FACTOR * took_s)
            await asyncio.sleep(min(pause_s, LONGEST_PAUSE_S))
            self._counting.wake.set()

    async def _purge(self) -> None:
        """Make sure that the clients of a lost node get a reset from this one."""
        self._unpurged |= self._forwarder.take_orphaned()
        if self._unpurged:
            await self._conntrack.delete_closed(self._unpurged)
            self._unpurged = set()


def _holders(policies: Mapping[IPAddress, Policy]) -> set[Hop]:
    shared = [policy for policy in policies.values() if policy.shared]
    holders: set[Hop] = set()
    for policy in shared:
        for _, routes in policy.routes:
            holders.update(route.holder for route in routes if route.holder is not None)
    return holders
