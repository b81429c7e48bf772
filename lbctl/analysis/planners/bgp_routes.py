"""Predicts which nodes advertise each Service to which BGP peers, with the speakers' own planners. Pure.

It assumes that every router responds. Node-local facts, such as interfaces, come from the speakers' /status. For a node whose
speaker was not queried, it assumes that all sessions are possible.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from ipaddress import IPv6Address, IPv6Interface
from typing import Final

import msgspec

from config.compile import compile_config
from config.cross_validation import BASIC_AUTH, PasswordSecret, ValidationContext
from config.kinds import ConfigObject
from config.model import Config, InterfaceName, IPAddress, NodeName, ObjectRef, Peer, PeerName, ServiceKey
from config.problem import Problem, Severity
from config.selectors import selects
from lbctl.analysis.nodes.node_addresses import ips_of
from lbctl.analysis.planners.prediction import compiled
from lbctl.facts.model import Facts, labels_of
from lbctl.grouping import grouped
from metallb_py.kube import objects
from metallb_py.status.bgp import SiteStatus
from speaker.bgp.advertising.route_table import RouteTable
from speaker.bgp.advertising.routes import decide
from speaker.bgp.advertising.sharing import with_shared_endpoints
from speaker.bgp.advertising.verdicts import peer_verdicts
from speaker.bgp.peers import node_facts_status
from speaker.bgp.peers.model import NodeFacts, PeeringSet
from speaker.bgp.peers.neighbors import LAST_VALID_STAYS, resolve_peerings
from speaker.decide import election
from speaker.decide.world import Cluster, Node, Service, TrafficPolicy, World

ROUTER_PLACEHOLDER: Final = IPv6Address("fe80::1")
LINK_PLACEHOLDER: Final = IPv6Interface("fe80::2/64")
ASN_PLACEHOLDER: Final = 64496
"""A documentation ASN (RFC 5398), for a router whose ASN has not been discovered yet."""

NodesByPeer = Mapping[str, tuple[str, ...]]
"""BGPPeer → the nodes that advertise a Service to it."""


@dataclass(frozen=True, slots=True)
class NodeRoutes:
    """A node's configuration, sessions and routes. Nodes with the same decision inputs share a table."""

    node: NodeName
    cluster: Cluster
    neighborhood: PeeringSet
    table: RouteTable

    def detail(self, service: Service, peer: str) -> str:
        """Return what this node advertises to a peer for a Service, or why it advertises nothing."""
        decision = decide(service, self.cluster, self.node)
        for verdict in peer_verdicts(decision, self.neighborhood):
            if verdict.peer == peer:
                return verdict.detail
        return "the BGPPeer does not exist"


@dataclass(frozen=True, slots=True)
class Routes:
    """What all speakers advertise. `places` has the routes of each node with a running speaker.

    `invalid` are objects whose last valid version may still be in effect; `refused` are peers that cannot have a session on a
    node.
    """

    services: Mapping[ServiceKey, Service]
    places: Mapping[NodeName, NodeRoutes]
    invalid: tuple[str, ...] = ()
    refused: tuple[str, ...] = ()

    def of(self, service: ServiceKey) -> NodesByPeer:
        """Return the nodes that advertise a Service, by peer."""
        # Most nodes share a table, so each table is asked only once.
        tables = {id(routes.table): routes.table for routes in self.places.values()}
        peers_by_table = {table_id: table.peers_of(service) for table_id, table in tables.items()}
        nodes_by_peer = grouped(
            (peer, node) for node, routes in self.places.items() for peer in peers_by_table[id(routes.table)]
        )
        return {peer: tuple(nodes) for peer, nodes in sorted(nodes_by_peer.items())}

    def why(self, service: ServiceKey, before: NodesByPeer, after: NodesByPeer) -> Mapping[str, str]:
        """Return a reason for each BGPPeer whose nodes differ; `after` must come from this object's `of`."""
        reasons = {}
        for peer in sorted({*before, *after}):
            old_nodes = set(before.get(peer, ()))
            new_nodes = set(after.get(peer, ()))
            if old_nodes != new_nodes:
                example = min(old_nodes ^ new_nodes)
                reasons[peer] = self._why(service, peer, NodeName(example), advertises=example in new_nodes)
        return reasons

    def _why(self, service: ServiceKey, peer: str, node: NodeName, *, advertises: bool) -> str:
        routes = self.places.get(node)
        view = self.services.get(service)
        if view is None:
            return "the Service is deleted"
        if routes is None:
            return f"{node} has no running speaker"
        explanation = routes.detail(view, peer)
        return f"{node} advertises {explanation}" if advertises else f"{node} does not advertise it: {explanation}"


