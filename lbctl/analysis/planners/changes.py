"""Predicts how a change affects existing Services, by running the planners on the cluster before and after it. Pure.

`lbctl diff` and `lbctl what-if` show the result.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

import msgspec

from config.model import EXCLUDE_LABEL, ServiceKey
from config.rules import MAINTENANCE
from controller.decide.decision import Decision as Allocation
from controller.decide.plan import Planner
from controller.observe import ALLOCATED_FROM_POOL
from lbctl.analysis.planners.bgp_routes import BgpSimulator, NodesByPeer, errors, reported_site
from lbctl.analysis.planners.prediction import (
    ElectionSimulator,
    compiled,
    compiled_after,
    lb_class,
    show_controller,
)
from lbctl.analysis.planners.succession import Succession
from lbctl.facts.api import kinds
from lbctl.facts.model import Facts
from metallb_py.kube import objects
from speaker.decide.plan import Decision

LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
PLACEHOLDERS: Final = {"IPv4": "192.0.2.0", "IPv6": "2001:db8::"}
"""Cluster IPs for a Service that does not exist yet: only their family matters."""
NODE_STATES: Final = ("down", "drained", "maintenance")


@dataclass(frozen=True, slots=True)
class ServiceState:
    """A Service's external IPs, its layer 2 node, and the nodes that advertise it to each BGPPeer."""

    addresses: tuple[str, ...] = ()
    node: str | None = None
    routers: NodesByPeer = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Effect:
    """The change for one Service. `why` is the planner's reason; `why_routers` has one for each BGPPeer whose nodes change."""

    service: str
    before: ServiceState
    after: ServiceState
    why: str
    why_routers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Outcome:
    """All effects of a change, and the configuration errors that it introduces.

    `unsure` are existing errors: the daemons use the last valid version, which only they know. `unasked` are nodes whose
    speakers were not queried, and whose BGP sessions are all assumed to be possible.
    """

    effects: tuple[Effect, ...]
    problems: tuple[str, ...] = ()
    unsure: tuple[str, ...] = ()
    unasked: tuple[str, ...] = ()


def outcome(before: Facts, after: Facts) -> Outcome | None:
    """Return the effects of going from one state of the cluster to the other; None if too little could be read."""
    controller = Planner(lb_class(before))
    speakers = ElectionSimulator.of(before)
    routing = BgpSimulator()
    if speakers is None or not before.has_all_config:
        return None
    last = compiled(before)
    configured = compiled_after(after, last.valid)
    show_controller(controller, before, last)
    old_ips = dict(controller.decisions)
    old_election = speakers.decide(before)
    old_routes = routing.decide(before, speakers.world)
    show_controller(controller, after, configured)
    new_ips = controller.decisions
    new_election = speakers.decide(_with_addresses(after, new_ips))
    new_routes = routing.decide(after, speakers.world)
    effects = []
    for key in sorted({*old_ips, *new_ips}):
        old = _state(old_ips.get(key), old_election.get(key), old_routes.of(key))
        new = _state(new_ips.get(key), new_election.get(key), new_routes.of(key))
        if old != new or key not in old_ips:
            why_routers = new_routes.why(key, old.routers, new.routers)
            why = _why(old, new, new_ips.get(key), new_election.get(key))
            if not why:
                why = next(iter(why_routers.values()), "")
            effects.append(Effect(key, old, new, why, why_routers))
    unsure = dict.fromkeys((*errors(last.problems), *old_routes.invalid))
    problems_before = {*unsure, *old_routes.refused}
    problems_after = dict.fromkeys((*errors(configured.problems), *new_routes.invalid, *new_routes.refused))
    introduced = tuple(problem for problem in problems_after if problem not in problems_before)
    unasked = tuple(node for node in new_routes.places if reported_site(node, after) is None)
    return Outcome(tuple(effects), introduced, tuple(unsure), unasked)


def _with_addresses(facts: Facts, decided: Mapping[ServiceKey, Allocation]) -> Facts:
    """Return the facts with the controller's allocations written to the Services."""
    written = []
    for service in facts.services or ():
        decision = decided.get(ServiceKey(service.key))
        written.append(service if decision is None else _with_allocation(service, decision))
    return replace(facts, services=tuple(written))


