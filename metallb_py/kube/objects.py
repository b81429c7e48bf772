"""Typed views of the built-in kinds, limited to the fields that metallb-py uses.

msgspec skips all other fields, which keeps 10,000 Services small and makes equal views mean that nothing relevant changed.
Every field has a default, because a watch bookmark carries only a resource version. The import contracts in pyproject.toml
limit which daemon modules may import this one.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any, Final, NewType, Protocol

import msgspec

from config.kinds.meta import ApiStruct, Condition, LabelSelector, ObjectMeta, OwnerReference

__all__ = ["Condition", "LabelSelector", "ObjectMeta", "OwnerReference"]

ObjectKey = NewType("ObjectKey", str)
"""namespace/name, or only the name for kinds that have no namespace."""

APP_LABELS = ("app.kubernetes.io/name", "app")
"""The labels that name an application."""
SERVICE_NAME_LABEL = "kubernetes.io/service-name"
"""Label of an EndpointSlice: the Service it belongs to."""


class KeyedObject(Protocol):
    """What a Store needs from its objects: identity and resource version."""

    @property
    def key(self) -> str:
        """As an ObjectKey."""

    @property
    def uid(self) -> str:
        """Distinguishes an object from an earlier one with the same name."""

    @property
    def version(self) -> str:
        """The resource version."""


class View(ApiStruct, frozen=True, kw_only=True):
    """Base of all views."""

    metadata: ObjectMeta = ObjectMeta()

    @property
    def key(self) -> ObjectKey:
        """The key of the object in a Store."""
        return key_of(self.metadata)

    @property
    def uid(self) -> str:
        """The uid in its metadata."""
        return self.metadata.uid

    @property
    def version(self) -> str:
        """Its resource version."""
        return self.metadata.resource_version


def key_of(metadata: ObjectMeta) -> ObjectKey:
    """Return the key of an object with this metadata."""
    return ObjectKey(f"{metadata.namespace}/{metadata.name}" if metadata.namespace else metadata.name)


class RawObject(View, frozen=True, kw_only=True):
    """A custom resource as it came: only its metadata is decoded; config.compile reads the rest.

    `document` is the whole object as parsed JSON; the decoder of metallb_py.kube.resources fills it.
    """

    document: dict[str, Any] = msgspec.field(default_factory=dict)


class ServicePort(ApiStruct, frozen=True, kw_only=True):
    """One port of a Service. `target_port` is a number or the name of a container port."""

    name: str = ""
    protocol: str = "TCP"
    port: int = 0
    target_port: int | str = 0
    node_port: int = 0


HEADLESS: Final = "None"
"""The `clusterIP` of a Service that has none."""


class ServiceSpec(ApiStruct, frozen=True, kw_only=True):
    """The spec of a Service."""

    type: str = "ClusterIP"
    ports: tuple[ServicePort, ...] | None = None
    selector: dict[str, str] | None = None
    cluster_ip: str = msgspec.field(default="", name="clusterIP")
    cluster_ips: tuple[str, ...] | None = msgspec.field(default=None, name="clusterIPs")
    external_ips: tuple[str, ...] | None = msgspec.field(default=None, name="externalIPs")
    ip_families: tuple[str, ...] | None = None
    ip_family_policy: str = ""
    load_balancer_ip: str = msgspec.field(default="", name="loadBalancerIP")
    load_balancer_class: str = ""
    load_balancer_source_ranges: tuple[str, ...] | None = None
    external_traffic_policy: str = ""
    internal_traffic_policy: str = ""
    session_affinity: str = ""
    health_check_node_port: int = 0
    publish_not_ready_addresses: bool = False


class LoadBalancerIngress(ApiStruct, frozen=True, kw_only=True):
    """One address in a Service's status. The API server defaults `ip_mode` to VIP (Kubernetes 1.30)."""

    ip: str = ""
    hostname: str = ""
    ip_mode: str = ""


class LoadBalancerStatus(ApiStruct, frozen=True, kw_only=True):
    """The addresses at which a Service is reachable from outside."""

    ingress: tuple[LoadBalancerIngress, ...] | None = None


