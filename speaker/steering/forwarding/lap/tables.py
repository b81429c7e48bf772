"""Keeps the lap's nftables tables, one for each IP version, in the kernel."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.host import NftTable
from metallb_py.kernel.netfilter.program import ProgramError
from metallb_py.kernel.netfilter.ruleset import Kind, Ruleset
from speaker.steering.forwarding.lap import rules
from speaker.steering.forwarding.lap.nodes import Order
from speaker.steering.forwarding.lap.rules import ONLY_ANSWERS, Lap
from speaker.steering.forwarding.tunnel.layout import Layout
from speaker.steering.rule_loading.environment import Environment
from speaker.steering.rule_loading.job import Job
from speaker.steering.rule_loading.kernel_support import close_table

RENEW_S: Final = 0.5
"""How often the leases are renewed, which also shows whether a firewall has flushed the tables."""
ALONE_RENEW_S: Final = 3.0
"""The same on the only node of a cluster."""
PAUSE_FACTOR: Final = 10
"""A change that no packet waits for is loaded at most every RENEW_S, and with a pause this many times as long as a load."""
MODULES: Final = "nft_ct, nft_hash, nft_limit, and nft_dup_ipv4 and nft_dup_ipv6 or else nft_compat and xt_TEE"
_RINGS: Final = Kind("netdev", port=0, lease_s=0, hook="")
"""The forwarding table of 0.15.0. After an upgrade, it would pass the lap's packets round its rings."""


class LapTables:
    """The tunnel calls connect(), and the speaker want(). Keep `job` running.

    Until the first want(), a previous speaker's tables stay in effect. `on_lost` is called when a table has vanished.
    """

    def __init__(self, environment: Environment, on_lost: Callable[[], None]) -> None:
        self.loaded: Lap | None = None
        """What the kernel has of the wanted rules."""
        self.is_inherited = False
        """Whether a previous speaker's rules are in effect."""
        self.hears_clients: bool | None = None
        """Whether a client's packet has arrived since the rules began to listen; None before the first look."""
        self.job = Job("update the rules", self._update, environment.changed)
        self._environment = environment
        self._on_lost = on_lost
        self._now = asyncio.get_running_loop().time
        self._tables: dict[int, NftTable] = {}
        self._has_dup: dict[int, bool] = {}
        self._wiring: tuple[Layout, int] | None = None
        """The tunnel's layout, and its device's index, which nft writes into the rules."""
        self._wanted: Lap | None = None
        self._is_urgent = False
        self._in_effect: dict[int, object] = {}
        """The inputs of each table. One that is missing has yet to be loaded in full."""
        self._loading = asyncio.Lock()
        self._renew_at = 0.0
        self._may_load_at = 0.0

    async def connect(self, layout: Layout, index: int) -> None:
        """Make the rules fit the tunnel, so that they answer its tests. Raise OSError with a message for the user."""
        async with self._loading:
            if self._wiring is None:
                await self._environment.host.open_table(_RINGS).load(Ruleset())
            self._wiring = (layout, index)
            self._renew_at = 0.0
            try:
                for version in self._tables.keys() - layout.versions:
                    await close_table(self._tables.pop(version), remove=True)
                    self._in_effect.pop(version, None)
                for version in sorted(layout.versions - self._tables.keys()):
                    await self._open(layout, version)
                await self._load()
            except (ProgramError, FileNotFoundError) as error:
                raise OSError(f"cannot load the forwarding rules: {error}; they need the kernel modules {MODULES}") from error
        self.job.wake.set()

    async def _open(self, layout: Layout, version: int) -> None:
        table = self._environment.host.open_table(rules.KINDS[version])
        sample = Lap(order=Order(tcp=tuple(layout.macs)))
        with ExitStack() as on_error:
            on_error.callback(table.close)
            try:
                await table.check(rules.render(sample, layout, version))
                self._has_dup[version] = True
            except ProgramError:
                await table.check(rules.render(sample, layout, version, has_dup=False))
                self._has_dup[version] = False
            on_error.pop_all()
        self._tables[version] = table
        self.is_inherited |= self._wanted is None and table.contains("lease", 0)

    def want(self, lap: Lap, *, is_urgent: bool) -> None:
        """Have these rules loaded."""
        if not lap.listens:
            self.hears_clients = None
        if lap != self._wanted or (is_urgent and lap != self.loaded):
            self._wanted = lap
            self._is_urgent |= is_urgent
            self.job.wake.set()

    def unsettle(self, addresses: Iterable[IPAddress]) -> None:
        """Have the new UDP flows to these IPs make the lap for a while, from this moment on."""
        with suppress(OSError):  # The renewal of the lease reports a firewall that drops such datagrams.
            for address in addresses:
                if address.version in self._tables:
                    self._tables[address.version].send(address.packed)

    async def _update(self) -> float | None:
        if self._now() >= self._renew_at:
            has_peers = self._wiring is not None and self._wiring[0].peers
            self._renew()
            self._renew_at = self._now() + (RENEW_S if has_peers else ALONE_RENEW_S)
        if self._is_urgent or self._now() >= self._may_load_at:
            async with self._loading:
                await self._load()
        return self._renew_at

    def _renew(self) -> None:
        """Renew the leases, unless updates fail: outdated rules should expire. Look whether clients are heard."""
        is_outdated = self.job.problem and self.loaded is not self._wanted
        for version, table in () if is_outdated else self._tables.items():
            if not table.renew() and self._in_effect.pop(version, None):
                self.loaded = None
                self._is_urgent = True
                self._on_lost()
        if self.loaded is not None and self.loaded.listens and not self.hears_clients:
            self.hears_clients = any(table.contains("clients", 0) for table in self._tables.values())
            self._environment.changed()

    async def _load(self) -> None:
        lap = self._wanted
        if self._wiring is None or (lap is None and self.is_inherited):
            return
        began_at = self._now()
        was_urgent = self._is_urgent
        self._is_urgent = False
        layout, _ = self._wiring
        is_complete = False
        try:
            for version, table in self._tables.items():
                inputs = (lap, self._wiring)
                if self._in_effect.get(version) != inputs:
                    await table.load(rules.render(lap or ONLY_ANSWERS, layout, version, has_dup=self._has_dup[version]))
                    if lap is not None and (self.loaded in (None, ONLY_ANSWERS) or version not in self._in_effect):
                        self.unsettle(ip for ip in lap.ips if ip.version == version)  # Nothing is known of the moves before.
                    self._in_effect[version] = inputs
                    self._may_load_at = self._now() + max(RENEW_S, PAUSE_FACTOR * (self._now() - began_at))
            is_complete = True
        finally:
            self._is_urgent |= was_urgent and not is_complete
        if lap is not self.loaded:
            self.loaded = lap
            self.is_inherited = False
            self._environment.changed()

    async def close(self, *, remove: bool) -> None:
        """Stop renewing the leases, and perhaps delete the tables."""
        for table in self._tables.values():
            await close_table(table, remove=remove)