def _with_allocation(service: objects.Service, decision: Allocation) -> objects.Service:
    annotations = dict(service.metadata.annotations or {})
    if decision.recorded.pool:
        annotations[ALLOCATED_FROM_POOL] = str(decision.recorded.pool)
    return with_ips(service, decision.recorded.addresses, annotations)


def with_ips(service: objects.Service, ips: Iterable[object], annotations: Mapping[str, str]) -> objects.Service:
    """Return a Service with these IPs in its status, and with these annotations."""
    entries = tuple(objects.LoadBalancerIngress(ip=str(ip)) for ip in ips)
    status = objects.ServiceStatus(load_balancer=objects.LoadBalancerStatus(ingress=entries))
    return msgspec.structs.replace(_edited(service, annotations=annotations), status=status)


def _state(allocated: Allocation | None, elected: Decision | None, routers: NodesByPeer) -> ServiceState:
    addresses = () if allocated is None else tuple(map(str, allocated.recorded.addresses))
    node = None
    if elected is not None and addresses:
        node = elected.winner
    return ServiceState(addresses, node, routers)


def _why(old: ServiceState, new: ServiceState, allocated: Allocation | None, elected: Decision | None) -> str:
    """Return the reason for the change; empty if it affects only BGP."""
    if allocated is None:
        return "the Service is deleted"
    if old.addresses != new.addresses or elected is None:
        return allocated.detail
    if old.node == new.node and old.routers != new.routers:
        return ""
    if elected.winner is None:
        return elected.detail
    return f"{elected.winner} is elected{Succession(elected.ranking[1:])}"


def applied(facts: Facts, documents: Iterable[Mapping[str, Any]]) -> Facts:
    """Return the facts after `kubectl apply`: fields that an earlier apply set and this one omits are removed."""
    by_key = _documents(facts)
    for document in documents:
        key = _key(document, facts)
        live = by_key.get(key) or _new_object(document)
        by_key[key] = _merged(live, document)
    return _facts(facts, by_key)


def deleted(facts: Facts, documents: Iterable[Mapping[str, Any]]) -> Facts:
    """Return the facts after `kubectl delete`."""
    gone = {_key(document, facts) for document in documents}
    remaining = {key: document for key, document in _documents(facts).items() if key not in gone}
    return _facts(facts, remaining)


Key = tuple[str, str]
"""Kind, and namespace/name."""


def _documents(facts: Facts) -> dict[Key, Mapping[str, Any]]:
    """Return every object that a file may change, as JSON."""
    typed: dict[str, Sequence[Any]] = {
        "Service": facts.services or (),
        "Node": facts.nodes or (),
        "Namespace": facts.namespaces or (),
    }
    by_key: dict[Key, Mapping[str, Any]] = {}
    for kind, views in typed.items():
        for view in views:
            by_key[kind, view.key] = msgspec.to_builtins(view)
    untyped = {**facts.configuration, "Gateway": facts.gateways}
    for kind, listed in untyped.items():
        for raw in listed or ():
            by_key[kind, raw.key] = raw.document
    return by_key


def _key(document: Mapping[str, Any], facts: Facts) -> Key:
    kind = str(document.get("kind"))
    metadata = document["metadata"]
    if kind in {"Node", "Namespace"}:
        return kind, str(metadata["name"])
    default_namespace = facts.lb_namespace if kind in facts.configuration else "default"
    namespace = metadata.get("namespace") or default_namespace
    return kind, f"{namespace}/{metadata['name']}"


