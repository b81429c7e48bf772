"""Chooses the Pods of a dead node that fast failover may mark not ready, and whose connections may be redirected. Pure.

To *mark* a Pod is to set it not ready. That affects every Service that selects the Pod, of any type, so each can prevent it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from functools import cache, partial
from typing import Final, NamedTuple

import msgspec

from config.lb_class import serves as serves_class
from config.model import NodeName, ServiceKey
from config.text import user_text
from metallb_py.kube.objects import Endpoint, EndpointSlice, ObjectKey, Pod, Service
from speaker.bgp.advertising.replacements import replacements
from speaker.decide import election, sharing
from speaker.decide.failover_scope import ANNOTATION, Scope
from speaker.decide.peer_table import lacked_sessions
from speaker.decide.serving import Via, serves
from speaker.decide.sharing import Group
from speaker.decide.world import TrafficPolicy, World

DNS_PORT: Final = 53
"""The one UDP port whose Pods are marked at once.

Pods with other UDP ports are marked later, so that their flows survive a pause of the node. Any Pod can answer a DNS query.
"""

Services = Mapping[ObjectKey, Service]


class Candidate(msgspec.Struct, frozen=True):
    """A ready Pod on the dead node that fast failover considers setting not ready.

    `objection` says why its Services forbid it.
    """

    namespace: str
    name: str
    uid: str
    services: frozenset[ObjectKey]
    opted_in: bool
    objection: str
    udp: bool = False
    """Whether it may have UDP flows that should survive a pause."""
    local: bool = False
    """Whether it is behind a Local Service. A mark would take that Service from its node for longer than a pause lasts."""
    last_of_workload: bool = False
    """Whether no live node has a ready Pod of its workload. After a mark, traffic routed to just that version has no Pod."""


class _Judgement(NamedTuple):
    """What one Service means for setting its Pods not ready: why it forbids that, if so, and whether it is UDP or Local."""

    objection: str
    udp: bool
    local: bool


class _ServedServices(NamedTuple):
    """Among Services that share an IP, those with externalTrafficPolicy Local that have an endpoint on one node."""

    services: frozenset[ServiceKey]
    also_on: frozenset[NodeName]
    """The nodes on which all of them have an endpoint that is not terminating."""


def _served_by(group: Group, _world: World, node: NodeName) -> _ServedServices | None:
    local_services = [service for service in group.services if service.policy is TrafficPolicy.LOCAL]
    served = [service for service in local_services if node in service.ready_nodes]
    if not served:
        return None
    lasting = [frozenset(service.ready_nodes) - service.terminating_nodes for service in served]
    keys = frozenset(service.key for service in served)
    return _ServedServices(keys, also_on=frozenset.intersection(*lasting))


class PodSelection:
    """Selects the Pods of one dead node that may be set not ready.

    Endpoints on other `unreachable` nodes do not count as remaining.
    """

    def __init__(self, node: str, unreachable: AbstractSet[str], services: Services, world: World, lb_class: str) -> None:
        self._node = NodeName(node)
        self._lost = {node, *unreachable}
        self._services = services
        self._world = world
        self._lb_class = lb_class

    def affected(self, slices: Iterable[EndpointSlice], scope: Scope) -> set[ObjectKey]:
        """Return the Services that fast failover covers and that have a ready endpoint on the dead node."""
        on_node = {endpoint_slice.service_key for endpoint_slice in slices if self._is_ready_on_node(endpoint_slice)}
        return {key for key in on_node if self._in_scope(self._services.get(key), scope)}

    def _is_ready_on_node(self, endpoint_slice: EndpointSlice) -> bool:
        return any(endpoint.node_name == self._node for endpoint in _ready(endpoint_slice))

    def opts_in(self, service: ObjectKey) -> bool:
        """Return whether a Service asks for fast failover with its annotation."""
        return _setting(self._services[service]) == "true"

    def candidates(self, slices: Iterable[EndpointSlice], scope: Scope) -> Iterator[Candidate]:
        """Yield the dead node's ready Pods that fast failover covers, each with any reason to leave it ready."""
        selected_by: dict[tuple[str, str, str], set[ObjectKey]] = defaultdict(set)
        surviving: set[ObjectKey] = set()
        surviving_workloads: set[tuple[str, str]] = set()
        for endpoint_slice in slices:
            for endpoint in _ready(endpoint_slice):
                pod = endpoint.target_ref
                if endpoint.node_name not in self._lost:
                    surviving.add(endpoint_slice.service_key)
                    if pod is not None:
                        surviving_workloads.add((endpoint_slice.metadata.namespace, workload_of(pod.name)))
                elif endpoint.node_name == self._node and pod is not None and pod.kind == "Pod":
                    # The slice's namespace, not the reference's: a hand-written slice must not reach into another one.
                    identity = (endpoint_slice.metadata.namespace, pod.name, pod.uid)
                    selected_by[identity].add(endpoint_slice.service_key)
        # Many Pods may have the same Services, so each Service is judged once.
        judge = cache(lambda key: self._judge(self._services[key], surviving))
        for identity, keys in sorted(selected_by.items()):
            selecting = [key for key in sorted(keys) if key in self._services]
            in_scope = [key for key in selecting if self._in_scope(self._services[key], scope)]
            if not in_scope:
                continue
            judgements = [judge(key) for key in selecting]
            objections = (judgement.objection for judgement in judgements)
            namespace, name, _ = identity
            yield Candidate(
                *identity,
                services=frozenset(keys),
                opted_in=any(map(self.opts_in, in_scope)),
                objection=next(filter(None, objections), ""),
                udp=any(judgement.udp for judgement in judgements),
                local=any(judgement.local for judgement in judgements),
                last_of_workload=(namespace, workload_of(name)) not in surviving_workloads,
            )

    def _judge(self, service: Service, surviving: AbstractSet[ObjectKey]) -> _Judgement:
        return _Judgement(self._objection(service, surviving), _has_udp_flows(service), self._is_local(service))

    def _is_local(self, view: Service) -> bool:
        """Return whether a Service is one of our LoadBalancer Services with externalTrafficPolicy Local.

        Such a Service's IP leaves a dead node without a mark, so its external clients gain nothing from an early one.
        """
        service = self._world.services.get(ServiceKey(view.key))
        return service is not None and service.policy is TrafficPolicy.LOCAL

    def _in_scope(self, service: Service | None, scope: Scope) -> bool:
        """Return whether fast failover covers a Service.

        Under internalTrafficPolicy Local no other endpoint can take a Pod's clients, so such a Service gains nothing.
        """
        if service is None:
            return False
        may_gain = service.spec.internal_traffic_policy != "Local"
        return self._is_ours(service) or (scope is Scope.ALL and may_gain)

    def _is_ours(self, service: Service) -> bool:
        return service.spec.type == "LoadBalancer" and serves_class(self._lb_class, service.spec.load_balancer_class)

    def _objection(self, service: Service, surviving: AbstractSet[ObjectKey]) -> str:
        setting = _setting(service)
        if setting == "false":
            return f"Service {service.key} opts out"
        if setting is not None and setting != "true":
            return f'Service {service.key} has the annotation {ANNOTATION}: {user_text(setting)} (use "true" or "false")'
        if service.key not in surviving:
            return f"Service {service.key} has no ready endpoint on a live node"
        if where := self._announces_alone(ServiceKey(service.key)):
            return f"Service {service.key} has no ready endpoint on a live node that may announce it {where}"
        return ""

    def _announces_alone(self, key: ServiceKey) -> str:
        """Return where setting Pods not ready would leave a Local Service's IP unannounced if the node is alive; else ""."""
        service = self._world.services.get(key)
        cluster = self._world.cluster
        if service is None or service.policy is not TrafficPolicy.LOCAL:
            return ""
        # The IP moves as a whole, so its next node must serve all that this one does.
        group = sharing.linked_group(service, self._world)
        served = sharing.for_group(_served_by, group, self._world, self._node)
        has_sharers = served is not None and served.services != {key}
        together = " together with the Services that share its IP" if has_sharers else ""

        def can_serve(via: Via, node: NodeName) -> bool:
            has_lasting_pod = node in service.ready_nodes and node not in service.terminating_nodes
            if node in self._lost or not has_lasting_pod:
                return False
            return all(serves(node, address, self._world, via) for address in service.addresses)

        def takes_over(via: Via, node: NodeName) -> bool:
            has_all_pods = served is None or node in served.also_on
            return has_all_pods and can_serve(via, node)

        # replacements() checks the BGP sessions. A replacement need not have those that the dead node lacked too.
        down = lacked_sessions(self._node, cluster)
        replacement_by_peer = replacements(service, cluster, self._node, partial(takes_over, Via.ANY), down=down)
        for peer, replacement in replacement_by_peer.items():
            if replacement is None:
                return f"to BGPPeer {peer}{together}"
        match = election.match_advertisements(service, cluster)
        if isinstance(match, election.Ineligible):
            return ""
        names = [advertisement.name for advertisement in election.selecting_node(match.advertisements, self._node, cluster)]
        if not names:
            return ""
        # If the dead node had no interface, another announces the IP already. That one need not serve all Services on the IP.
        health = cluster.last_health(self._node)
        lacked_interface = health is not None and health.lacks_interface(service.addresses, names)
        is_successor = can_serve if lacked_interface else takes_over
        has_successor = any(is_successor(Via.LAYER2, node) for node in election.eligible_nodes(match, service, cluster))
        return "" if has_successor else f"in layer 2{together}"


