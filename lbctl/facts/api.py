"""Reads facts from the API server, kind by kind: a denied list affects only the results that depend on it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, Final

from config.text import MESSAGE_MAX, sanitize
from controller.gateways.observe import GATEWAYS
from controller.speaker_state import speaker_running
from lbctl.documents.trees import objects_at
from lbctl.facts.model import Announcement, Daemon, Event, Facts, NamespacedFacts, ReadFailure, Transition
from lbctl.facts.rollout import REVISION_LABEL, component_of, owner_of
from metallb_py.kube import resources
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound, Unauthorized, Unreachable
from metallb_py.kube.objects import KeyedObject, RawObject
from metallb_py.kube.resources import Resource

CONFIG_KINDS: Final = ("IPAddressPool", "L2Advertisement", "BGPAdvertisement", "BGPPeer", "BFDProfile", "Community")
STATES: Final = resources.resource_of("ConfigurationState")
STATUS_PORTS: Final = ("metricshttps", "monitoring", "metrics")
"""The name of the port of /metrics and /status, here and in MetalLB's manifests."""
USUAL_WAITS: Final = frozenset({"ContainerCreating", "PodInitializing"})
"""The reasons for which a container waits when nothing is wrong."""


class _Reader:
    """Lists resources, and records the failures."""

    def __init__(self, client: KubeClient, namespace: str) -> None:
        self._client = client
        self._namespace = namespace
        self.read_failures: list[ReadFailure] = []
        self.partial: dict[str, tuple[Any, ...]] = {}
        self.answered = False
        self.failure: KubeError | None = None

    async def all[T: KeyedObject](
        self, resource: Resource[T], where: str | None, field_selector: str = ""
    ) -> tuple[T, ...] | None:
        """Return all objects of a kind, or None. Without cluster-wide permission, one namespace is read into `partial`."""
        try:
            return await self._list(resource, where, field_selector)
        except Forbidden as error:
            forbidden = error
        except KubeError as error:
            if isinstance(error, (Unreachable, Unauthorized)):
                self.failure = self.failure or error
            crd_missing = isinstance(error, NotFound)
            self.read_failures.append(
                ReadFailure(f"{resource.kind} objects", _reason(error, resource), crd_missing, resource.kind)
            )
            cannot_exist = crd_missing and resource.kind in CONFIG_KINDS
            return () if cannot_exist else None
        unread = f"{resource.kind} objects"
        if where is None and resource.namespaced:
            with suppress(KubeError):
                self.partial[resource.kind] = await self._list(resource, self._namespace)
                unread += f" outside namespace {self._namespace}"
        self.read_failures.append(ReadFailure(unread, _reason(forbidden, resource), source=resource.kind))
        return None

    async def events(self, lb_namespace: str) -> tuple[RawObject, ...] | None:
        """Return the Events of Services, Nodes and Namespaces, and those in the installation's namespace.

        Workloads leave tens of thousands of others. The Events of objects without a namespace are in `default`.
        """
        scopes = ((None, _about("Service")), ("default", _about("Node")), ("default", _about("Namespace")), (lb_namespace, ""))
        by_key: dict[str, RawObject] = {}
        for where, selector in scopes:
            listed = await self.all(resources.EVENTS, where, selector)
            if listed is None:
                return None
            by_key.update((event.key, event) for event in listed)
        return tuple(by_key.values())

    async def _list[T: KeyedObject](self, resource: Resource[T], where: str | None, field_selector: str = "") -> tuple[T, ...]:
        listing = await self._client.list_all(resource, namespace=where, field_selector=field_selector)
        self.answered = True
        for malformed in listing.undecoded:
            self.read_failures.append(ReadFailure(f"{resource.kind} {sanitize(malformed.key)}", sanitize(malformed.problem)))
        return tuple(listing.items)


def _about(kind: str) -> str:
    return f"involvedObject.kind={kind}"


def _reason(error: KubeError, resource: Resource[Any]) -> str:
    match error:
        case Forbidden():
            return f"no permission to list {resource.plural}"
        case NotFound():
            return f"the {resource.kind} CRD is not installed"
        case _:
            return sanitize(error.message, MESSAGE_MAX)


