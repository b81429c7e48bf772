"""Maintains the Announced condition on each Service, and emits an Event when no node announces it.

This module watches the speakers' ServiceL2Status and ServiceBGPStatus objects ("reports"), evaluates them with
controller/decide/evidence.py and announced.py, and writes changed conditions. The condition is informational. It is omitted
if RBAC does not allow reading the reports, or if no speaker has ever written one.
"""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from config import node_addresses
from config.eligibility import node_obstacle
from config.kinds.service_l2_status import LABEL_NODE, LABEL_SERVICE_NAME, LABEL_SERVICE_NAMESPACE
from config.lb_class import serves
from config.model import NodeName, ServiceKey
from controller import observe
from controller.apply import reference
from controller.configuration import Configuration
from controller.decide.announced import GRACE_S, Facts, condition_for, note
from controller.decide.evidence import Claim, Speakers, evaluate
from controller.decide.ineligible_nodes import NO_CANDIDATE, Nodes, refusals
from controller.decide.world import AnnouncedCondition, Service
from controller.decide.writes import is_later
from controller.node_networks import OptionalWatch
from controller.observe import Stores
from controller.speaker_state import pod_view, speakers_of
from metallb_py.kube import objects
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import Forbidden, NotFound
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.interning import interned
from metallb_py.kube.objects import SERVICE_NAME_LABEL, ObjectKey, timestamp
from metallb_py.kube.resources import ENDPOINT_SLICES, NODES, PODS, SERVICE_BGP_STATUSES, SERVICE_L2_STATUSES, SERVICES
from metallb_py.kube.status_verb import StatusUpdater
from metallb_py.kube.store import Store
from metallb_py.kube.worker import Worker
from metallb_py.kube.workqueue import QueueLimits
from metallb_py.telemetry.log_protocol import Logger

PACE: Final = QueueLimits(concurrent=4, delay_s=1.0, first_retry_s=1.0)
RECHECK_S: Final = 60.0
"""How often to recheck an unannounced Service: the reason may change without a new report."""
ROLLOUT_S: Final = 60.0
"""How long a node keeps its IPs while its speaker is replaced."""
STEP_S: Final = 1.0
PROTOCOLS: Final = ((SERVICE_L2_STATUSES, "layer 2"), (SERVICE_BGP_STATUSES, "BGP"))


class Report(msgspec.Struct, frozen=True):
    """The cached part of a ServiceL2Status or ServiceBGPStatus."""

    key: ObjectKey
    uid: str
    version: str
    service: ServiceKey
    node: str
    peers: tuple[str, ...]


def report(document: objects.RawObject) -> Report:
    """Reduce a status object to the fields that are cached."""
    labels = document.metadata.labels or {}
    namespace = labels.get(LABEL_SERVICE_NAMESPACE, "")
    name = labels.get(LABEL_SERVICE_NAME, "")
    status = document.document.get("status") or {}
    peers = status.get("peers") or ()
    return Report(
        key=ObjectKey(document.key),
        uid=document.uid,
        version=document.version,
        service=ServiceKey(f"{namespace}/{name}"),
        node=interned(labels.get(LABEL_NODE, "")),
        peers=tuple(interned(peer) for peer in peers),
    )


class _Claims:
    """What the speakers' reports say, by Service."""

    def __init__(self) -> None:
        self.any_seen = False
        """Whether any speaker has ever made a report."""
        self._by_service: defaultdict[ServiceKey, dict[ObjectKey, tuple[Claim, ...]]] = defaultdict(dict)
        self._service_of: dict[ObjectKey, ServiceKey] = {}

    @property
    def services(self) -> Collection[ServiceKey]:
        """The Services that have a report."""
        return self._by_service.keys()

    def add(self, key: ObjectKey, latest: Report, protocol: str) -> None:
        """Store a report's claims."""
        self.any_seen = True
        self._service_of[key] = latest.service
        self._by_service[latest.service][key] = _claims_in(latest, protocol)

    def remove(self, key: ObjectKey) -> ServiceKey | None:
        """Drop a report's claims, and return its Service; None if it is unknown."""
        service = self._service_of.pop(key, None)
        if service is not None:
            self._by_service[service].pop(key, None)
            if not self._by_service[service]:
                del self._by_service[service]
        return service

    def of(self, service: ServiceKey) -> Iterator[Claim]:
        """Yield the claims for a Service."""
        for claims in self._by_service.get(service, {}).values():
            yield from claims


