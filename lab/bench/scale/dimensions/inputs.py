"""The dimensions in which a cluster can grow, such as Services or ports, and the API objects that make each one large."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Any, Final

from config.model import NodeName
from config.rules import DIFFERENT_PODS, OWN_PREFIX, ROUTE_FAILOVER
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.decide.election import elect

type Document = dict[str, Any]
type Burst = list[Document]
"""Objects that arrive before a daemon can react."""

NAMESPACE: Final = "metallb-system"
LAN: Final = IPv4Network("10.0.0.0/16")
POOL: Final = IPv4Network("10.0.128.0/17")
ROUTER: Final = LAN[1]
FIRST_IP: Final = POOL[10]
NODES: Final = elect(FIRST_IP, map(NodeName, ("node-a", "node-b", "node-c")), {})
VICTIM, ME, THIRD = NODES
"""The node that dies, the measured speaker's node, and one more. In layer 2, FIRST_IP moves from VICTIM to ME."""
SURVIVORS: Final = (ME, THIRD)
ENDPOINTS_PER_SLICE: Final = 100
_MORE_NODES: Final = LAN[8192]
_FIRST_WORKER: Final = 25
"""The number in the first added Node's name. It is chosen so that, among 50 Nodes, ME takes over a part of VICTIM's share."""
_PODS: Final = IPv4Address("10.64.0.1")
_SHARED: Final = {"metallb.io/allow-shared-ip": "games"}
_DIRECT: Final = {DIRECT_RETURN: "true"}


def _document(api_version: str, kind: str, namespace: str, name: str, **members: object) -> Document:
    metadata = {"namespace": namespace, "name": name, "uid": name, "creationTimestamp": "2026-01-01T00:00:00Z"}
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **members}


def node_ip(name: NodeName) -> IPv4Address:
    """Return a node's address."""
    if name in NODES:
        return LAN[10 + NODES.index(name)]
    return _MORE_NODES + int(name.removeprefix("worker-"))


def interface_of(name: NodeName) -> IPv4Interface:
    """Return a node's address with its prefix length."""
    return IPv4Interface((node_ip(name), LAN.prefixlen))


def _node(name: NodeName) -> Document:
    addresses = [{"type": "InternalIP", "address": str(node_ip(name))}]
    return _document("v1", "Node", "", name, status={"addresses": addresses})


def _advertisement(name: str, *, bgp: bool) -> Document:
    kind = "BGPAdvertisement" if bgp else "L2Advertisement"
    return _document("metallb.io/v1beta1", kind, NAMESPACE, name, spec={})


def _peer(number: int) -> Document:
    spec = {"myASN": 64512, "peerASN": 64513, "peerAddress": str(ROUTER + 20 * number)}
    return _document("metallb.io/v1beta2", "BGPPeer", NAMESPACE, f"router-{number}", spec=spec)


def _ports(numbers: Sequence[int]) -> list[Document]:
    return [{"name": f"port-{number}", "port": number, "protocol": "UDP" if number % 2 else "TCP"} for number in numbers]


def _service(
    key: str,
    ip: IPv4Address = FIRST_IP,
    *,
    ports: Sequence[int] = (80,),
    annotations: Mapping[str, str] | None = None,
    local: bool = False,
    **spec: object,
) -> Document:
    spec |= {"type": "LoadBalancer", "clusterIPs": ["10.96.0.1"], "ports": _ports(ports), "selector": {"app": key}}
    if local:
        spec |= {"externalTrafficPolicy": "Local", "healthCheckNodePort": 30000}
    status = {"loadBalancer": {"ingress": [{"ip": str(ip)}]}}
    service = _document("v1", "Service", *key.split("/"), spec=spec, status=status)
    service["metadata"]["annotations"] = dict(annotations or {})
    return service


def _endpoint(pod_ip: IPv4Address, node: NodeName) -> Document:
    return {"addresses": [str(pod_ip)], "nodeName": node, "targetRef": {"kind": "Pod", "name": f"pod-{int(pod_ip)}"}}


def _slice(key: str, nodes: Sequence[NodeName] = NODES, *, ports: Sequence[int] = (80,), part: int = 0) -> Document:
    namespace, name = key.split("/")
    first_pod = _PODS + part * len(nodes)
    endpoints = [_endpoint(first_pod + number, node) for number, node in enumerate(nodes)]
    members = {"addressType": "IPv4", "endpoints": endpoints, "ports": _ports(ports)}
    document = _document("discovery.k8s.io/v1", "EndpointSlice", namespace, f"{name}-{part}", **members)
    document["metadata"]["labels"] = {"kubernetes.io/service-name": name}
    return document


def cluster(*, bgp: bool, route_failover: bool = False) -> Burst:
    """Return the Nodes, a configuration for one mode, and a Service in a namespace of its own."""
    pool = _document("metallb.io/v1beta1", "IPAddressPool", NAMESPACE, "default", spec={"addresses": [str(POOL)]})
    peers = [_peer(0)] if bgp else []
    advertisement = _advertisement("default", bgp=bgp)
    if route_failover:
        advertisement["metadata"]["annotations"] = {ROUTE_FAILOVER: "true"}
    return [*map(_node, NODES), pool, advertisement, *peers, *small_service(0, SURVIVORS)]


