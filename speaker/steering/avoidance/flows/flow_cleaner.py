"""Deletes the conntrack entries of Pod redirects that have ended; stale_pod_flows.py chooses them.

Example: while node c was dead, an ingress controller's connections to the Pod 10.0.3.7 were redirected to another Pod. Such a
connection keeps its DNAT when the rule is gone, so after c's return it would still lead to the other Pod.
Deleting its conntrack entry makes the ingress controller connect again. That is urgent if a new Pod has got 10.0.3.7, because
the ingress controller would use the same connection for that Pod's requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Set as AbstractSet
from typing import Final

from config.model import IPAddress, NodeName
from speaker.decide.peer_table import PeerTable
from speaker.inputs.observe import Observer
from speaker.steering.avoidance.flows.stale_pod_flows import PodFlows, StalePodFlows
from speaker.steering.avoidance.kernel import AvoidanceKernel
from speaker.steering.avoidance.redirects import PodRedirects
from speaker.steering.rule_loading.environment import Environment
from speaker.steering.rule_loading.job import Job
from speaker.steering.rule_loading.pod_networks import NetworkSet

POLL_S: Final = 1.0
GRACE_S: Final = 2.0
"""The time for the last redirected requests to finish."""


class FlowCleaner:
    """Deletes the conntrack entries that remain after a Pod IP's redirect ends.

    Keep `job` running; it is idle while all nodes are healthy.
    """

    def __init__(self, observer: Observer, peers: PeerTable, kernel: AvoidanceKernel, environment: Environment) -> None:
        self.job = Job("delete the flows of redirects that have ended", self._clean, environment.changed)
        self._observer = observer
        self._peers = peers
        self._kernel = kernel
        self._conntrack = environment.host.conntrack
        self._checks = environment.checks
        self._flows = StalePodFlows(observer)
        self._has_inherited = False
        """Whether conntrack has been searched once for the redirected flows that a previous speaker has left."""
        self._now = asyncio.get_running_loop().time
        self._due_since: dict[PodFlows, float] = {}
        self._reused_ips: AbstractSet[IPAddress] = frozenset()

    def follow(self, redirects: PodRedirects, reused_ips: AbstractSet[IPAddress] = frozenset()) -> None:
        """Record the current redirects of Pod IPs, to delete their flows when they end.

        Call it at every step of the Avoider. The flows to `reused_ips`, which a new Pod may have, get no grace period.
        """
        self._flows.follow(redirects)
        self._reused_ips = reused_ips
        self.wake_if_needed()

    def wake_if_needed(self) -> None:
        """Look for flows to delete. Call it also when other redirects have been loaded."""
        if not self._has_inherited or not self._flows.is_empty:
            self.job.wake.set()

    async def _clean(self) -> float | None:
        knows_cluster = bool(self._observer.world.cluster.nodes)
        controls_rules = self._checks.done.is_set() and not self._kernel.problem
        if not knows_cluster or not controls_rules:
            return None
        if not self._has_inherited:
            translations = await self._conntrack.translations()
            with self._observer.failures.isolate("traffic steering", "looking for earlier redirects"):
                self._flows.inherit(translations, self._observer.world, self._pod_cidrs())
            self._has_inherited = True
        await self._delete_due()
        return None if self._flows.is_empty else self._now() + POLL_S

    def _pod_cidrs(self) -> dict[NodeName, NetworkSet]:
        nodes = self._observer.stores.nodes.snapshot().values()
        return {NodeName(node.metadata.name): NetworkSet(node.spec.pod_networks) for node in nodes}

    async def _delete_due(self) -> None:
        """Delete the flows whose rule is no longer loaded, if they have been due for the grace period or their IP is reused."""
        now = self._now()
        due = self._flows.due(self._observer.world, self._peers)
        self._due_since = {flows: self._due_since.get(flows, now) for flows in due}
        to_delete = {flows for flows, since in self._due_since.items() if now >= since + GRACE_S}
        if self._reused_ips:
            to_delete |= self._flows.ended(self._reused_ips)
        still_loaded = self._kernel.redirects_loaded.pods.backends
        unloaded = {(frontend, address) for frontend, address in to_delete if frontend not in still_loaded}
        if unloaded:
            await self._conntrack.delete_flows(unloaded)
            self._flows.forget(unloaded)