class ServiceStatus(ApiStruct, frozen=True, kw_only=True):
    """The part of a Service that the controller writes."""

    load_balancer: LoadBalancerStatus = LoadBalancerStatus()
    conditions: tuple[Condition, ...] | None = None


class Service(View, frozen=True, kw_only=True):
    """core/v1 Service."""

    spec: ServiceSpec = ServiceSpec()
    status: ServiceStatus = ServiceStatus()

    @property
    def is_headless(self) -> bool:
        """Whether it has no cluster IP, so that clients connect to its Pods one by one."""
        return self.spec.cluster_ip == HEADLESS

    @property
    def cluster_ips(self) -> tuple[str, ...]:
        """Its cluster IP in each family; none if it is headless."""
        if self.is_headless or not self.spec.cluster_ip:
            return ()
        return self.spec.cluster_ips or (self.spec.cluster_ip,)


class ObjectReference(ApiStruct, frozen=True, kw_only=True):
    """Points at an object: the subject of an Event, or the Pod of an endpoint."""

    api_version: str = ""
    kind: str = ""
    namespace: str = ""
    name: str = ""
    uid: str = ""
    resource_version: str = ""


class EndpointConditions(ApiStruct, frozen=True, kw_only=True):
    """Unset `ready` means ready (discovery.k8s.io/v1)."""

    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class EndpointHints(ApiStruct, frozen=True, kw_only=True):
    """The topology hints of `trafficDistribution` or topology aware routing. Only their presence is read."""


class Endpoint(ApiStruct, frozen=True, kw_only=True):
    """One backend of a Service."""

    addresses: tuple[str, ...] = ()
    conditions: EndpointConditions = EndpointConditions()
    node_name: str | None = None
    target_ref: ObjectReference | None = None
    hints: EndpointHints | None = None

    @property
    def is_ready(self) -> bool:
        """Whether its conditions allow traffic; without conditions they do."""
        return self.conditions.ready is not False

    @property
    def is_terminating(self) -> bool:
        """Whether its Pod is being deleted."""
        return bool(self.conditions.terminating)

    @property
    def is_known_to_serve(self) -> bool:
        """Whether `serving` is true. This is MetalLB's reading of an unset one, which elections must share."""
        return self.conditions.serving is True

    @property
    def is_presumed_to_serve(self) -> bool:
        """Whether `serving` is true or unset. This is kube-proxy's reading."""
        return self.conditions.serving is not False

    @property
    def is_usable(self) -> bool:
        """Whether it counts for announcing its Service: it is ready, or still serves while it terminates."""
        return self.is_ready or self.is_known_to_serve

    @property
    def is_fallback(self) -> bool:
        """Whether it terminates, but still serves. kube-proxy uses such endpoints if none is ready."""
        return self.is_terminating and self.is_presumed_to_serve

    @property
    def is_usable_by_proxy(self) -> bool:
        """Whether kube-proxy may send it new connections."""
        return self.is_ready or self.is_fallback

    @property
    def is_really_ready(self) -> bool:
        """Whether it is ready, serving and not terminating. With publishNotReadyAddresses, `ready` alone says nothing."""
        return self.is_ready and self.is_presumed_to_serve and not self.is_terminating


class EndpointPort(ApiStruct, frozen=True, kw_only=True):
    """A port that the endpoints of a slice listen on."""

    name: str | None = None
    protocol: str | None = None
    port: int | None = None


class EndpointSlice(View, frozen=True, kw_only=True):
    """discovery.k8s.io/v1 EndpointSlice."""

    address_type: str = ""
    endpoints: tuple[Endpoint, ...] | None = None
    ports: tuple[EndpointPort, ...] | None = None

    @property
    def service_name(self) -> str:
        """The Service it belongs to, in the same namespace; empty if none."""
        labels = self.metadata.labels or {}
        return labels.get(SERVICE_NAME_LABEL, "")

    @property
    def service_key(self) -> ObjectKey:
        """The key of that Service. If there is none, no object has this key."""
        return ObjectKey(f"{self.metadata.namespace}/{self.service_name}")