def cluster_name(credentials: Credentials) -> str:
    """Return the kubeconfig context and the API server's URL."""
    access = credentials.access
    return f"{access.context} ({access.server})" if access.context else access.server


def kinds(lb_namespace: str) -> Mapping[str, tuple[Resource[Any], str | None]]:
    """Return every kind to read, with its namespace; None means all."""
    core = (resources.SERVICES, resources.ENDPOINT_SLICES, resources.NODES, resources.NAMESPACES, resources.EVENTS)
    cluster_wide: tuple[Resource[Any], ...] = (*core, GATEWAYS)
    namespaced = (resources.PODS.raw(), STATES, resources.SERVICE_L2_STATUSES, resources.SERVICE_BGP_STATUSES)
    configured = (resources.resource_of(kind) for kind in CONFIG_KINDS)
    everywhere = {resource.kind: (resource, None) for resource in cluster_wide}
    in_installation = {resource.kind: (resource, lb_namespace) for resource in (*namespaced, *configured)}
    return everywhere | in_installation


async def read(client: KubeClient, *, lb_namespace: str, namespace: str) -> Facts:
    """Read all facts once. `lb_namespace` is that of the installation, `namespace` the one that the user asks about.

    Raises:
        KubeError: the API server is unreachable, or rejects the credentials.
    """
    reader = _Reader(client, namespace)
    tasks: dict[str, asyncio.Task[tuple[Any, ...] | None]] = {}
    async with asyncio.TaskGroup() as group:
        for kind, (resource, where) in kinds(lb_namespace).items():
            if kind == resources.EVENTS.kind:
                tasks[kind] = group.create_task(reader.events(lb_namespace))
            elif kind != GATEWAYS.kind:  # Those are read below, and only if the controller serves them.
                tasks[kind] = group.create_task(reader.all(resource, where))
    if reader.failure is not None and not reader.answered:
        raise reader.failure
    by_kind = {kind: task.result() for kind, task in tasks.items()}
    daemons = _parse_all(by_kind["Pod"], parse_daemon) or ()
    if any(daemon.is_on("gateway-addresses") for daemon in daemons):
        by_kind[GATEWAYS.kind] = await reader.all(GATEWAYS, None)
    in_namespace = facts_of(reader.partial, lb_namespace)
    facts = facts_of(by_kind, lb_namespace, reader.read_failures)
    partial = NamespacedFacts(namespace, in_namespace.services, in_namespace.slices, in_namespace.events)
    facts = replace(facts, partial=partial, read_at=time.time())
    return await with_events_of(client, facts, [GATEWAYS.kind] if facts.gateways else [])


async def with_events_of(client: KubeClient, facts: Facts, object_kinds: Iterable[str]) -> Facts:
    """Return the facts with the Events of further kinds of object. Each kind makes the API server go through all Events."""
    for kind in object_kinds:
        if facts.events is None:
            break
        try:
            listing = await client.list_all(resources.EVENTS, field_selector=_about(kind))
        except KubeError as error:
            return facts.with_statuses((), [ReadFailure(f"the Events of {kind} objects", _reason(error, resources.EVENTS))])
        events = {*facts.events, *(_parse_all(listing.items, parse_event) or ())}
        facts = replace(facts, events=tuple(sorted(events)))
    return facts


async def read_daemons(client: KubeClient, lb_namespace: str) -> tuple[Daemon, ...]:
    """Read only the controller and speaker Pods.

    Raises:
        KubeError: they could not be listed.
    """
    pods = await client.list_all(resources.PODS.raw(), namespace=lb_namespace)
    return _parse_all(pods.items, parse_daemon) or ()


async def try_list[T: KeyedObject](
    client: KubeClient, resource: Resource[T], namespace: str | None = None, **selectors: str
) -> tuple[T, ...] | None:
    """Return the objects of a kind that a result can do without; None if they cannot be listed."""
    try:
        listing = await client.list_all(resource, namespace=namespace, **selectors)
    except KubeError:
        return None
    return tuple(listing.items)


