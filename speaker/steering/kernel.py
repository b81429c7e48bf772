"""Does the slow work of traffic steering in tasks of its own: runs nft and conntrack, and renews the leases."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Collection, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from config.model import IPAddress
from speaker.health import proxy_client
from speaker.health.kube_proxy import DOWN_S, Result
from speaker.steering import avoid_rules, conntrack, forward_rules, support
from speaker.steering.census import CENSUS_S
from speaker.steering.endpoints import Detours, Frontend
from speaker.steering.flows import Flow
from speaker.steering.forwarder import Forwarder
from speaker.steering.routes import Device, Policy
from speaker.steering.ruleset import Ruleset
from speaker.steering.table import Table
from speaker.timer import wait_until

TICK_S: Final = 0.5
"""How often a lease is renewed, which also shows that the table is still there."""
PAUSE_FACTOR: Final = 20
"""Counting reads the whole conntrack table, and is followed by a pause this many times as long. So is a failure, in ticks."""
FLOWS_AT_ONCE: Final = 500


class Kernel:
    """Each `problem` is empty while that part works. `changed` is called after anything here has changed."""

    def __init__(self, forwarder: Forwarder, changed: Callable[[], None]) -> None:
        self.checked = asyncio.Event()
        self.forwarding_problem = self.avoidance_problem = "it is starting"
        self.proxy_problem = support.NO_KUBE_PROXY
        self.proxy_starting = True
        self.hears_clients: bool | None = None
        """Whether a packet for a watched IP has arrived since the watch began; None before the first look."""
        self.doomed_flows: set[tuple[Frontend, IPAddress]] = set()
        self.detours_loaded = Detours()
        self.avoidance_error = ""
        """Why the last update failed, while the rules from before stay in effect."""
        self._forwarder = forwarder
        self._changed = changed
        self._now = asyncio.get_running_loop().time
        self._forwarding, self._avoiding = Table(forward_rules.KIND), Table(avoid_rules.KIND)
        self._forward_wake, self._avoid_wake, self._count_wake = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._detours = Detours()
        self._watched: AbstractSet[tuple[Device, IPAddress]] = frozenset()
        self._proxy_seen_at = float("-inf")
        self._proxy_known = asyncio.Event()
        self._avoidance_checked = asyncio.Event()

    def want(self, detours: Detours, watched: AbstractSet[tuple[Device, IPAddress]]) -> None:
        """Bring the tables in line with the forwarder and these detours, and count the packets for the watched IPs."""
        self._detours, self._watched = detours, watched
        self.hears_clients = self.hears_clients if watched else None
        if self._forwarder.to_count():
            self._count_wake.set()
        self._forward_wake.set()
        self._avoid_wake.set()

    async def proxy_polled(self, result: Result, starting: bool) -> None:  # noqa: FBT001 - a callback
        """Take note of a health check of the Service proxy. kube-proxy's rules keep working while it restarts."""
        if result in {Result.SYNCED, Result.NOT_SYNCED, Result.STALE}:
            problem = await support.proxy_obstacle()
            if not problem:
                self._proxy_seen_at = self._now()
        elif result is Result.TIMEOUT and (self.proxy_starting or not self.proxy_problem):
            problem = ""  # It is only slow, as on a booting node. That node can win an IP, and must then pass its packets on.
        else:
            problem = support.NO_KUBE_PROXY
        self.proxy_problem = problem if self._now() - self._proxy_seen_at >= DOWN_S else ""
        self.proxy_starting = starting
        self._proxy_known.set()
        self._changed()

    async def poll_proxy(self) -> None:
        """Make those checks, for a speaker without node health."""
        while True:
            await self.proxy_polled(await proxy_client.get_healthz(), starting=False)
            await asyncio.sleep(CENSUS_S)

    async def stop(self, *, replaced: bool) -> None:
        """Remove the tables. If another speaker will take this one's place, packets are passed on until the lease ends."""
        for table in (self._avoiding,) if replaced else (self._avoiding, self._forwarding):
            with suppress(OSError):
                if table.loaded:
                    await table.load(Ruleset())
        self._avoiding.close()
        self._forwarding.close()

    # Passing packets on

    async def forward(self) -> None:
        """Keep the forwarding table up to date until cancelled."""
        while True:
            try:
                self.forwarding_problem = await support.forwarding_obstacle(self._forwarding)
                await self._inherit()
                await self._avoidance_checked.wait()
                await self._proxy_known.wait()
                self.checked.set()
                self._changed()
                if not self.forwarding_problem:
                    await self._keep_forwarding()
            except OSError as error:
                self.forwarding_problem = str(error)
                with suppress(OSError):
                    await self._forwarding.load(Ruleset())
                self._forwarding.close()
                self._forwarder.loaded = {}
                self.checked.set()
                self._changed()
            await asyncio.sleep(PAUSE_FACTOR * TICK_S)

    async def _inherit(self) -> None:
        """Leave a previous speaker's table in effect if its lease lasts, and tell the forwarder what it is about."""
        if self.checked.is_set() or self.forwarding_problem or not (listing := await self._forwarding.listing()):
            return
        if not await self._forwarding.elements("lease"):
            await self._forwarding.load(Ruleset())
            return
        found = set()
        for text in re.findall(r"[\da-f]*[.:][\da-f.:]+", re.sub(r"saddr (\{[^}]*\}|\S+) accept", "", listing)):
            with suppress(ValueError):
                found.add(ip_address(text))
        self._forwarder.inherited = found

    async def _keep_forwarding(self) -> None:
        forwarder, table = self._forwarder, self._forwarding
        watched: AbstractSet[tuple[Device, IPAddress]] = frozenset()
        renew_at = 0.0
        while True:
            self._forward_wake.clear()
            if self._now() >= renew_at:
                renew_at = self._now() + TICK_S
                if not table.renew():
                    forwarder.loaded, watched = {}, frozenset()
                elif watched and not self.hears_clients:
                    self.hears_clients = bool(re.search(r"counter packets [1-9]", await table.listing()))
                    self._changed()
            wanted = forwarder.policies
            if wanted is not None and (wanted != forwarder.loaded or watched != self._watched or forwarder.inherited):
                watched = self._watched
                await self._load(wanted, watched)
                renew_at = self._now() + TICK_S
            await wait_until(self._forward_wake, renew_at if table.loaded else None)

    async def _load(self, policies: Mapping[IPAddress, Policy], watched: Collection[tuple[Device, IPAddress]]) -> None:
        """A connection must be known before packets are passed on: first record new ones, then read the others from conntrack.

        An IP that is new to this node is announced sooner: its rules come first.
        """
        forwarder, table = self._forwarder, self._forwarding
        tracked = {ip: one for ip, one in policies.items() if one.tracks}
        new = {ip for ip in tracked if not (ip in forwarder.loaded and forwarder.loaded[ip].tracks)}
        if not (rules_first := new <= forwarder.fresh):
            await table.load(forward_rules.recording(tracked), partial=True)
        seeds = [] if rules_first else await _fingerprinted(await conntrack.flows_to(new))
        await table.load(forward_rules.render(policies, seeds, watched))
        forwarder.has_loaded(policies, self._now())
        self._changed()
        if rules_first and new and (seeds := await _fingerprinted(await conntrack.flows_to(new))):
            await table.load(forward_rules.recording(tracked, seeds), partial=True)

    async def count(self) -> None:
        """Count the connections that drain here, until cancelled: those that conntrack has and whose packets still pass."""
        while True:
            await self._count_wake.wait()
            began, addresses = self._now(), self._forwarder.to_count()
            if not addresses:
                self._count_wake.clear()
                continue
            with suppress(OSError):  # The node then drains until its time is up.
                in_use = await self._forwarding.elements("open") | await self._forwarding.elements("closing")
                flows = await _fingerprinted(await conntrack.flows_to(addresses)) if in_use else []
                self._forwarder.counted(addresses, (flow for flow, number in flows if number in in_use), began, self._now())
                self._changed()
            await asyncio.sleep(min(30 * CENSUS_S, max(CENSUS_S, PAUSE_FACTOR * (self._now() - began))))

    # Avoiding endpoints

    async def avoid(self) -> None:
        """Keep the table that avoids endpoints up to date until cancelled."""
        while True:
            try:
                self.avoidance_problem = await support.avoidance_obstacle(self._avoiding)
                if not self.avoidance_problem:
                    await self._avoiding.load(Ruleset())  # That of a speaker that was killed.
                    self._avoidance_checked.set()
                    self._changed()
                    await self._keep_avoiding()
            except OSError as error:
                self.avoidance_problem = str(error)
            self._avoiding.close()
            self.detours_loaded = Detours()
            self._avoidance_checked.set()
            self._changed()
            await asyncio.sleep(PAUSE_FACTOR * TICK_S)

    async def _update_detours(self) -> None:
        wanted, loaded = self._detours, self.detours_loaded
        rules = wanted.backends, wanted.own_only, wanted.pod_networks
        if not self._avoiding.renew() or rules != (loaded.backends, loaded.own_only, loaded.pod_networks):
            await self._avoiding.load(avoid_rules.render(*rules))
        self.detours_loaded = wanted
        if doomed := self.doomed_flows:
            self.doomed_flows = set()
            await conntrack.delete_flows(doomed)

    async def _keep_avoiding(self) -> None:
        """A failed update is tried again. The rules stay meanwhile, unless they have become wrong."""
        table = self._avoiding
        while True:
            self._avoid_wake.clear()
            before = self.detours_loaded, self.avoidance_error
            try:
                await self._update_detours()
                self.avoidance_error = ""
            except OSError as error:
                if not self.detours_loaded.still_valid(self._detours) or not table.renew():
                    raise
                self.avoidance_error = str(error)
            if (self.detours_loaded, self.avoidance_error) != before:
                self._changed()
            if self.avoidance_error:
                await asyncio.sleep(TICK_S)
            await wait_until(self._avoid_wake, self._now() + TICK_S if table.loaded else None)


async def _fingerprinted(flows: list[Flow]) -> list[tuple[Flow, int]]:
    """Return each flow with its fingerprint, without blocking the event loop."""
    found: list[tuple[Flow, int]] = []
    for start in range(0, len(flows), FLOWS_AT_ONCE):
        found += ((one, one.fingerprint) for one in flows[start : start + FLOWS_AT_ONCE])
        await asyncio.sleep(0)
    return found
