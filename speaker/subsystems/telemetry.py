"""The speaker's HTTP endpoints: /metrics, /status, /ask for lbctl's reachability tests, and liveness and readiness probes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from config.bgp_sessions import LOST_SESSION
from metallb_py.kube.access_review import AccessReviewer
from metallb_py.status.speaker import SpeakerStatus
from metallb_py.telemetry.server import Listeners
from metallb_py.telemetry.staleness_metrics import StaleViews
from speaker.bgp.sessions.bfd_metrics import PathMetrics
from speaker.bgp.sessions.session_metrics import SessionMetrics
from speaker.reconcile import Reconciler
from speaker.subsystems.bgp import BgpSubsystem
from speaker.subsystems.bgp_readiness import BgpReadiness
from speaker.subsystems.context import Context, Tasks
from speaker.subsystems.layer2 import Layer2Subsystem
from speaker.subsystems.readiness import Readiness


class TelemetrySubsystem:
    """Registers the metric collectors and builds the server. `status` returns most of /status."""

    def __init__(
        self,
        context: Context,
        layer2: Layer2Subsystem,
        bgp: BgpSubsystem,
        bgp_readiness: BgpReadiness,
        reconciler: Reconciler,
        status: Callable[[], SpeakerStatus],
        *,
        rules_pending: Callable[[], str] = lambda: "",
    ) -> None:
        settings = context.settings
        registry = context.registry
        registry.register(context.failures)
        registry.register(SessionMetrics(bgp.announcer, settings.bgp_type))
        registry.register(PathMetrics(lambda: bgp.bfd.watch, settings.bgp_type))
        registry.register(StaleViews(context.client.stale_seconds))

        listeners = Listeners(
            metrics_port=settings.port,
            health_port=settings.health_port,
            health_address="127.0.0.1",
            socket_path=settings.status_socket,
            cert_dir=settings.metrics_cert_dir,
            tls=settings.tls,
        )
        self._bgp_readiness = bgp_readiness
        readiness = Readiness(
            reconciler.plan_pending, bgp_readiness.pending, bgp_readiness.lost, time.monotonic, rules=rules_pending
        )
        access_reviewer = AccessReviewer(context.client, clock=asyncio.get_running_loop().time)

        async def whole_status() -> SpeakerStatus:
            await layer2.asymmetric_routes.refresh()
            routing = await context.edges.kernel.survey()
            document = status()
            document.routing = routing
            document.not_ready = readiness.why_not()
            document.has_lost_session = document.not_ready.startswith(LOST_SESSION)
            return document

        self._server = context.edges.http_server(
            listeners,
            registry=registry,
            status=whole_status,
            not_ready=readiness.why_not,
            authorize=access_reviewer.authorize,
            ask=layer2.probe_api.handle,
        )

    def tasks(self) -> Tasks:
        """Return the tasks of the HTTP server and of the BGP readiness check, by name."""
        return {"telemetry": self._server.run, "bgp-readiness": self._bgp_readiness.run}
