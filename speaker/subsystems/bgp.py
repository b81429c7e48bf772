"""BGP mode: the announcer, the ExaBGP supervisor, router discovery and BFD."""

from __future__ import annotations

from functools import partial

from speaker.admission.advertisers import AdvertiserLookup
from speaker.admission.proxy_gate import ProxyGate
from speaker.admission.routes import RouteAdmission
from speaker.admission.runner import Admission
from speaker.bgp.announcer import Announcer
from speaker.bgp.exabgp.supervisor import Supervisor
from speaker.bgp.peers import node_facts
from speaker.bgp.peers.model import NodeFacts
from speaker.bgp.peers.router_watch import RouterWatch
from speaker.bgp.sessions.session_watch import SessionWatch
from speaker.reporting.bgp import BgpReport, warn_about_bgpextras
from speaker.restart.departure import Departure
from speaker.subsystems.api import ApiSubsystem
from speaker.subsystems.bfd import BfdSubsystem
from speaker.subsystems.context import Context, Tasks


class BgpSubsystem:
    """Builds the BGP components.

    The reconcile loop drives `announcer`; `bfd` watches the paths to the peers.
    """

    def __init__(self, context: Context, api: ApiSubsystem, admission: Admission, proxy_gate: ProxyGate) -> None:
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
        self.bfd = BfdSubsystem(context, supervisor, report.bfd_down)
        self._advertisers = AdvertiserLookup(context.client, context.namespace, admission.recheck)
        route_admission = RouteAdmission(admission, proxy_gate, self._advertisers)
        self.announcer = Announcer(supervisor, self._node_facts, report, self._routers, self.bfd.want, route_admission)
        self._sessions = SessionWatch(
            self.announcer, report, annotate=api.state.annotate, connect=edges.router_probes, source=edges.source_towards
        )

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
        """Return the background tasks of BGP, by name."""
        context = self._context
        return {
            "bgp": self.announcer.run,
            "bgp-advertisers": self._advertisers.run,
            "bgp-routers": self._routers.run,
            "bgp-sessions": self._sessions.run,
            "bfd": self.bfd.run,
            "bgp-extras": partial(warn_about_bgpextras, context.client, context.namespace, context.log),
        }

    @property
    def has_graceful_restart(self) -> bool:
        """Whether some router can retain this node's routes."""
        peerings = self.announcer.peering_set.peerings
        return any(peering.neighbor.graceful_restart_s for peering in peerings)

    async def leave(self, departure: Departure) -> None:
        """Shut the BGP sessions down.

        `departure`, the reason why the speaker stops, decides whether routers may retain the routes.
        """
        stops_as_for_restart = departure.retains_routes or not self.has_graceful_restart
        await self.announcer.leave(restarting=stops_as_for_restart)
        # BFD announces a planned stop (AdminDown) last, or the routers would drop the routes that they are to retain.
        # If they must not retain them, it announces none, so that a router that has missed the withdrawals sees BFD fail.
        if stops_as_for_restart:
            await self.bfd.leave()
