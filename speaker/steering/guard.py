"""Keeps the nftables table of guard_rules.py loaded, and tells the other speakers, which may then send test packets here."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from config.model import IPAddress
from metallb_py.kernel.host import HostKernel
from metallb_py.kernel.netfilter.program import ProgramError
from metallb_py.kernel.netfilter.ruleset import Ruleset
from metallb_py.kernel.netlink.vxlan import arrival_mac
from speaker.decide.health import NO_GUARD, guard_id
from speaker.decide.world import World
from speaker.health import local
from speaker.inputs.observe import Observer
from speaker.layer2.host.links import LinkWatch
from speaker.steering import guard_rules
from speaker.steering.rule_loading.job import Job
from speaker.steering.rule_loading.kernel_support import close_table

RENEW_S: Final = 2.0
"""How soon the table is back after a firewall has flushed the ruleset."""
BATCH_S: Final = 0.5
"""The pause after a change of the sets. Each commit makes kube-proxy's listing of its own rules start over."""


class Guard:
    """Owns the guard's table. Keep `job` running, and wake it after each snapshot.

    `publish` gets the guard_id() of the loaded rules, or NO_GUARD.
    """

    def __init__(self, observer: Observer, links: LinkWatch, host: HostKernel, publish: Callable[[int], None]) -> None:
        self.job = Job("load the guard's nftables table", self._update, lambda: None)
        self._observer = observer
        self._links = links
        self._table = host.open_table(guard_rules.KIND)
        self._publish = publish
        self._inputs: tuple[object, ...] = ()
        self._rules: Ruleset | None = None
        """The loaded rules, without the sets' elements, which are the keys of `_ips`; None if the table must be reloaded."""
        self._ips: Mapping[IPAddress, object] = {}
        self._can_refuse = True

    async def _update(self) -> float | None:
        world = self._observer.world
        if not world.cluster.nodes:  # Until the first snapshot, keep the previous speaker's rules.
            return None
        try:
            if not self._table.renew():
                self._rules = None
            await self._update_rules(world)
            await self._update_ips(world.sharers)  # Its keys are the external IPs of all Services.
        except OSError:
            self._rules = None
            self._publish(NO_GUARD)
            raise
        return asyncio.get_running_loop().time() + RENEW_S

    async def _update_rules(self, world: World) -> None:
        inputs = (world.cluster.config, world.links, self._links.generation)
        if self._rules is not None and inputs == self._inputs:
            return
        own = local.own_addresses(world, self._links.addresses)
        macs = [link.mac for link in world.links if link.mac]
        macs += [arrival_mac(link.index) for link in world.links]  # For what comes out of the tunnel.
        rules = guard_rules.render(world.cluster.config, world.links, own, macs)
        if self._rules is None:
            self._can_refuse = await self._accepts(rules)
        if not self._can_refuse:
            rules = guard_rules.without_refusals(rules)
        if self._rules is None:
            await self._table.load(replace(rules, elements=guard_rules.elements(world.sharers), refilled=rules.sets))
            self._ips = world.sharers
        elif rules != self._rules:
            await self._table.load(rules)
        self._rules = rules
        self._inputs = inputs
        self._publish(guard_id(world.cluster.config))

    async def _accepts(self, rules: Ruleset) -> bool:
        """Return whether the kernel accepts all the rules. Raise OSError if it does not even without the refusals."""
        try:
            await self._table.check(rules)
        except ProgramError:
            await self._table.check(guard_rules.without_refusals(rules))
            return False
        return True

    async def _update_ips(self, ips: Mapping[IPAddress, object]) -> None:
        if ips is self._ips:
            return
        wanted = frozenset(ips)
        loaded = frozenset(self._ips)
        for name, gone in guard_rules.elements(loaded - wanted).items():
            await self._table.discard(name, gone)
        for name, new in guard_rules.elements(wanted - loaded).items():
            await self._table.add(name, new)
        self._ips = ips
        await asyncio.sleep(BATCH_S)

    async def stop(self, *, replaced: bool) -> None:
        """Delete the table, unless this speaker is being `replaced`. Call it after the job has ended."""
        await close_table(self._table, remove=not replaced)
