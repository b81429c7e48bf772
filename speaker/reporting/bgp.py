"""Reports BGP decisions and session states as logs, Events, metrics and ServiceBGPStatus objects."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta

from config.model import IPAddress, NodeName, ObjectRef, PeerName, ServiceKey
from config.problem import Problem, Severity
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound
from metallb_py.kube.events import EventType
from metallb_py.kube.objects import RawObject
from metallb_py.kube.rbac import is_rbac_ready
from metallb_py.kube.resources import CONFIG_MAPS
from metallb_py.telemetry.log_protocol import Logger
from speaker.bgp.advertising.routes import BgpDecision
from speaker.bgp.peers.peering import NO_ROUTER
from speaker.decide.world import Service
from speaker.reporting.metrics import BGP, Metrics
from speaker.reporting.status import StatusReporter, desired_bgp_status

ROUTE_KB = 2
"""ExaBGP's memory per route and session."""


EXTRAS = "bgpextras"
"""The ConfigMap from which MetalLB reads raw FRR configuration."""
EXTRAS_RETRY_S = 5.0


class BgpReport:
    """Turns BGP decisions and session changes into logs, Events, metrics and status objects.

    Announcer, SessionWatch and the BFD watch call these methods when something has happened.

    `reporter` writes ServiceBGPStatus objects and Events. `find` looks up the BGPPeer that an Event is about.
    """

    def __init__(
        self,
        reporter: StatusReporter,
        metrics: Metrics,
        log: Logger,
        *,
        me: NodeName,
        namespace: str,
        find: Callable[[ObjectRef], RawObject | None],
    ) -> None:
        self._reporter = reporter
        self._metrics = metrics
        self._log = log
        self._me = me
        self._namespace = namespace
        self._find = find
        self._announced: dict[ServiceKey, frozenset[IPAddress]] = {}
        self._reported_problems: frozenset[Problem] = frozenset()

    def decided(self, key: ServiceKey, service: Service | None, before: BgpDecision | None, after: BgpDecision | None) -> None:
        """Count and log advertised and withdrawn IPs; emit an Event when the advertisement changed."""
        self._reporter.set_kept(key, kept=after is not None and after.kept_in_maintenance)
        # An offer is a prefix with its BGP attributes. Without any, this node does not advertise the Service.
        old_offers = () if before is None else before.offers
        new_offers = () if after is None else after.offers
        advertised: frozenset[IPAddress] = frozenset()
        if service is not None and new_offers:
            advertised = frozenset(service.addresses)
        self._report_addresses(key, advertised, after)
        if advertised and new_offers != old_offers:
            self._reporter.assigned(key, BGP)
        if after is not None:
            self._report_rejected_communities(key, before, after)

    def _report_addresses(self, key: ServiceKey, new: frozenset[IPAddress], decision: BgpDecision | None) -> None:
        old = self._announced.pop(key, frozenset())
        if new:
            self._announced[key] = new
        if old == new:
            return
        self._metrics.withdrawn(key, old - new, BGP)
        self._metrics.announced(key, new - old, BGP)
        event = "bgp_addresses_announced" if new else "bgp_addresses_withdrawn"
        addresses = sorted(map(str, new or old))
        reason = "SERVICE_DELETED" if decision is None else decision.reason.value
        detail = "" if decision is None else decision.detail
        self._log.info(event, service=key, addresses=addresses, reason=reason, detail=detail)

    def _report_rejected_communities(self, key: ServiceKey, before: BgpDecision | None, after: BgpDecision) -> None:
        already_reported = () if before is None else before.problems
        for problem in after.problems:
            if problem not in already_reported:
                self._log.warning("bgp_wish_refused", problem=str(problem))
                self._reporter.warn(key, "communityRefused", _event_note(problem))

    def peers(self, service: ServiceKey, peers: Sequence[PeerName]) -> None:
        """Write the peers that get a Service's routes into its ServiceBGPStatus."""
        self._reporter.want(service, desired_bgp_status(service, self._me, peers))

    def complete(self) -> None:
        """Record that every Service has been decided once, so that stale status objects can be deleted."""
        self._reporter.plan_complete()

    def problems(self, problems: Sequence[Problem]) -> None:
        """Log new configuration problems of BGPPeers and emit them as Events, except for a router not yet discovered."""
        for problem in problems:
            if problem in self._reported_problems or problem.code == NO_ROUTER:
                continue
            if problem.severity is Severity.ERROR:
                self._log.warning("bgp_peer_not_served", problem=str(problem))
                self._emit(problem.object.name, "PeerNotServed", _event_note(problem))
            else:
                self._log.warning("bgp_peer_differs", problem=str(problem))
                self._emit(problem.object.name, "PeerDiffers", _event_note(problem))
        self._reported_problems = frozenset(problems)

    def too_many_routes(self, routes: int) -> None:
        """Warn about the memory for many routes, with the remedy."""
        remedy = "set aggregationLength in the BGPAdvertisements, or limit them to fewer peers"
        self._log.warning("bgp_has_many_routes", routes=routes, memory_mb=round(routes * ROUTE_KB / 1000), remedy=remedy)

    def session_up(self, peer: PeerName) -> None:
        """Report an established session."""
        self._emit(peer, "SessionUp", "the session is established", "Normal")

    def session_lost(self, peer: PeerName, lasted_s: float, why: str) -> None:
        """Report the end of a session with its reason."""
        self._emit(peer, "SessionDown", f"the session was lost after {_duration(lasted_s)}: {why}")

    def session_missing(self, peer: PeerName, down_s: float, why: str) -> None:
        """Report the likely reason why a session does not come up."""
        since = datetime.now(UTC) - timedelta(seconds=down_s)
        self._log.warning("bgp_session_not_established", peer=peer, down_s=round(down_s), cause=why)
        self._emit(peer, "SessionNotEstablished", f"not established since {since:%Y-%m-%dT%H:%M:%SZ}: {why}")

    def bfd_down(self, peer: PeerName, cause: str) -> None:
        """Report a configured BFD session that stays down."""
        self._log.warning("bfd_session_not_established", peer=peer, cause=cause)
        self._emit(peer, "BFDSessionDown", f"BFD is down, so only the BGP hold timer detects failures: {cause}")

    def converged(self, took_s: float) -> None:
        """Record in a metric how long ExaBGP took to acknowledge a change of routes."""
        self._metrics.bgp_convergence.observe(took_s)

    def _emit(self, peer: str, reason: str, note: str, kind: EventType = "Warning") -> None:
        """Emit an Event on a BGPPeer, if it still exists."""
        ref = ObjectRef("BGPPeer", self._namespace, peer)
        raw = self._find(ref)
        if raw is not None:
            self._reporter.about(ref, raw, reason, f'on node "{self._me}": {note}', kind)


