"""Assembles and runs the controller: reflectors, reconcile loop, writers, Event recorder and HTTP servers.

Everything runs in one TaskGroup. SIGTERM and SIGINT stop it within two seconds: writes in flight get one second to finish,
because Service statuses are the only state. The replica that holds the Lease allocates and writes; the others keep their
caches warm.
"""

from __future__ import annotations

import asyncio
import platform
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace
from prometheus_client import CollectorRegistry
from prometheus_client.process_collector import ProcessCollector

from controller import memberlist_secret, observe
from controller.announced_condition import AnnouncedConditions
from controller.configuration import Configuration
from controller.gateways.observe import REDUCED_GATEWAYS
from controller.gateways.observe import fingerprint as gateway_fingerprint
from controller.gateways.requested_ips import GatewayRequests
from controller.leader_tasks import LeaderTasks
from controller.metrics import Gauges, Metrics, WebhookCounters
from controller.node_networks import OPTIONAL, OptionalWatch, watches
from controller.observe import Stores
from controller.reconcile import Reconciler
from controller.settings import Settings
from controller.speaker_state import is_only_replica
from controller.webhooks import serving as webhooks
from metallb_py.bootstrap.signals import stop_event
from metallb_py.kube.access_review import AccessReviewer
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.informer import Reflector
from metallb_py.kube.leader_election import LeaderElector
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.resources import IP_ADDRESS_POOLS, L2_ADVERTISEMENTS, NAMESPACES, resource_of
from metallb_py.kube.store import generation_fingerprint
from metallb_py.status.controller import ControllerStatus
from metallb_py.telemetry.log import get_logger
from metallb_py.telemetry.server import Listeners, TelemetryServer
from metallb_py.telemetry.staleness_metrics import StaleViews
from metallb_py.telemetry.tasks import restart_counter, supervise

COMPONENT: Final = "metallb-controller"
LEASE: Final = "metallb-py-controller"
Work = Callable[[], Awaitable[None]]

FINISHING: Final = frozenset({"leading", "events"})
"""Tasks that keep running during the shutdown grace period."""
FINISH_STEP_S: Final = 0.02
FINISH_S: Final = 1.0
"""The shutdown grace period for writes in flight."""


async def run(settings: Settings, credentials: Credentials) -> None:
    """Serve until a signal asks to stop.

    Raises:
        OSError: a listener cannot be opened.

    """
    stop = stop_event()
    client = await KubeClient.connect(credentials, user_agent="metallb-py-controller")
    try:
        await serve(settings, client, stop)
    finally:
        await client.close()


async def serve(settings: Settings, client: KubeClient, stop: asyncio.Event) -> None:
    """Run the controller until `stop` is set.

    Raises:
        OSError: a listener cannot be opened.
    """
    log = get_logger("controller")
    log.info("controller_started", server=client.server, namespace=settings.namespace, lb_class=settings.lb_class)
    for flag in settings.not_in_effect:
        log.warning("option_not_in_effect", option=flag.key, reason=flag.no_effect)
    stores = Stores(
        gateways=GatewayRequests(settings.lb_class, settings.gateway_service_namespaces, enabled=settings.gateway_addresses)
    )
    recorder = EventRecorder(
        client, COMPONENT, settings.pod_name or platform.node(), services=stores.services, log=get_logger("events")
    )
    leadership = LeaderElector(
        client,
        namespace=settings.namespace,
        name=LEASE,
        identity=settings.pod_name or f"{platform.node()}_{secrets.token_hex(4)}",
        timing=settings.lease,
        log=get_logger("leadership"),
        is_alone=lambda: is_only_replica(stores.pods.snapshot(), ObjectKey(f"{settings.namespace}/{settings.pod_name}")),
    )
    configuration = Configuration(stores, recorder, get_logger("reconcile"), namespace=settings.namespace)

    def new_term(failed_before: Mapping[str, int]) -> Reconciler:
        return Reconciler(
            client,
            stores,
            configuration,
            recorder,
            get_logger("reconcile"),
            lb_class=settings.lb_class,
            leads=leadership.leads,
            pod_name=settings.pod_name,
            failed_before=failed_before,
        )

    registry = CollectorRegistry()
    restarts = restart_counter(registry)
    leader_tasks = LeaderTasks(leadership, new_term, restarts)
    client.on_restore.append(leader_tasks.restored)
    webhook_counters = WebhookCounters()

    def gauges() -> Gauges:
        snapshot = leader_tasks.reconciler.gauges()  # Each term has a Reconciler of its own.
        return replace(snapshot, stands_by=True) if settings.webhook_mode == "onlywebhook" else snapshot

    registry.register(Metrics(configuration.counters, lambda: leader_tasks.reconciler.planner.ledger, gauges, webhook_counters))
    ProcessCollector(registry=registry)
    registry.register(configuration.failures)
    registry.register(StaleViews(client.stale_seconds))
    listeners = Listeners(
        metrics_port=settings.port,
        health_port=settings.health_probe_port,
        socket_path=settings.status_socket,
        cert_dir=settings.metrics_cert_dir,
        tls=settings.tls,
    )
    reviewer = AccessReviewer(client, clock=asyncio.get_running_loop().time)

    def status() -> ControllerStatus:
        document = leader_tasks.reconciler.status()
        document.stale_views = client.stale_views()
        return document

    server = TelemetryServer(listeners, registry=registry, status=status, authorize=reviewer.authorize)

    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(server.run(), name="listeners")]
            for name, work in _tasks(client, settings, stores, configuration, leader_tasks, recorder, webhook_counters):
                tasks.append(supervise(group, name, work, restarts=restarts))
            await stop.wait()
            log.info("controller_stopping")
            for task in tasks:
                if task.get_name() not in FINISHING:
                    task.cancel()
            await _finish(leader_tasks.reconciler, recorder)
            for task in tasks:
                task.cancel()
        await leadership.release()
    except BaseExceptionGroup as failures:
        unopened, others = failures.split(OSError)
        if unopened is None or others is not None:
            raise
        raise unopened.exceptions[0] from None  # A listener that cannot be opened.
    log.info("controller_stopped")