class BgpSimulator:
    """Runs the speakers' BGP planning. Like them, it remembers the last valid version of each object."""

    def __init__(self) -> None:
        self._valid: dict[NodeName, Mapping[ObjectRef, ConfigObject]] = {}
        self._valid_peers: dict[NodeName, Mapping[PeerName, Peer]] = {}

    def decide(self, facts: Facts, world: World, only: Iterable[ServiceKey] | None = None) -> Routes:
        """Return the routes for these facts, of all Services or `only` some; `world` is the input that all speakers share."""
        documents = facts.documents()
        if not any(document["kind"] == "BGPPeer" for document in documents):
            return Routes({}, {})
        namespaces = labels_of(facts.namespaces)
        nodes = labels_of(facts.nodes)
        members = world.cluster.members
        world = with_bgp(world, facts)
        keys = world.services if only is None else only
        services = {key: with_shared_endpoints(world.services[key], world) for key in keys}
        service_ips = frozenset(world.sharers)
        places: dict[NodeName, NodeRoutes] = {}
        tables: dict[object, RouteTable] = {}
        clusters: list[Cluster] = []
        invalid: list[str] = []
        refused: list[str] = []
        for view in facts.nodes or ():
            node = NodeName(view.metadata.name)
            outside_memberlist = members is not None and node not in members
            if node in facts.lost or outside_memberlist:
                continue
            reported = reported_site(node, facts)
            site = _site(view, facts.lb_namespace)
            known = None if reported is None else node_facts_status.read(reported, site)
            secrets = None if known is None else dict.fromkeys(known.secrets, PasswordSecret(BASIC_AUTH, has_password=True))
            context = ValidationContext(nodes=nodes, node=node, secrets=secrets)
            configured = compile_config(documents, namespaces, self._valid.get(node, {}), context)
            self._valid[node] = configured.valid
            config = configured.config
            # Nodes with equal configurations get the same Cluster object, so that they can share a table.
            cluster = next((candidate for candidate in clusters if candidate.config == config), None)
            if cluster is None:
                cluster = msgspec.structs.replace(world.cluster, config=config)
                clusters.append(cluster)
            with_devices = known or _with_assumed_devices(site, config)
            node_facts = _with_assumed_routers(with_devices, config)
            peerings_here = resolve_peerings(config, node_facts, self._valid_peers.get(node, {}))
            self._valid_peers[node] = peerings_here.valid
            invalid += errors(configured.problems)
            invalid += _reported_fallbacks(node, facts)
            refused += (f"on {node}, {text}" for text in errors(peerings_here.problems))
            refused += (f"on {node}, {problem}" for problem in peerings_here.problems if LAST_VALID_STAYS in problem.message)
            table_key = id(cluster), _table_key(node, cluster, peerings_here, services.values(), service_ips)
            if table_key not in tables:
                table = RouteTable()
                tables[table_key] = table
                table.set_peerings(peerings_here)
                for service in services.values():
                    table.adopt(decide(service, cluster, node))
            places[node] = NodeRoutes(node, cluster, peerings_here, tables[table_key])
        return Routes(services, places, tuple(dict.fromkeys(invalid)), tuple(refused))