NETWORK_UNAVAILABLE: Final = "NetworkUnavailable"


class NodeAddress(ApiStruct, frozen=True, kw_only=True):
    """An address of a Node: InternalIP, Hostname and so on."""

    type: str = ""
    address: str = ""


class Taint(ApiStruct, frozen=True, kw_only=True):
    """A taint of a Node."""

    key: str = ""
    value: str = ""
    effect: str = ""


class NodeSpec(ApiStruct, frozen=True, kw_only=True):
    """The specification of a Node."""

    pod_cidr: str = msgspec.field(default="", name="podCIDR")
    pod_cidrs: tuple[str, ...] | None = msgspec.field(default=None, name="podCIDRs")
    unschedulable: bool = False
    taints: tuple[Taint, ...] | None = None

    @property
    def pod_networks(self) -> list[IPv4Network | IPv6Network]:
        """The Pod CIDRs, parsed."""
        cidrs = self.pod_cidrs or (self.pod_cidr,)
        return [_parse_pod_cidr(cidr) for cidr in cidrs if cidr]


@lru_cache(maxsize=256)
def _parse_pod_cidr(text: str) -> IPv4Network | IPv6Network:
    """Parse a CIDR that the API server has validated. Older ones accept leading zeros, which Kubernetes ignores."""
    without_leading_zeros = re.sub(r"\b0+(?=\d)", "", text)
    return ip_network(without_leading_zeros, strict=False)


class NodeInfo(ApiStruct, frozen=True, kw_only=True):
    """The software of a Node. Only lbctl reads it."""

    kubelet_version: str = ""
    os_image: str = ""


class NodeStatus(ApiStruct, frozen=True, kw_only=True):
    """The status of a Node, as the kubelet reports it."""

    addresses: tuple[NodeAddress, ...] | None = None
    conditions: tuple[Condition, ...] | None = None
    node_info: NodeInfo | None = None


class Node(View, frozen=True, kw_only=True):
    """core/v1 Node."""

    spec: NodeSpec = NodeSpec()
    status: NodeStatus = NodeStatus()

    @property
    def network_unavailable(self) -> bool:
        """Whether its NetworkUnavailable condition is True."""
        conditions = self.status.conditions or ()
        return any(condition.type == NETWORK_UNAVAILABLE and condition.status == "True" for condition in conditions)


class Namespace(View, frozen=True, kw_only=True):
    """core/v1 Namespace; only its labels matter to us."""


class Volume(ApiStruct, frozen=True, kw_only=True):
    """A volume of a Pod; only whether it uses a PersistentVolumeClaim is read."""

    persistent_volume_claim: ApiStruct | None = None
    ephemeral: ApiStruct | None = None


class Container(ApiStruct, frozen=True, kw_only=True):
    """A container of a Pod."""

    image: str = ""
    command: tuple[str, ...] | None = None
    args: tuple[str, ...] | None = None


class PodSpec(ApiStruct, frozen=True, kw_only=True):
    """Where a Pod runs, its containers and its volumes."""

    node_name: str = ""
    host_network: bool = False
    containers: tuple[Container, ...] | None = None
    volumes: tuple[Volume, ...] | None = None


class PodStatus(ApiStruct, frozen=True, kw_only=True):
    """Whether a Pod runs, and at which address."""

    phase: str = ""
    pod_ip: str = msgspec.field(default="", name="podIP")
    host_ip: str = msgspec.field(default="", name="hostIP")
    conditions: tuple[Condition, ...] | None = None


class Pod(View, frozen=True, kw_only=True):
    """core/v1 Pod."""

    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()


class Secret(View, frozen=True, kw_only=True):
    """core/v1 Secret. `data` holds base64 text; its users decode it and never log it."""

    type: str = ""
    data: dict[str, str] | None = None

    def __repr__(self) -> str:
        return f"Secret({self.key})"


class ConfigMap(View, frozen=True, kw_only=True):
    """core/v1 ConfigMap."""

    data: dict[str, str] | None = None


def timestamp() -> str:
    """Return the current time in the form of meta/v1, which has whole seconds."""
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
