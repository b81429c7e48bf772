"""Computes the routes that each node advertises to each router from resources. Every pair has a session per family."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_interface
from typing import Any

import pytest

from config.compile import compile_config
from config.cross_validation import ValidationContext
from config.model import InterfaceName, NodeName
from config.problem import Severity
from speaker.bgp.advertising.route_table import RouteTable
from speaker.bgp.advertising.routes import decide
from speaker.bgp.model import Route
from speaker.bgp.peers.model import NodeFacts
from speaker.bgp.peers.neighbors import resolve_peerings
from speaker.decide.world import Cluster, Node, Service

Object = Mapping[str, Any]
RoutesByRouter = dict[str, dict[str, Route]]
"""Router → prefix → route."""

NODES = ("a", "b", "c")
ROUTERS = ("one", "two")
ADDRESSES = {"IPV4": "198.51.100.7", "IPV6": "2001:db8:9::7", "DUALSTACK": "198.51.100.7 2001:db8:9::7"}
OTHERS = {"IPV4": "198.51.100.8", "IPV6": "2001:db8:9::8"}
LENGTHS = {"IPV4": 32, "IPV6": 128}


def an_object(kind: str, name: str, *, version: str = "v1beta1", labels: Mapping[str, str] = {}, **spec: Any) -> Object:
    meta = {"name": name, "namespace": "metallb-system", "labels": dict(labels)}
    return {"apiVersion": f"metallb.io/{version}", "kind": kind, "metadata": meta, "spec": spec}


def an_ad(name: str = "ad", *, to: Iterable[str] = (), **spec: Any) -> Object:
    """A BGPAdvertisement, to these routers or all."""
    return an_object("BGPAdvertisement", name, peers=[f"{router}-{family}" for router in to for family in (4, 6)], **spec)


def on(*nodes: str) -> list[Mapping[str, Any]]:
    """Selectors for these nodes; no selectors without nodes."""
    return [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": list(nodes or ["nowhere"])}]}]


def labelled(**labels: str) -> list[Mapping[str, Any]]:
    return [{"matchLabels": labels}]


def a_router(name: str, **spec: Any) -> list[Object]:
    host = ROUTERS.index(name) + 1
    peers = ((4, f"192.0.2.{host}"), (6, f"2001:db8:1::{host}"))
    common = {"version": "v1beta2", "myASN": 64512, "peerASN": 64513, **spec}
    return [an_object("BGPPeer", f"{name}-{family}", peerAddress=address, **common) for family, address in peers]


POOLS = (
    an_object("IPAddressPool", "pool", labels={"team": "web"}, addresses=["198.51.100.0/25", "2001:db8:9::/121"]),
    an_object("IPAddressPool", "rest", addresses=["198.51.100.128/25", "2001:db8:9::80/121"]),
)
BASE = (*POOLS, *a_router("one"), *a_router("two"))


def advertised_routes(
    objects: Iterable[Object], *services: Service, node: str = "a", nodes: Mapping[str, Node] = {}
) -> RoutesByRouter:
    """The routes that a node advertises to each router."""
    me = NodeName(node)
    labels = {name: {"kubernetes.io/hostname": name} for name in NODES}
    known = {NodeName(name): nodes.get(name, Node(NodeName(name), labels[name])) for name in NODES}
    compiled = compile_config(
        objects, {}, {}, ValidationContext(nodes={name: dict(one.labels) for name, one in known.items()}, node=node)
    )
    assert not [one for one in compiled.problems if one.severity is Severity.ERROR], compiled.problems
    own = (ip_interface(f"192.0.2.{100 + NODES.index(node)}/24"), ip_interface("2001:db8:1::a/64"))
    site = NodeFacts(node=me, namespace="metallb-system", labels=known[me].labels, links={InterfaceName("eth0"): own})
    table, around = RouteTable(), resolve_peerings(compiled.config, site)
    table.set_peerings(around)
    for service in services:
        table.adopt(decide(service, Cluster(compiled.config, known, None), me))
    found: RoutesByRouter = {router: {} for router in ROUTERS}
    for peering in around.peerings:
        router = peering.peer.partition("-")[0]
        found[router] |= {str(prefix): route for prefix, route in table.routes[peering.neighbor.key].items()}
    return found


def advertising_nodes(objects: Sequence[Object], service: Service, router: str = "one", **more: Any) -> str:
    """The nodes that advertise all IPs of a Service to a router; the others must advertise none."""
    everything = {f"{one}/{one.max_prefixlen}" for one in service.addresses}
    heard = {node: advertised_routes(objects, service, node=node, **more)[router].keys() for node in NODES}
    assert all(not prefixes or prefixes == everything for prefixes in heard.values())
    return "".join(node for node, prefixes in heard.items() if prefixes)


def families(*titles: str, of: Iterable[str] = ("IPV4", "IPV6")) -> pytest.MarkDecorator:
    """Parametrize a test by IP family, and mark it with MetalLB's test titles for each."""
    rows = [
        pytest.param(ADDRESSES[name], id=name, marks=pytest.mark.parity(*(f"{title} > {name}" for title in titles)))
        for name in of
    ]
    return pytest.mark.parametrize("address", rows)