def _duration(seconds: float) -> str:
    """Return a duration such as 5s, 3m20s or 2h05m."""
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    if hours:
        return f"{hours}h{minutes:02}m"
    if minutes:
        return f"{minutes}m{rest:02}s"
    return f"{rest}s"


def _event_note(problem: Problem) -> str:
    return f"{problem.path}: {problem.message} ({problem.remedy})"


async def warn_about_bgpextras(client: KubeClient, namespace: str, log: Logger) -> None:
    """Warn once if the ConfigMap bgpextras has raw FRR configuration, which has no effect here."""
    while True:
        try:
            extras = await _read_bgpextras(client, namespace)
            break
        except KubeError:
            await client.pause(EXTRAS_RETRY_S)
    if any(text.strip() for text in extras.values()):
        remedy = "move its settings to BGPPeers and BGPAdvertisements, then delete the ConfigMap"
        log.warning("frr_configuration_ignored", configmap=f"{namespace}/{EXTRAS}", remedy=remedy)


async def _read_bgpextras(client: KubeClient, namespace: str, *, denial_is_final: bool = False) -> Mapping[str, str]:
    """Return the ConfigMap's data; nothing if it does not exist, or our Role may not read it."""
    try:
        config_map = await client.get(CONFIG_MAPS, EXTRAS, namespace)
    except NotFound:
        return {}
    except Forbidden:
        if denial_is_final:
            return {}
        # A starting API server denies everything. So check that its RBAC works, and then read once more:
        # the first denial may date from before it did.
        if not await is_rbac_ready(client, namespace):
            raise
        return await _read_bgpextras(client, namespace, denial_is_final=True)
    return config_map.data or {}