async def _finish(reconciler: Reconciler, recorder: EventRecorder) -> None:
    """Give pending writes and Events a moment to finish."""
    try:
        async with asyncio.timeout(FINISH_S):
            await reconciler.writer.idle()
            await reconciler.retention_store.idle()
            while len(recorder.correlator):  # noqa: ASYNC110 - the recorder has no queue-empty event
                await asyncio.sleep(FINISH_STEP_S)
    except TimeoutError:
        get_logger("controller").warning(
            "writes_given_up", services=sorted(reconciler.writer.pending()), events=len(recorder.correlator)
        )


def _tasks(
    client: KubeClient,
    settings: Settings,
    stores: Stores,
    configuration: Configuration,
    leader_tasks: LeaderTasks,
    recorder: EventRecorder,
    webhook_counters: WebhookCounters,
) -> Iterator[tuple[str, Work]]:
    """Yield the name and coroutine function of each task that runs for the life of the process."""
    yield "events", recorder.run
    if settings.ml_secret_name:
        yield (
            "memberlist-secret",
            memberlist_secret.ensure_task(
                client,
                namespace=settings.namespace,
                name=settings.ml_secret_name,
                deployment=settings.deployment,
                log=get_logger("memberlist-secret"),
            ),
        )
    yield from webhooks.tasks(client, settings, webhook_counters)
    if settings.webhook_mode == "onlywebhook":
        get_logger("controller").warning("no_addresses_assigned", because="--webhook-mode=onlywebhook")
        return
    namespace = settings.namespace
    usual: dict[str, Any] = {"dirty": stores.dirty, "log": get_logger("reflector"), "failures": configuration.failures}
    # Whatever can take an IP away is read consistently: the API server's watch cache may be arbitrarily stale.
    consistent: dict[str, Any] = usual | {"consistent": True}
    # Only this watch has a short timeout. A hung API server fails to end it on time, and so is noticed for all watches.
    services = Reflector(
        client, observe.REDUCED_SERVICES, stores.services, fingerprint=observe.service_fingerprint, **consistent
    )
    pools = Reflector(
        client,
        IP_ADDRESS_POOLS,
        stores.pools,
        fingerprint=observe.annotated_fingerprint,
        namespace=namespace,
        follows_crd=True,
        long_watches=True,
        **consistent,
    )
    namespaces = Reflector(
        client, NAMESPACES, stores.namespaces, fingerprint=observe.namespace_fingerprint, long_watches=True, **consistent
    )
    gateways = OptionalWatch(
        client,
        REDUCED_GATEWAYS,
        stores.gateways.store,
        fingerprint=gateway_fingerprint,
        others_synced=lambda: OPTIONAL.issuperset(stores.unsynced),
        consequence="spec.addresses of Gateways is ignored",
        **consistent,
    )
    l2_advertisements = Reflector(
        client,
        L2_ADVERTISEMENTS,
        stores.l2_advertisements,
        fingerprint=observe.annotated_fingerprint,
        namespace=namespace,
        long_watches=True,
        **usual,
    )
    for kind, store in stores.validated.items():
        resource = resource_of(kind)
        reflector = Reflector(
            client, resource, store, fingerprint=generation_fingerprint, namespace=namespace, long_watches=True, **usual
        )
        yield resource.plural, reflector.run
    yield "lease", leader_tasks.leadership.run
    yield "leading", partial(leader_tasks.run, services, pools, namespaces, gateways)
    yield "services", _after_first_try(leader_tasks.leadership, services.run)
    yield "pools", _after_first_try(leader_tasks.leadership, pools.run)
    yield "l2-advertisements", l2_advertisements.run
    yield "namespaces", _after_first_try(leader_tasks.leadership, namespaces.run)
    yield from watches(client, stores.node_stores, namespace=namespace, unsynced=lambda: stores.unsynced, **usual)
    if settings.gateway_addresses:
        yield "gateways", _after_first_try(leader_tasks.leadership, gateways.run)
    conditions = AnnouncedConditions(
        client,
        stores,
        configuration,
        recorder,
        get_logger("announcements"),
        lb_class=settings.lb_class,
        leads=leader_tasks.leadership.leads,
    )
    client.on_restore.append(conditions.restored)
    yield from conditions.tasks()


def _after_first_try(leadership: LeaderElector, informer: Work) -> Work:
    """Delay an informer until the first attempt to get the Lease. A new leader needs a fresh list, so this saves a second."""

    async def mirror() -> None:
        await leadership.tried.wait()
        await informer()

    return mirror
