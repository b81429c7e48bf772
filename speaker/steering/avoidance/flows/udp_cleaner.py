"""Deletes the UDP flows that a late redirect has pinned to a Pod that has gone; stale_udp_flows.py chooses them.

Example: a Pod is deleted, and kube-proxy deletes its UDP flows. If this speaker's redirect still lists the Pod for another
second, the next datagram creates a new conntrack entry to it, which a steady sender keeps alive for ever. So the speaker
deletes those flows once more, after its own rules have dropped the Pod.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from config.model import ServiceKey
from speaker.inputs.observe import Observer
from speaker.steering.avoidance.flows.inherited_udp_flows import translated_flows, udp_ports
from speaker.steering.avoidance.flows.stale_udp_flows import StaleUdpFlows
from speaker.steering.avoidance.kernel import AvoidanceKernel
from speaker.steering.rule_loading.environment import Environment
from speaker.steering.rule_loading.job import Job


class UdpCleaner:
    """Deletes the UDP flows to each backend that has left the loaded redirects and no longer serves.

    Keep `job` running; it is idle while all nodes are healthy.
    """

    def __init__(self, observer: Observer, kernel: AvoidanceKernel, environment: Environment) -> None:
        self.job = Job("delete the UDP flows to endpoints that have gone", self._clean, environment.changed)
        self._observer = observer
        self._kernel = kernel
        self._conntrack = environment.host.conntrack
        self._now = asyncio.get_running_loop().time
        self._flows = StaleUdpFlows(observer)

    def services_changed(self, services: Collection[ServiceKey]) -> None:
        """Check the remembered backends of these Services again."""
        self._flows.changed(services)
        self._wake_if_needed()

    def rules_loaded(self) -> None:
        """Remember the UDP backends of the redirects that are now in the kernel."""
        self._flows.follow(self._kernel.redirects_loaded, self._now())
        self._wake_if_needed()

    def _wake_if_needed(self) -> None:
        if self._flows.has_work or self._kernel.found_redirects:
            self.job.wake.set()

    async def _clean(self) -> float | None:
        knows_cluster = bool(self._observer.world.cluster.nodes)
        if self._kernel.found_redirects and knows_cluster:  # A speaker that crashed has left its rules.
            await self._inherit()
            self._kernel.found_redirects = False
        if due := self._flows.step(self._now()):
            await self._conntrack.delete_flows(due)
            self._flows.deleted(due)
        return self._flows.wake_at

    async def _inherit(self) -> None:
        """Look for the flows that the redirects of a speaker which crashed have left."""
        ports = {}
        with self._observer.failures.isolate("traffic steering", "looking for earlier redirects"):
            ports = udp_ports(self._observer, self._observer.world)
        if ports:
            async for entries in self._conntrack.flows_to({frontend.address for frontend in ports}):
                self._flows.add_former(translated_flows(entries, ports), self._now())