def pod_objection(candidate: Candidate, pod: Pod) -> str:
    """Return why a Pod is too stateful to be set not ready, or "".

    Database operators start a failover when a Pod turns not ready.
    """
    if candidate.opted_in or not (in_stateful_set(pod) or has_claim(pod)):
        return ""
    what = "belongs to a StatefulSet" if in_stateful_set(pod) else "has a volume claim"
    return f'it {what} (to include it, annotate its Service with {ANNOTATION}: "true")'


def workload_of(pod: str) -> str:
    """Return what a Pod's name shares with the other Pods of its ReplicaSet or DaemonSet: web-6d4f8 for web-6d4f8-x7k2p."""
    stem, _, _ = pod.rpartition("-")
    return stem or pod


def opts_out(service: Service) -> bool:
    """Return whether a Service declines fast failover with its annotation."""
    return _setting(service) == "false"


def in_stateful_set(pod: Pod) -> bool:
    """Return whether a StatefulSet owns a Pod."""
    return any(owner.kind == "StatefulSet" for owner in pod.metadata.owner_references or ())


def has_claim(pod: Pod) -> bool:
    """Return whether a Pod uses a PersistentVolumeClaim."""
    volumes = pod.spec.volumes or ()
    return any(volume.persistent_volume_claim is not None or volume.ephemeral is not None for volume in volumes)


def _has_udp_flows(service: Service) -> bool:
    ports = service.spec.ports or ()
    return any(port.protocol == "UDP" and port.port != DNS_PORT for port in ports)


def _setting(service: Service) -> str | None:
    annotations = service.metadata.annotations or {}
    return annotations.get(ANNOTATION)


def _ready(endpoint_slice: EndpointSlice) -> Iterable[Endpoint]:
    endpoints = endpoint_slice.endpoints or ()
    return (endpoint for endpoint in endpoints if endpoint.is_ready)
