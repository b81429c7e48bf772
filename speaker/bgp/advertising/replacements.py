"""Finds another node that may advertise a Service to the same router. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from functools import lru_cache
from typing import Final

from config.model import NodeName, Peer, PeerName
from speaker.bgp.advertising.eligibility import applicable_advertisements, includes_peer, listed_peers, peers_of_node
from speaker.decide import election
from speaker.decide.election import Ineligible
from speaker.decide.peer_table import Routes, routes_at
from speaker.decide.world import Cluster, Service, TrafficPolicy

_HOSTNAME_LABEL: Final = "kubernetes.io/hostname"


def router_of(peer: Peer) -> object:
    """Return a key that is equal for BGPPeers that lead to the same router.

    Each node may have its own BGPPeer for a router, with its own source address.
    An unnumbered peer names only an interface, which leads to another router in every rack.
    So such peers must also agree in the router's ASN, and in their nodeSelectors apart from host names.
    """
    if peer.address is not None:
        return peer.address, peer.port, peer.vrf
    rack_selectors = set()
    for selector in peer.node_selectors:
        terms = frozenset(term for term in selector.requirements if term.key != _HOSTNAME_LABEL)
        if terms:
            rack_selectors.add(terms)
    return peer.interface, peer.port, peer.vrf, peer.peer_asn, frozenset(rack_selectors)


@lru_cache(maxsize=4)
def _sessions_by_router(cluster: Cluster, *, even_down: bool) -> Mapping[object, list[tuple[NodeName, PeerName]]]:
    """Return the sessions of each router as (node, BGPPeer), keyed by router_of().

    Nodes that may advertise nothing are left out. Without `even_down`, so are the sessions that are reported down, unless
    their routes are retained.
    """
    sessions: dict[object, list[tuple[NodeName, PeerName]]] = {}
    index = election.cluster_index(cluster)
    # A node in maintenance may still advertise an IP that no other node can serve.
    for node in (*index.candidates, *sorted(index.in_maintenance)):
        for peer in peers_of_node(cluster, node):
            if even_down or routes_at(peer, node, cluster) is not Routes.NONE:
                sessions.setdefault(router_of(peer), []).append((node, peer.name))
    return sessions


def replacements(
    service: Service,
    cluster: Cluster,
    node: NodeName,
    accept: Callable[[NodeName], bool],
    *,
    lasting: bool = True,
    down: Container[PeerName] = (),
) -> Mapping[PeerName, NodeName | None]:
    """Map each BGPPeer to which `node` may advertise a Service to a replacement node, or to None.

    A replacement may advertise the Service to the same router, and passes the caller's test `accept`.
    For a Local Service, it also has an endpoint, which is not terminating if it must be `lasting`.
    It needs no working session for the BGPPeers in `down`.
    """

    def can_replace(other: NodeName, its_peer: PeerName) -> bool:
        if other == node:
            return False
        stops_too_soon = lasting and other in service.terminating_nodes
        has_endpoint = other in service.ready_nodes and not stops_too_soon
        if service.policy is TrafficPolicy.LOCAL and not has_endpoint:
            return False
        if not accept(other):
            return False
        advertisements = applicable_advertisements(service, cluster, other)
        if isinstance(advertisements, Ineligible):
            return False
        return includes_peer(advertisements, its_peer)

    def replacement_for(peer: Peer) -> NodeName | None:
        sessions = _sessions_by_router(cluster, even_down=peer.name in down)
        for other, its_peer in sessions.get(router_of(peer), ()):
            if can_replace(other, its_peer):
                return other
        return None

    return {peer.name: replacement_for(peer) for peer in listed_peers(service, cluster, node)}