def _new_object(document: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the relevant API server defaults for a new object. It sorts as the most recently created."""
    if document.get("kind") != "Service":
        return {"metadata": {"creationTimestamp": "9999"}}
    spec = document.get("spec") or {}
    dual_stack = "DualStack" in str(spec.get("ipFamilyPolicy"))
    default_families = ["IPv4", "IPv6"] if dual_stack else ["IPv4"]
    families = spec.get("ipFamilies") or default_families
    ips = [PLACEHOLDERS[family] for family in families if family in PLACEHOLDERS]
    if not ips:
        ips = [PLACEHOLDERS["IPv4"]]
    return {"metadata": {"creationTimestamp": "9999"}, "spec": {"ipFamilies": families, "clusterIP": ips[0], "clusterIPs": ips}}


def _merged(live: Mapping[str, Any], document: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a live object after a document was applied to it. It keeps its status, and gets a new generation."""
    metadata = live.get("metadata", {})
    with_status = {**document, "status": live.get("status", {})}
    merged = _three_way(live, _last_applied(metadata), with_status)
    generation = metadata.get("generation") or 0
    merged["metadata"] = merged["metadata"] | {"generation": generation + 1, "resourceVersion": ""}
    return merged


def _last_applied(metadata: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the document that kubectl applied last; empty if there is none, or it is malformed."""
    annotations = metadata.get("annotations") or {}
    text = annotations.get(LAST_APPLIED)
    if not text:
        return {}
    try:
        last = json.loads(text)
    except ValueError:
        return {}
    return last if isinstance(last, Mapping) else {}


def _three_way(live: Mapping[str, Any], last: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any]:
    removed = last.keys() - new.keys()
    merged = {key: value for key, value in live.items() if key not in removed}
    for key, value in new.items():
        live_value = live.get(key)
        if isinstance(value, Mapping) and isinstance(live_value, Mapping):
            last_value = last.get(key)
            if not isinstance(last_value, Mapping):
                last_value = {}
            merged[key] = _three_way(live_value, last_value, value)
        else:
            merged[key] = value
    return merged


def _facts(facts: Facts, by_key: Mapping[Key, Mapping[str, Any]]) -> Facts:
    """Return the facts with these objects in place of their own. A kind that could not be read stays unknown."""

    def of(kind: str) -> tuple[Any, ...]:
        resource, _ = kinds(facts.lb_namespace)[kind]
        parsed = []
        for (its_kind, key), document in by_key.items():
            if its_kind == kind:
                namespace, _, name = key.rpartition("/")
                metadata = {**document["metadata"], "namespace": namespace, "name": name}
                parsed.append(resource.from_mapping({**document, "metadata": metadata}))
        return tuple(parsed)

    configuration = {}
    for kind, listed in facts.configuration.items():
        configuration[kind] = None if listed is None else of(kind)
    return replace(
        facts,
        services=None if facts.services is None else of("Service"),
        nodes=None if facts.nodes is None else of("Node"),
        namespaces=None if facts.namespaces is None else of("Namespace"),
        configuration=configuration,
        gateways=None if facts.gateways is None else of("Gateway"),
    )


def _edited[V: objects.View](view: V, **metadata: Any) -> V:
    """Return a modified copy without resourceVersion, because stores ignore an update with the same one."""
    new_metadata = msgspec.structs.replace(view.metadata, resource_version="", **metadata)
    return msgspec.structs.replace(view, metadata=new_metadata)


def _in_maintenance(view: objects.Node) -> objects.Node:
    labels = view.metadata.labels or {}
    annotations = view.metadata.annotations or {}
    if EXCLUDE_LABEL in labels:  # lbctl leaves such a Node as it is.
        return view
    return _edited(view, labels=labels | {EXCLUDE_LABEL: ""}, annotations=annotations | {MAINTENANCE: "lbctl"})


def with_node(facts: Facts, node: str, state: str) -> Facts:
    """Return the facts with a node `down`, `drained` of all but DaemonSet Pods, or in `maintenance`."""
    if state == "maintenance":
        nodes = []
        for view in facts.nodes or ():
            chosen = view.metadata.name == node
            nodes.append(_in_maintenance(view) if chosen else view)
        return replace(facts, nodes=tuple(nodes))
    all_slices = facts.slices or ()
    slices = tuple(_without_node(endpoint_slice, node) for endpoint_slice in all_slices)
    if state == "drained":
        return replace(facts, slices=slices)
    daemons = None
    if facts.daemons is not None:
        daemons = tuple(daemon for daemon in facts.daemons if daemon.node != node)
    return replace(facts, slices=slices, daemons=daemons, lost=facts.lost | {node})


def _without_node(endpoint_slice: objects.EndpointSlice, node: str) -> objects.EndpointSlice:
    endpoints = endpoint_slice.endpoints or ()
    remaining = tuple(endpoint for endpoint in endpoints if endpoint.node_name != node)
    if len(remaining) == len(endpoints):
        return endpoint_slice
    return msgspec.structs.replace(_edited(endpoint_slice), endpoints=remaining)
