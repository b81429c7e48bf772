"""Keeps the nftables table of endpoint avoidance up to date, and deletes the conntrack entries of avoided endpoints.

Example: node c has failed, and want() gets a redirect of 192.0.2.10:80 to the remaining Pods, and the flows to c's Pod.
run() loads the DNAT rule, and renews its lease twice a second. Only then does the job `deleting` remove those flows, so that
their clients reach another Pod when they reconnect. Some redirects apply only to this node's own Pods, and for those the job
`finding_pods` reads the Pods' networks from the routing table.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Any, Final

from config.networks import Network
from metallb_py.kernel.host import Conntrack, NftTable
from metallb_py.kernel.netfilter.flows import FlowGroup, Frontend
from metallb_py.kernel.netfilter.ruleset import Ruleset
from metallb_py.kernel.timer import wait_until
from speaker.steering.avoidance import avoid_rules
from speaker.steering.avoidance.redirects import Redirects
from speaker.steering.rule_loading.environment import Environment
from speaker.steering.rule_loading.job import LONGEST_RETRY_S, Job
from speaker.steering.rule_loading.kernel_support import SAMPLE_IP, close_table, find_obstacle

RENEW_S: Final = 0.5
"""How often the table's timeout is renewed. Without renewal, as after a crash of the speaker, the rules stop matching."""


def _rule_inputs(redirects: Redirects, pod_networks: tuple[Network, ...]) -> tuple[Any, ...]:
    """Return all that the table's rules depend on, as the arguments of avoid_rules.render()."""
    return redirects.all_backends, redirects.all_own_only, pod_networks, redirects.pods.pairs, redirects.all_precautionary