def with_bgp(world: World, facts: Facts) -> World:
    """Return the input of the layer 2 elections, with the BGP configuration and the node labels that those leave out."""
    labels = labels_of(facts.nodes)
    nodes = {name: msgspec.structs.replace(node, labels=labels.get(name, {})) for name, node in world.cluster.nodes.items()}
    cluster = msgspec.structs.replace(world.cluster, config=compiled(facts).config, nodes=nodes)
    return msgspec.structs.replace(world, cluster=cluster)


def _table_key(
    node: NodeName, cluster: Cluster, peerings_here: PeeringSet, services: Iterable[Service], service_ips: frozenset[IPAddress]
) -> object:
    """Return all properties of a node that affect its routes; most nodes of a large cluster have the same.

    `service_ips` are the IPs of all Services. They matter because one may be a node's own.
    """
    view = cluster.nodes.get(node, Node(node))
    selected_by = tuple(
        selects(advertisement.node_selectors, view.labels) for advertisement in cluster.config.bgp_advertisements
    )
    sessions = tuple(
        (peering.peer, peering.neighbor.peer_as, peering.neighbor.families, frozenset(peering.next_hops))
        for peering in peerings_here.peerings
    )
    local_endpoints = tuple(
        (service.key, node in service.ready_nodes, node in service.terminating_nodes, node in service.nodes_without_sharers)
        for service in services
        if service.policy is TrafficPolicy.LOCAL
    )
    has_faults = node in cluster.health and cluster.health[node].faults
    return (
        election.check_node(view, cluster) is election.ELIGIBLE,
        node if view.maintenance else None,  # With its name in the key, a node gets a table of its own.
        selected_by,
        sessions,
        local_endpoints,
        frozenset(view.addresses) & service_ips,
        node if has_faults else None,
    )


def errors(problems: Iterable[Problem]) -> list[str]:
    """Return the problems that keep an object from taking effect."""
    return [str(problem) for problem in problems if problem.severity is Severity.ERROR]


def reported_site(node: str, facts: Facts) -> SiteStatus | None:
    """Return the node-local BGP facts from a speaker's /status; None if there are none."""
    bgp = facts.speaker(node).bgp
    return None if bgp is None else bgp.site


def _reported_fallbacks(node: str, facts: Facts) -> list[str]:
    """Return the problems of the BGPPeers whose last valid version a speaker still uses. Only it knows that version."""
    bgp = facts.speaker(node).bgp
    if bgp is None:
        return []
    return [f"on {node}, {problem.text}" for problem in bgp.peer_problems if problem.keeps_last_valid]


def _site(view: objects.Node, lb_namespace: str) -> NodeFacts:
    """Return the BGP facts in a Node object."""
    return NodeFacts(
        node=NodeName(view.metadata.name),
        namespace=lb_namespace,
        labels=view.metadata.labels or {},
        node_addresses=ips_of(view, "InternalIP"),
    )


def _with_assumed_devices(site: NodeFacts, config: Config) -> NodeFacts:
    """Assume that the node has every device and Secret that the BGPPeers name."""
    devices = set()
    for peer in config.peers:
        device = peer.interface or InterfaceName(peer.vrf)
        if device:
            devices.add(device)
    secrets = {peer.password_secret: node_facts_status.USABLE for peer in config.peers if peer.password_secret}
    return replace(site, links=dict.fromkeys(devices, (LINK_PLACEHOLDER,)), secrets=secrets)


def _with_assumed_routers(site: NodeFacts, config: Config) -> NodeFacts:
    """Assume that router and ASN discovery have succeeded for every peer."""
    routers = dict.fromkeys(site.links, ROUTER_PLACEHOLDER)
    asns = {peer.name: ASN_PLACEHOLDER for peer in config.peers if peer.dynamic_asn is not None}
    return replace(site, routers={**routers, **site.routers}, asns={**asns, **site.asns})
