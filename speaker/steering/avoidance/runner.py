"""Runs endpoint avoidance: feeds its state machine, and passes the results to the parts that do I/O.

    snapshot, peers  ->  avoider.py  ->  redirects  ->  kernel.py          loads the DNAT rules
                                                        flow_cleaner.py    deletes conntrack entries after a Pod IP's redirect
                                                        old_ip_pings.py    notices that a redirected Pod IP is in use again
                                                        udp_cleaner.py     deletes UDP flows to a Pod that has gone
                                                        reporter.py        logs, Events and metrics

Two parties call update(). The *caller*, speaker/steering/runner.py, also steps connection forwarding and writes the reports
each time. The timer here does neither, and wakes the caller only if the result has changed.

    update() runs                                                                through
    after a change of the other nodes' state                                     the caller
    every RECHECK_S while kube-proxy may use a missing or failed node's Pods     the caller, which asks wake_at()
    at the avoider's next deadline, such as the deletion of flows                the caller, and also the timer
    after new election results, or after a Pod was read                          the timer, set by update_soon()
    at once while a long computation has another batch                           the timer
    every RECHECK_S while a node has just booted, or after an exception          the timer
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections.abc import Callable, Collection
from typing import Any, Final

from config.model import ServiceKey
from metallb_py.kernel.timer import Timer
from metallb_py.kube.informer import Reflector
from speaker.decide.peer_table import PeerTable
from speaker.health.pod_pings import SendPodPing
from speaker.inputs.observe import Observer
from speaker.steering.avoidance.avoider import Avoider
from speaker.steering.avoidance.ending.old_ip_pings import OldIpPings
from speaker.steering.avoidance.ending.pod_bridges import PodBridges
from speaker.steering.avoidance.flows.flow_cleaner import FlowCleaner
from speaker.steering.avoidance.flows.udp_cleaner import UdpCleaner
from speaker.steering.avoidance.ingress.pod_ips import PodIpPlanner
from speaker.steering.avoidance.kernel import AvoidanceKernel
from speaker.steering.avoidance.reporter import AvoidanceReporter
from speaker.steering.avoidance.service_ips.source_nat import SourceNatCheck
from speaker.steering.rule_loading.environment import Environment

REPORTERS: Final = 3
"""How many speakers write an Event about an avoided node."""
RECHECK_S: Final = 0.5
"""How often the redirects are recomputed while they depend on something whose change causes no event."""


class EndpointAvoidance:
    """Keeps this node's new connections away from the endpoints on failed or rebooting nodes.

    Keep the tasks of `kernel`, `cleaner`, `udp_cleaner`, `pings` and `source_nat` running.

    Args:
        observer: Has the current snapshot of the cluster.
        peers: Knows which of the other nodes are alive.
        environment: This node's kernel and kube-proxy. Its changed() wakes the caller.
        reporter: Shows the state to operators.
        step_soon: Asks the caller for an update() in the next turn of the event loop.
        is_cut_off: Returns whether this node seems to have lost its network. Then the others' silence proves nothing.
        pods: Plans the redirects of connections to Pod IPs; None if those are off.
        endpoint_watch: Fills the cache of EndpointSlices. If it hangs, nodes that have just booted are left to kube-proxy.
        ping_pod: Pings a Pod's IP.
        ping_bridge: Pings a node's Pod bridge, which must answer before a Pod there is pinged.
    """

    def __init__(
        self,
        observer: Observer,
        peers: PeerTable,
        environment: Environment,
        reporter: AvoidanceReporter,
        *,
        step_soon: Callable[[], None],
        is_cut_off: Callable[[], bool],
        pods: PodIpPlanner | None,
        endpoint_watch: Reflector[Any] | None,
        ping_pod: SendPodPing,
        ping_bridge: SendPodPing,
    ) -> None:
        self._observer = observer
        self._peers = peers
        self._environment = environment
        self._reporter = reporter
        self._is_cut_off = is_cut_off
        self._endpoint_watch = endpoint_watch
        self._now = asyncio.get_running_loop().time
        self._timer = Timer(self._on_timer)
        self.source_nat = SourceNatCheck(environment.proxy_client, step_soon)
        """Reads kube-proxy's settings, some of which rule out redirects of cluster IPs."""
        self.avoider = Avoider(observer, pods, lambda: self.source_nat.objection)
        self.kernel = AvoidanceKernel(environment, self._on_redirects_loaded)
        self.cleaner = FlowCleaner(observer, peers, self.kernel, environment)
        self.udp_cleaner = UdpCleaner(observer, self.kernel, environment)
        self.pings = OldIpPings(ping_pod, peers, self.update_soon, PodBridges(ping_bridge, observer))

    @property
    def problem(self) -> str:
        """Why endpoints are not avoided, or their flows not deleted; empty if all works."""
        return (
            self.kernel.problem  # No redirect can be loaded.
            or self.kernel.update_error  # The previous redirects are still in effect.
            or self.kernel.deleting.problem  # This and the next two: conntrack entries are not deleted.
            or self.cleaner.job.problem
            or self.udp_cleaner.job.problem
            or self.kernel.finding_pods.problem  # The routes to this node's Pods cannot be read.
            or self._environment.proxy.problem  # kube-proxy does not seem to handle the Services.
        )

    def services_changed(self, services: Collection[ServiceKey]) -> None:
        """Record that these Services, of any type, or their EndpointSlices have changed."""
        self.udp_cleaner.services_changed(services)
        self.avoider.changed(services)

    def pod_read(self, service: ServiceKey) -> None:
        """Schedule an update of the redirects, because a Pod of this Service was read from the API."""
        self.avoider.changed([service])
        if self.avoider.avoided:
            self.update_soon()

    def update_soon(self) -> None:
        """Schedule an update of the redirects for the next turn of the event loop."""
        self._timer.no_later_than(self._now())

    def update(self) -> None:
        """Recompute the redirects, and request that they be loaded. After a failure, try again shortly."""
        with self._observer.failures.isolate("traffic steering", "avoiding endpoints"):
            self._update_redirects()
            self._timer.set(self._own_timer_at())
            return
        self._timer.set(self._now() + RECHECK_S)  # isolate() has caught and logged an exception.

    def wake_at(self) -> float | None:
        """Return when the caller must call update() at the latest; None if only a change can make it due."""
        may_use_missing_or_failed_node = bool(self.avoider.in_use)
        recheck_at = self._now() + RECHECK_S if may_use_missing_or_failed_node else None
        return min((at for at in (self.avoider.wake_at, recheck_at) if at is not None), default=None)

    def report(self) -> None:
        """Pass the avoided nodes and the loaded redirects to the log, Events and metrics."""
        avoided = self.avoider.avoided
        loaded = self.kernel.redirects_loaded
        me = self._observer.world.me
        # All speakers avoid the same node, so only the first few by name write the Event.
        speakers = (me, *self._peers.members)
        writes_event = bool(avoided) and me in heapq.nsmallest(REPORTERS, speakers)
        self._reporter.avoided_nodes(avoided, loaded, with_event=writes_event)
        self._reporter.redirected_connections(avoided, loaded.pods)

    async def stop(self) -> None:
        """Cancel the timer and delete the nftables table. Call it after the tasks have ended."""
        self._timer.cancel()
        await self.kernel.stop()

    def _on_redirects_loaded(self) -> None:
        self.cleaner.wake_if_needed()
        self.udp_cleaner.rules_loaded()

    def _on_timer(self) -> None:
        """Update the redirects, and tell the caller only if the result has changed."""
        avoider = self.avoider
        before = (avoider.redirects, avoider.avoided, avoider.in_use)
        self.update()
        if (avoider.redirects, avoider.avoided, avoider.in_use) != before:
            self._environment.changed()

    def _update_redirects(self) -> None:
        watch = self._endpoint_watch
        if self._environment.proxy.problem or self.kernel.problem:  # Without kube-proxy or nftables, redirect nothing.
            self.avoider.reset()
            flows_to_delete = set()
        else:
            now = self._now()
            flows_to_delete = self.avoider.step(
                self._observer.world,
                self._peers,
                now,
                cut_off=self._is_cut_off(),
                watch_is_stale=watch is not None and watch.may_have_missed_changes(now),
                api_was_down_at=-math.inf if watch is None else watch.server_was_down_at(now),
                old_ips_in_use=self.pings.in_use,
            )
        self.kernel.want(self.avoider.redirects, flows_to_delete)
        self.pings.follow(self.avoider.redirects.pods.old_ips, self.avoider.caches.old_ips)
        self.cleaner.follow(self.avoider.redirects.pods, self.pings.abandoned)
        if watch is not None:
            # A watch that hangs looks like one without changes. A short one shows a hang, because it does not end on time.
            watch.use_short_watches(on=self.avoider.has_booted_nodes)

    def _own_timer_at(self) -> float | None:
        """Return when this component's own timer fires next."""
        if self.avoider.is_busy:  # It has more Services to go through.
            return self._now()
        if self.avoider.has_booted_nodes:  # No event says that the watch of EndpointSlices hangs, so poll it.
            return self._now() + RECHECK_S
        return self.avoider.wake_at