def facts_of(
    by_kind: Mapping[str, tuple[Any, ...] | None], lb_namespace: str, read_failures: Iterable[ReadFailure] = ()
) -> Facts:
    """Build Facts from objects by kind; None stands for a kind that could not be read. Pure."""
    events = _parse_all(by_kind.get("Event"), parse_event)
    return Facts(
        lb_namespace=lb_namespace,
        services=by_kind.get("Service"),
        slices=by_kind.get("EndpointSlice"),
        nodes=by_kind.get("Node"),
        namespaces=by_kind.get("Namespace"),
        daemons=_parse_all(by_kind.get("Pod"), parse_daemon),
        configuration={kind: by_kind.get(kind) for kind in CONFIG_KINDS},
        states=by_kind.get("ConfigurationState"),
        gateways=by_kind.get("Gateway"),
        layer2=_parse_all(by_kind.get("ServiceL2Status"), lambda status: parse_announcement(status, "interfaces")),
        bgp=_parse_all(by_kind.get("ServiceBGPStatus"), lambda status: parse_announcement(status, "peers")),
        events=None if events is None else tuple(sorted(events)),
        read_failures=tuple(sorted(read_failures)),
    )


def _parse_all[U](objects: Iterable[RawObject] | None, parse: Callable[[Mapping[str, Any]], U | None]) -> tuple[U, ...] | None:
    """Apply `parse` to all objects, skipping malformed ones."""
    if objects is None:
        return None
    results = []
    for raw in objects:
        try:
            parsed = parse(raw.document)
        except TypeError, ValueError, AttributeError, KeyError:
            continue
        if parsed is not None:
            results.append(parsed)
    return tuple(results)


def parse_daemon(pod: Mapping[str, Any]) -> Daemon | None:
    """Return the Daemon for a metallb-py or MetalLB Pod; None for any other."""
    metadata = pod["metadata"]
    spec = pod.get("spec") or {}
    status = pod.get("status") or {}
    labels = metadata.get("labels") or {}
    component = component_of(labels)
    if not component or status.get("phase") in {"Succeeded", "Failed"}:
        return None
    containers = {container.get("name"): container for container in objects_at(spec, "containers")}
    container = containers.get(component, {})
    changed_at = metadata.get("deletionTimestamp") or metadata.get("creationTimestamp")
    variables = {variable.get("name"): variable.get("value") for variable in container.get("env") or ()}
    return Daemon(
        component=component,
        node=str(spec.get("nodeName") or ""),
        pod=metadata["name"],
        ready=is_ready(status) and not metadata.get("deletionTimestamp"),
        port=_status_port(container),
        arguments=tuple(map(str, container.get("args") or ())),
        image=str(container.get("image") or ""),
        running=speaker_running(pod),
        problem=sanitize(_daemon_problem(status, container), MESSAGE_MAX),
        meant_for=_meant_for(spec),
        owner=owner_of(pod),
        revision=str(labels.get(REVISION_LABEL) or ""),
        transition=_transition(metadata, status),
        transition_at=datetime.fromisoformat(changed_at).timestamp() if changed_at else 0.0,
        bgp_mode=str(variables.get("METALLB_BGP_TYPE") or ""),
        has_memberlist="METALLB_NODE_NAME" not in variables or "METALLB_ML_BIND_ADDR" in variables,
    )


def _transition(metadata: Mapping[str, Any], status: Mapping[str, Any]) -> Transition:
    if metadata.get("deletionTimestamp"):
        return Transition.STOPPING
    if is_ready(status):
        return Transition.NONE
    containers = status.get("containerStatuses") or ()
    if not containers and pod_problem(status):  # It cannot be scheduled.
        return Transition.NONE
    if any(_has_failed(container) for container in containers):
        return Transition.NONE
    return Transition.STARTING


def _has_failed(container: Mapping[str, Any]) -> bool:
    state = container.get("state") or {}
    if container.get("restartCount") or "terminated" in state:
        return True
    return "waiting" in state and state["waiting"].get("reason") not in USUAL_WAITS