def small_service(version: int, pods_on: Sequence[NodeName]) -> Burst:
    """Return a version of the Service of cluster(). Each has another label than the last, and a Pod more or less."""
    service = _service("shop/web", POOL[1])
    service["metadata"]["labels"] = {"version": str(version)}
    extra_pods = [ME] if version % 2 else []
    return [service, _slice("shop/web", [*pods_on, *extra_pods])]


def local_service(pods_on: Sequence[NodeName]) -> Burst:
    """Return a Local Service, whose shares follow its Pods."""
    return [_service("shop/local", POOL[2], local=True), _slice("shop/local", pods_on)]


def _nodes_of(pods: int) -> list[NodeName]:
    return [NODES[number % len(NODES)] for number in range(pods)]


def _separate(count: int, pods: int = len(NODES), **options: Any) -> Burst:
    documents = []
    for number in range(count):
        key = f"games/game-{number}"
        documents += [_service(key, FIRST_IP + number, **options), _slice(key, _nodes_of(pods), part=number)]
    return documents


def _sharers(count: int, annotations: Mapping[str, str], *, local: bool) -> Burst:
    documents = []
    for number in range(count):
        key = f"games/game-{number}"
        ports = [7000 + number]
        documents += [_service(key, ports=ports, annotations=annotations, local=local), _slice(key, ports=ports)]
    return documents


def _large(*, ports: int = 1, slices: int = 1, per_slice: int = len(NODES), **options: Any) -> Burst:
    numbers = range(7000, 7000 + ports)
    parts = [_slice("games/large", _nodes_of(per_slice), ports=numbers, part=part) for part in range(slices)]
    return [_service("games/large", ports=numbers, **options), *parts]


def _endpoints(count: int, **options: Any) -> Burst:
    per_slice = min(count, ENDPOINTS_PER_SLICE)
    return _large(slices=count // per_slice, per_slice=per_slice, **options)


def _edits(count: int) -> list[Burst]:
    bursts = []
    for edit in range(count):
        ports = range(7000 + edit, 7100 + edit)
        bursts.append([_service("games/edited", ports=ports, annotations=_SHARED), _slice("games/edited", ports=ports)])
    return bursts


@dataclass(frozen=True)
class Dimension:
    """One way to grow. `usual` is a typical size. `bursts` takes a size and whether the mode is BGP, and returns the input."""

    name: str
    usual: int
    bursts: Callable[[int, bool], list[Burst]]


def _at_once(name: str, usual: int, documents: Callable[[int], Burst]) -> Dimension:
    return Dimension(name, usual, lambda size, _: [documents(size)])


def _source_ranges(count: int) -> Burst:
    return _large(loadBalancerSourceRanges=[f"{IPv4Address('198.18.0.0') + number}/32" for number in range(count)])


def _annotations(count: int) -> Burst:
    return _large(annotations={f"{OWN_PREFIX}note-{number}": "x" * 100 for number in range(count)})


def _advertisements(count: int, bgp: bool) -> list[Burst]:  # noqa: FBT001 - a callback
    advertisements = [_advertisement(f"extra-{number}", bgp=bgp) for number in range(count)]
    return [advertisements + _separate(50)]


def _peers(count: int) -> Burst:
    return [_peer(1 + number) for number in range(count)] + _separate(50)


def more_nodes(services: int) -> Dimension:
    """Return the dimension of Nodes, each with a speaker, beside so many Services."""

    def documents(count: int) -> Burst:
        numbers = range(_FIRST_WORKER, _FIRST_WORKER + count - len(NODES))
        return [_node(NodeName(f"worker-{number}")) for number in numbers] + _separate(services)

    return _at_once(f"Nodes with {services} Services", 5, documents)


DIMENSIONS: Final = (
    _at_once("Services", 50, _separate),
    _at_once("Services with direct server return", 5, lambda size: _separate(size, annotations=_DIRECT, local=True)),
    _at_once("Services of 100 endpoints", 5, lambda size: _separate(size, pods=100)),
    _at_once("sharers", 10, lambda size: _sharers(size, _SHARED, local=False)),
    _at_once(
        "sharers with direct server return",
        10,
        lambda size: _sharers(size, _SHARED | _DIRECT | {DIFFERENT_PODS: "true"}, local=True),
    ),
    _at_once("ports", 10, lambda size: _large(ports=size, local=True)),
    _at_once("endpoints", 20, lambda size: _endpoints(size, local=True)),
    _at_once("ports of 1,000 endpoints", 10, lambda size: _endpoints(1000, ports=size)),
    _at_once("slices", 10, lambda size: _large(slices=size, per_slice=2)),
    _at_once("source ranges", 10, _source_ranges),
    _at_once("annotations", 10, _annotations),
    Dimension("advertisements", 2, _advertisements),
    _at_once("peers", 2, _peers),
    Dimension("edits", 10, lambda size, _: _edits(size)),
)
