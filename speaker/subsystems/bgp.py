"""BGP mode: the announcer, the ExaBGP supervisor, router discovery and BFD."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from kube.errors import KubeError, NotFound
from kube.resources import PODS
from speaker.admission.advertisers import AdvertiserLookup
from speaker.admission.proxy_gate import ProxyGate
from speaker.admission.routes import RouteAdmission
from speaker.admission.runner import Admission
from speaker.bgp.announcer import Announcer
from speaker.bgp.exabgp.supervisor import Supervisor
from speaker.bgp.peers import node_facts
from speaker.bgp.peers.neighbors import NodeFacts
from speaker.bgp.peers.router_watch import RouterWatch
from speaker.bgp.sessions.bfd_watch import PathWatch
from speaker.bgp.sessions.session_watch import SessionWatch
from speaker.health.monitor import DELETION_S
from speaker.health.restart import becomes_true
from speaker.reporting.bgp import BgpReport, warn_about_bgpextras
from speaker.subsystems.api import ApiSubsystem
from speaker.subsystems.context import Context, Tasks

POD_READ_TIMEOUT_S: Final = 0.7
"""The API server may be shutting down too, and the routes should be gone within 2 s."""


class BgpSubsystem:
    """The reconcile loop drives `announcer`; `bfd` watches the paths to the peers."""

    def __init__(self, context: Context, api: ApiSubsystem, admission: Admission, proxy_gate: ProxyGate) -> None:
        self.routes_retained = False
        """Whether leave() has asked a router to keep the routes for a graceful restart."""
        self._context = context
        self._stores = api.stores
        log = context.log
        report = BgpReport(
            api.bgp_status,
            context.metrics,
            log,
            me=context.me,
            namespace=context.namespace,
            find=api.stores.configuration_object,
        )
        edges = context.edges
        supervisor = Supervisor(edges.programs, log, on_change=self._sessions_changed)
        self._routers = RouterWatch(context.dirty.set, log)
        self.bfd = PathWatch(log, supervisor, edges.programs, report.bfd_down, edges.router_probes)
        self._advertisers = AdvertiserLookup(context.client, context.namespace, admission.recheck)
        route_admission = RouteAdmission(admission, proxy_gate, self._advertisers)
        self.announcer = Announcer(supervisor, self._node_facts, report, self._routers, self.bfd.want, route_admission)
        self._sessions = SessionWatch(self.announcer, report, annotate=api.state.annotate, connect=edges.router_probes)

    def _sessions_changed(self) -> None:
        self._context.dirty.set()
        self.announcer.changed.set()

    def _node_facts(self) -> NodeFacts:
        context = self._context
        return node_facts.collect(
            self._stores.nodes,
            self._stores.secrets,
            context.me,
            context.namespace,
            context.links.addresses,
            context.links.deprecated,
            context.links.vrfs,
            can_bind_to_device=context.edges.programs_can_bind_to_device(),
        )

    def tasks(self) -> Tasks:
        """Return the tasks."""
        context = self._context
        return {
            "bgp": self.announcer.run,
            "bgp-advertisers": self._advertisers.run,
            "bgp-routers": self._routers.run,
            "bgp-sessions": self._sessions.run,
            "bfd": self.bfd.run,
            "bgp-extras": partial(warn_about_bgpextras, context.client, context.namespace, context.log),
        }

    async def leave(self, deletion_seen: Callable[[], bool]) -> None:
        """End the sessions. `deletion_seen` says whether a watch has shown that this speaker's Pod is being deleted."""
        peerings = self.announcer.peering_set.peerings
        graceful_restart = any(peering.neighbor.graceful_restart_s for peering in peerings)
        if not graceful_restart:
            # No router retains routes, so it does not matter why the speaker stops.
            await self.announcer.leave()
            await self.bfd.leave()
        elif await self._is_restarting(deletion_seen):
            # The routers are to retain the routes. They would drop them if BFD went down first.
            self.routes_retained = True
            await self.announcer.leave(restarting=True)
            await self.bfd.leave()
        else:
            # The node is going away, so its routes are withdrawn. bfd.leave() would announce a planned stop
            # (AdminDown). Without that, a router that misses the withdrawals still sees BFD fail.
            await self.announcer.leave(restarting=False)

    async def _is_restarting(self, deletion_seen: Callable[[], bool]) -> bool:
        """Return whether only the speaker restarts, so that the node will go on forwarding.

        A rollout deletes the Pod. Without a deletion, SIGTERM may come from a host that shuts down.
        """
        context = self._context
        if self._stores.is_node_draining(context.me):
            return False
        if deletion_seen():
            return True
        if not context.settings.pod_name:
            return True  # Outside a Pod, nothing distinguishes a restart from a shutdown.
        # SIGTERM can arrive before the watch event, so ask the API server directly.
        try:
            async with asyncio.timeout(POD_READ_TIMEOUT_S):
                pod = await context.client.get(PODS, context.settings.pod_name, context.namespace)
        except NotFound:
            return True
        except (KubeError, TimeoutError):
            # The watch may yet show the deletion.
            return await becomes_true(deletion_seen, DELETION_S)
        return bool(pod.metadata.deletion_timestamp)