def is_ready(status: Mapping[str, Any]) -> bool:
    """Return whether the status of a Pod has the condition Ready."""
    conditions = status.get("conditions") or ()
    states = {condition.get("type"): condition.get("status") for condition in conditions}
    return states.get("Ready") == "True"


def _status_port(container: Mapping[str, Any]) -> int:
    """Return the port of /status; 0 if the container declares none."""
    ports = container.get("ports") or ()
    numbers = {port.get("name"): port.get("containerPort", 0) for port in ports}
    for name in STATUS_PORTS:
        if name in numbers:
            return int(numbers[name])
    return 0


def _daemon_problem(status: Mapping[str, Any], container: Mapping[str, Any]) -> str:
    """Return why a daemon does not run. A localhost/ image must be loaded, which the kubelet's pull error does not say."""
    problem = pod_problem(status)
    if "ImagePull" in problem and str(container.get("image")).startswith("localhost/"):
        return f"its node lacks the image (load it there, as with `make deploy NODES=…`); {problem}"
    return problem


def pod_problem(status: Mapping[str, Any]) -> str:
    """Return what the scheduler or the kubelet says about a Pod that does not run."""
    for condition in status.get("conditions") or ():
        if condition.get("type") == "PodScheduled" and condition.get("status") == "False":
            why = condition.get("message") or condition.get("reason")
            return f"it cannot be scheduled: {why}"
    for container in status.get("containerStatuses") or ():
        state = container.get("state") or {}
        if "running" in state:
            continue
        last_state = container.get("lastState") or {}
        termination = state.get("terminated") or last_state.get("terminated")
        if termination:
            return _describe_exit(container["name"], termination)
        if waiting := state.get("waiting"):
            parts = (waiting.get("reason"), waiting.get("message"))
            why = ": ".join(part for part in parts if part)
            return f"container {container['name']} waits: {why}"
    return ""


def _describe_exit(container: str, termination: Mapping[str, Any]) -> str:
    reason = termination.get("reason") or "Error"
    description = f"container {container} exited with status {termination.get('exitCode')} ({reason})"
    message = termination.get("message") or ""
    _, _, last_line = message.strip().rpartition("\n")
    if last_line and reason != "OOMKilled":  # The last line of a process that was killed does not say why.
        return f"{description}: {last_line}"
    return description


def _meant_for(spec: Mapping[str, Any]) -> str:
    """Return the node to which the DaemonSet controller has pinned a Pod."""
    required = "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution"
    for term in objects_at(spec, f"{required}.nodeSelectorTerms"):
        for requirement in objects_at(term, "matchFields"):
            if requirement.get("operator") == "In" and requirement.get("values"):
                return str(requirement["values"][0])
    return ""


def parse_announcement(document: Mapping[str, Any], field: str) -> Announcement | None:
    """Return the Announcement in a ServiceL2Status or ServiceBGPStatus."""
    status = document.get("status") or {}
    if not status.get("node"):
        return None  # Created, but not written yet.
    names = []
    for entry in status.get(field) or ():
        name = entry["name"] if isinstance(entry, Mapping) else entry  # Interfaces are objects, and peers are strings.
        names.append(str(name))
    service = f"{status['serviceNamespace']}/{status['serviceName']}"
    return Announcement(service, str(status["node"]), tuple(names))


def parse_event(event: Mapping[str, Any]) -> Event:
    """Return the relevant fields of an Event."""
    involved = event.get("involvedObject") or {}
    series = event.get("series") or {}
    source = event.get("source") or {}
    at = series.get("lastObservedTime") or event.get("lastTimestamp") or event.get("eventTime")
    parts = (involved.get("namespace"), involved.get("name"))
    name = "/".join(part for part in parts if part)
    return Event(
        at=str(at or event["metadata"].get("creationTimestamp") or ""),
        object=f"{involved.get('kind', '?')} {name}",
        type=str(event.get("type") or "Normal"),
        reason=str(event.get("reason") or ""),
        note=str(event.get("message") or ""),
        count=int(series.get("count") or event.get("count") or 1),
        by=str(source.get("component") or event.get("reportingComponent") or ""),
        first_at=str(event.get("firstTimestamp") or ""),
    )