@dataclass(slots=True)
class _Site:
    """What is known of the speakers and the nodes. It is refreshed every STEP_S."""

    speakers: Speakers | None = None
    """None until their stores are synced."""
    any_state_seen: bool = False
    """Whether any speaker has ever had a ConfigurationState."""
    any_speaker_running: bool = True
    any_node_eligible: bool = True
    in_rollout: bool = False
    rollout_seen_at: float = -math.inf


class AnnouncedConditions:
    """Keeps the Announced conditions up to date. Run each of tasks() in its own task."""

    def __init__(
        self,
        client: KubeClient,
        stores: Stores,
        configuration: Configuration,
        recorder: EventRecorder,
        log: Logger,
        *,
        lb_class: str,
        leads: Callable[[], bool],
    ) -> None:
        self._client = client
        self._stores = stores
        self._recorder = recorder
        self._configuration = configuration
        self._leads = leads
        self._lb_class = lb_class
        self._written: dict[ServiceKey, tuple[str, AnnouncedCondition | None]] = {}
        """The Service's version after our last write, and the condition that we wrote."""
        self._unannounced_since: dict[ServiceKey, float] = {}
        """Since when each Service with an IP has been unannounced."""
        self._due: dict[ServiceKey, float] = {}
        """When to recheck each of them."""
        self._claims = _Claims()
        self._site = _Site()
        self._labels: tuple[float, Mapping[str, Mapping[str, str]]] | None = None
        """The labels of all nodes and when they were listed; fetched on demand."""
        self._worker: Worker[ServiceKey] = Worker(client, self._sync, PACE, log=log, failure_event="announced_not_written")
        self._updater = StatusUpdater(client, SERVICES.raw(), PatchKind.STRATEGIC)
        self._reports: dict[str, Store[Report]] = {}
        self._watches: list[OptionalWatch[Report]] = []
        for resource, protocol in PROTOCOLS:
            store = Store[Report]()
            self._reports[protocol] = store
            store.follow(lambda cached: (cached.service, cached.node, cached.peers), partial(self._on_report, protocol))
            self._watches.append(
                OptionalWatch(
                    client,
                    resource.reduced(report),
                    store,
                    namespace=configuration.namespace,
                    dirty=asyncio.Event(),
                    fingerprint=lambda cached: cached.service,
                    others_synced=lambda: not stores.unsynced,
                    consequence="Services get no Announced condition",
                    log=log,
                )
            )
        self._pods = stores.pods
        self._pod_watch = OptionalWatch(
            client,
            PODS.raw().reduced(pod_view),
            self._pods,
            namespace=configuration.namespace,
            dirty=asyncio.Event(),
            fingerprint=lambda pod: (pod.node, pod.running),
            others_synced=lambda: not stores.unsynced,
            consequence="the Announced condition does not notice a crashed speaker on a healthy node",
            log=log,
        )
        stores.services.follow(
            lambda service: (service.recorded.addresses, service.announced, service.load_balancer), self._enqueue
        )

    def restored(self) -> None:
        """Forget the versions of our writes, because etcd was restored."""
        self._written.clear()

    def tasks(self) -> Iterator[tuple[str, Callable[[], Awaitable[None]]]]:
        """Yield the name and coroutine function of each task."""
        yield "announced-conditions", self._worker.run
        yield "announced-again", self._recheck
        yield "announced-speaker-pods", self._pod_watch.run
        for protocol, watch in zip(self._reports, self._watches, strict=True):
            yield f"announced-by-{protocol.replace(' ', '-').lower()}", watch.run

    def _on_report(self, protocol: str, key: ObjectKey) -> None:
        """Handle a new, changed or deleted report of a speaker."""
        service_before = self._claims.remove(key)
        if service_before is not None:
            self._enqueue(service_before)
        latest = self._reports[protocol].get(key)
        if latest is not None:
            self._claims.add(key, latest, protocol)
            self._enqueue(latest.service)

    def _enqueue(self, key: str) -> None:
        self._worker.request(ServiceKey(key))

    def _enqueue_all(self) -> None:
        for key in self._stores.services.snapshot():
            self._enqueue(key)

    async def _recheck(self) -> None:
        """Recheck unannounced Services periodically, and all Services when leadership or _can_decide() changes."""
        active = False
        while True:
            self._refresh_cluster_facts()
            self._refresh_speakers()
            was_active = active
            active = self._leads() and self._can_decide()
            self._enqueue_due()
            if active != was_active:
                self._enqueue_all()
            await asyncio.sleep(STEP_S)

    def _enqueue_due(self) -> None:
        now = asyncio.get_running_loop().time()
        due_services = [key for key, due_at in self._due.items() if due_at <= now]
        for key in due_services:
            if key in self._unannounced_since:
                self._due[key] = now + RECHECK_S
                self._enqueue(key)
            else:
                del self._due[key]

    def _refresh_cluster_facts(self) -> None:
        """Update whether any speaker is running, and whether any node is eligible."""
        has_states = any(state.node for state in self._stores.node_stores.states.snapshot().values())
        self._site.any_state_seen |= has_states
        # Missing ConfigurationStates prove nothing until one was seen: MetalLB's speakers have them only since 0.15.3.
        would_have_states = self._site.any_state_seen
        shows_life = has_states or bool(self._claims.services)
        self._site.any_speaker_running = shows_life or not would_have_states
        nodes = self._stores.node_stores.nodes.snapshot().values()
        honour = self._honour_exclude_label()
        excluded = (node_obstacle(has_exclude_label=node.excluded, honour_exclude_label=honour) for node in nodes)
        self._site.any_node_eligible = not nodes or not all(excluded)

    def _honour_exclude_label(self) -> bool:
        return not any(pod.ignores_exclude_label for pod in self._pods.snapshot().values())

    def _refresh_speakers(self) -> None:
        """Update the state of the speakers, and recheck the Services of the nodes where it changed."""
        node_stores = self._stores.node_stores
        if not (node_stores.nodes.synced and node_stores.states.synced and self._pods.synced):
            return
        nodes = node_stores.nodes.snapshot().values()
        states = node_stores.states.snapshot().values()
        pods = self._pods.snapshot().values()
        old = self._site.speakers
        new = speakers_of(nodes, states, [(pod.node, pod.running) for pod in pods])
        self._site.speakers = new
        nodes_in_rollout = {pod.node for pod in pods if pod.in_rollout}
        self._site.in_rollout = bool(nodes_in_rollout - new.unreachable)
        if self._site.in_rollout:
            self._site.rollout_seen_at = asyncio.get_running_loop().time()
        if old is None:
            self._enqueue_all()
        elif new != old:
            changed_nodes = _changed_nodes(old, new)
            for service in self._claims.services:
                if any(claim.node in changed_nodes for claim in self._claims.of(service)):
                    self._enqueue(service)

    def _can_decide(self) -> bool:
        """Return whether a missing report proves anything: all reports are synced, and a speaker has been seen."""
        all_granted = all(watch.granted for watch in self._watches)
        all_synced = all(store.synced for store in self._reports.values())
        any_speaker_seen = self._claims.any_seen or self._site.any_state_seen
        return all_granted and all_synced and any_speaker_seen

    def _reports_forbidden(self) -> bool:
        """Return whether RBAC has refused to list one kind of report."""
        for store, watch in zip(self._reports.values(), self._watches, strict=True):
            if store.synced and not watch.granted:
                return True
        return False

    async def _sync(self, key: ServiceKey) -> None:
        """Write the condition of a Service if it must change."""
        service = self._stores.service(key)
        if service is None or not self._leads():
            self._unannounced_since.pop(key, None)
            self._written.pop(key, None)
            return
        current = service.announced
        if key in self._written:
            written_version, written_condition = self._written[key]
            if is_later(written_version, service.version):
                current = written_condition  # The watch does not show our last write yet.
        desired = await self._desired(service, current)
        if desired == current:
            return
        with suppress(NotFound):  # Deleted; the watch will report it.
            detailed = await self._in_detail(service, desired)
            version = await self._write(service, current, desired)
            self._written[key] = (version, desired)
            if detailed is not None and detailed.announced is False:
                about = reference(key, service.uid, service.version)
                self._recorder.emit(about, "Warning", "notAnnounced", note(service, detailed))

    async def _desired(self, service: Service, current: AnnouncedCondition | None) -> AnnouncedCondition | None:
        """Return the desired condition; during the grace period, the current one."""
        if not service.recorded.addresses or not self._is_ours(service):
            self._unannounced_since.pop(service.key, None)
            return None
        if self._site.speakers is None:
            return current
        config = self._configuration.compiled.config
        evidence = evaluate(self._claims.of(service.key), self._site.speakers)
        # A Service taken over from MetalLB is written to only if something is wrong with it.
        untouched = current is None and service.recorded.condition is None
        presumed_announced = untouched and bool(evidence.unverified)
        if evidence.confirmed or presumed_announced:
            self._unannounced_since.pop(service.key, None)
            if untouched:
                return None
            return condition_for(service, Facts(evidence=evidence, config=config))
        if not self._can_decide():
            return None if self._reports_forbidden() else current

        now = asyncio.get_running_loop().time()
        unannounced_since = self._unannounced_since.setdefault(service.key, now)
        if now - unannounced_since < GRACE_S:
            self._due[service.key] = unannounced_since + GRACE_S
            return current
        if evidence.unverified or evidence.session_down:
            return condition_for(service, Facts(evidence=evidence, config=config))

        # A recent rollout counts too: no Pod shows it until the new one is created, nor from its readiness until it reports.
        was_announced = current is not None and current.announced is not False
        lost_in_rollout = was_announced and self._site.rollout_seen_at >= unannounced_since - GRACE_S
        rollout_ends = unannounced_since + ROLLOUT_S
        rollout_explains_it = self._site.in_rollout or lost_in_rollout
        rollout = rollout_explains_it and now < rollout_ends
        if rollout:
            self._due[service.key] = rollout_ends
        facts = Facts(
            rollout=rollout,
            evidence=evidence,
            config=config,
            advertisements_synced=self._stores.validated_synced,
            any_speaker_running=self._site.any_speaker_running,
            any_node_eligible=self._site.any_node_eligible,
            ready=await self._has_endpoints(service.key),
            sharer_announced=service.sharing.different_pods and self._is_sharer_announced(service, self._site.speakers),
        )
        return condition_for(service, facts)

    def _is_sharer_announced(self, service: Service, speakers: Speakers) -> bool:
        addresses = set(service.recorded.addresses)
        for candidate in self._stores.services.snapshot().values():
            has_same_key = candidate.sharing.key == service.sharing.key
            is_sharer = has_same_key and not addresses.isdisjoint(candidate.recorded.addresses)
            if is_sharer and evaluate(self._claims.of(candidate.key), speakers).confirmed:
                return True
        return False

    def _is_ours(self, service: Service) -> bool:
        return service.load_balancer and serves(self._lb_class, service.load_balancer_class)

    async def _endpoints(self, key: ServiceKey) -> Sequence[objects.Endpoint] | None:
        """Return the ready or serving endpoints of a Service; None if RBAC forbids listing them."""
        namespace, _, name = key.partition("/")
        try:
            slices, _ = await self._client.list(
                ENDPOINT_SLICES, namespace=namespace, label_selector=f"{SERVICE_NAME_LABEL}={name}"
            )
        except Forbidden:
            return None
        endpoints: list[objects.Endpoint] = []
        for endpoint_slice in slices:
            endpoints += endpoint_slice.endpoints or ()
        return [endpoint for endpoint in endpoints if endpoint.is_usable]

    async def _has_endpoints(self, key: ServiceKey) -> bool | None:
        endpoints = await self._endpoints(key)
        return None if endpoints is None else bool(endpoints)

    async def _serving_nodes(self, key: ServiceKey) -> frozenset[str] | None:
        endpoints = await self._endpoints(key)
        if endpoints is None:
            return None
        return frozenset(endpoint.node_name for endpoint in endpoints if endpoint.node_name)

    async def _in_detail(self, service: Service, desired: AnnouncedCondition | None) -> AnnouncedCondition | None:
        """Return the condition for the Event, with per-node reasons if the nodes differ."""
        if desired is None or desired.reason != NO_CANDIDATE:
            return desired
        namespace, _, name = service.key.partition("/")
        try:
            view = await self._client.get(SERVICES, name, namespace)
            labels = await self._labels_of_nodes()
        except Forbidden:
            return desired
        is_local = view.spec.external_traffic_policy == "Local"
        serving = await self._serving_nodes(service.key) if is_local else None
        node_views = self._stores.node_stores.nodes.snapshot().values()
        nodes = Nodes(
            labels=labels,
            serving=serving,
            honour_exclude_label=self._honour_exclude_label(),
            network_unavailable=frozenset(node.key for node in node_views if node.network_unavailable),
            owners=node_addresses.owners((NodeName(node.key), node.addresses) for node in node_views),
        )
        reasons = refusals(service, self._configuration.compiled.config, nodes)
        return replace(desired, message=f"not announced: {reasons}") if reasons else desired

    async def _labels_of_nodes(self) -> Mapping[str, Mapping[str, str]]:
        """Return the labels of all nodes. Cached briefly: too large to watch, and too costly to list per Service."""
        now = asyncio.get_running_loop().time()
        if self._labels is not None:
            listed_at, labels = self._labels
            if now - listed_at <= RECHECK_S:
                return labels
        listing = await self._client.list_all(NODES)
        labels = {}
        for node in listing.items:
            labels[node.metadata.name] = node.metadata.labels or {}
        self._labels = (now, labels)
        return labels

    async def _write(self, service: Service, current: AnnouncedCondition | None, desired: AnnouncedCondition | None) -> str:
        """Write or remove our condition and keep those of others; return the Service's new version."""
        namespace, _, name = service.key.partition("/")
        ours = {"type": observe.ANNOUNCED}
        if desired is None:
            ours["$patch"] = "delete"
        else:
            transitioned = current is None or current.announced != desired.announced
            transition_time = timestamp() if transitioned else ""
            ours |= condition(desired, transition_time)

        def replacement(document: Mapping[str, Any]) -> Mapping[str, Any]:
            status = dict(document.get("status", {}))
            conditions = status.get("conditions") or []
            by_type = {entry.get("type"): entry for entry in conditions}
            ours_before = by_type.pop(observe.ANNOUNCED, {})
            if desired is not None:
                by_type[observe.ANNOUNCED] = {**ours_before, **ours}
            status["conditions"] = list(by_type.values())
            return {**document, "status": status}

        patch = {"metadata": {"uid": service.uid}, "status": {"conditions": [ours]}}
        return await self._updater.write(name, namespace, patch, replacement)


def _claims_in(cached: Report, protocol: str) -> tuple[Claim, ...]:
    if protocol == "BGP":
        return tuple(Claim(cached.node, peer) for peer in cached.peers)
    return (Claim(cached.node),)


def _changed_nodes(old: Speakers, new: Speakers) -> set[str]:
    """Return the nodes whose reports may now prove something else."""
    changed = set()
    for node in {*old.nodes, *new.nodes, *old.stopped, *new.stopped, *old.sessions, *new.sessions}:
        speaker_changed = old.why_down(node) != new.why_down(node)
        sessions_changed = old.sessions.get(node) != new.sessions.get(node)
        if speaker_changed or sessions_changed:
            changed.add(node)
    return changed


def condition(desired: AnnouncedCondition, transition_time: str) -> dict[str, str]:
    """Return the condition as JSON; `transition_time` is empty unless its status changes."""
    fields = {
        "status": "Unknown" if desired.announced is None else str(desired.announced),
        "reason": desired.reason,
        "message": desired.message,
    }
    if transition_time:
        fields["lastTransitionTime"] = transition_time
    return fields