class AvoidanceKernel:
    """Owns the nftables table that redirects new connections, and does all slow work on it in background tasks.

    Call want() with each new set of redirects. Keep run() and the jobs `deleting` and `finding_pods` running.
    `on_loaded` is called after each update of `redirects_loaded`.
    """

    def __init__(self, environment: Environment, on_loaded: Callable[[], None]) -> None:
        self.problem = "it is starting"
        """Why this node cannot load redirects; empty if it can."""
        self.update_error = ""
        """Why the last update failed, while the rules from before stay in effect."""
        self.redirects_loaded = Redirects()
        self._on_loaded = on_loaded
        self.found_redirects = False
        """Whether redirects were removed whose content is unknown, as after a crash; until udp_cleaner.py resets it."""
        self.deleting = Job("delete the flows to avoided endpoints", self._delete_flows, environment.changed)
        self.finding_pods = Job("read the routes to this node's Pods", self._find_pods, environment.changed)
        self._changed = environment.changed
        self._check_done = environment.checks.register("endpoint avoidance")
        self._conntrack = environment.host.conntrack
        self._table = environment.host.open_table(avoid_rules.KIND)
        self._pod_routes = environment.pod_routes
        self._now = asyncio.get_running_loop().time
        self._wake = asyncio.Event()
        self._wanted = Redirects()
        self._to_delete: AbstractSet[FlowGroup] = frozenset()
        self._deleted: AbstractSet[FlowGroup] = frozenset()
        """Those of `_to_delete` that are done."""
        self._pod_networks: tuple[Network, ...] = ()
        """The networks of this node's Pods, as last read."""
        self._pod_networks_loaded: tuple[Network, ...] = ()

    def want(self, redirects: Redirects, to_delete: AbstractSet[FlowGroup]) -> None:
        """Request that the redirects be loaded, and then the flows in `to_delete` be deleted from conntrack.

        Each group of flows is deleted only once, for as long as it stays in `to_delete`.
        """
        if redirects is self._wanted and to_delete is self._to_delete:
            return
        self._wanted = redirects
        self._to_delete = to_delete
        self._deleted = self._deleted & to_delete
        self._wake.set()
        self.finding_pods.wake.set()

    async def stop(self) -> None:
        """Delete the table. Call it after the tasks have ended."""
        await close_table(self._table, remove=True)

    async def run(self) -> None:
        """Keep the nftables table that redirects connections away from failed nodes up to date, until cancelled."""
        while True:
            try:
                self.problem = await avoidance_obstacle(self._table, self._conntrack)
                if not self.problem:
                    await self._remove_old_redirects()
                    self._check_done()
                    self._changed()
                    await self._keep_updated()
            except OSError as error:
                self.problem = str(error)
            self._table.close()
            self._set_loaded(Redirects())
            self._check_done()
            self._changed()
            await asyncio.sleep(LONGEST_RETRY_S)

    async def _remove_old_redirects(self) -> None:
        """Remove the table of a speaker that was killed, or one that this speaker had to give up."""
        listing = await self._table.listing()
        await self._table.load(Ruleset())
        self.found_redirects |= bool(listing)
        self._set_loaded(Redirects())

    def _set_loaded(self, redirects: Redirects) -> None:
        self.redirects_loaded = redirects
        self._on_loaded()

    async def _update_redirects(self) -> None:
        """Renew the lease, and load the wanted redirects if their rules differ from the loaded ones."""
        wanted = self._wanted
        needs_pod_networks = bool(wanted.all_own_only)
        pod_networks = self._pod_networks if needs_pod_networks else ()
        inputs = _rule_inputs(wanted, pod_networks)
        loaded_inputs = _rule_inputs(self.redirects_loaded, self._pod_networks_loaded)
        table_exists = self._table.renew()
        if not table_exists or inputs != loaded_inputs:
            await self._table.load(avoid_rules.render(*inputs))
        self._set_loaded(wanted)
        self._pod_networks_loaded = pod_networks
        self.deleting.wake.set()

    async def _find_pods(self) -> float | None:
        """Refresh the local Pod networks if a redirect needs them, and return when to refresh them again.

        Redirects for outside clients do not wait for this, because a large routing table takes seconds to read.
        """
        if not self._wanted.all_own_only:
            return None
        networks = await self._pod_routes.networks()
        if networks != self._pod_networks:
            self._pod_networks = networks
            self._wake.set()
        return self._pod_routes.fresh_until

    async def _delete_flows(self) -> None:
        """Delete only flows whose redirect is loaded. Otherwise their next packet could go to the same endpoint."""
        redirected = set(self.redirects_loaded.all_flows)  # Comparing with its keys() would hash each IP again.
        avoided_by_rules = self._to_delete & redirected
        due = avoided_by_rules - self._deleted
        if due:
            await self._conntrack.delete_flows(due)
            self._deleted |= due & self._to_delete

    async def _keep_updated(self) -> None:
        """Keep the DNAT rules up to date, and renew the timeout after which they would stop matching.

        A failed update is tried again, and the old rules stay meanwhile. If they have become wrong, OSError is raised.
        """
        while True:
            self._wake.clear()
            before = self.redirects_loaded, self.update_error
            try:
                await self._update_redirects()
                self.update_error = ""
            except OSError as error:
                if not self.redirects_loaded.still_valid(self._wanted) or not self._table.renew():
                    raise
                self.update_error = str(error)
            if (self.redirects_loaded, self.update_error) != before:
                self._changed()
            del before  # It would keep the previous redirects in memory until the next failure of a node.
            if self.update_error:
                await asyncio.sleep(RENEW_S)
            renew_at = self._now() + RENEW_S if self._table.loaded else None
            await wait_until(self._wake, renew_at)


async def avoidance_obstacle(table: NftTable, conntrack: Conntrack) -> str:
    """Return why this node cannot load the DNAT rules that bypass failed endpoints, or an empty string."""
    rules = avoid_rules.render({Frontend(SAMPLE_IP, "tcp", 1): ((SAMPLE_IP, 1),)})
    return await find_obstacle(table, conntrack, rules, "the inet family, nft_ct, nft_masq, nft_nat and nft_numgen")
