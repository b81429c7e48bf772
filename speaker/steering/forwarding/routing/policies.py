"""Computes each IP's Policy: a description of its forwarding, from which rules/ renders the nftables rules.

Example: an IP has moved from node a to this node. Its policy is "on eth0, forward packets of unknown connections to a".

placement.py says which nodes have connections, and neighbors.py how to reach them. That would be enough if every node passed
on the packets that it does not know. This module adds the precautions against nodes that may keep such packets instead:

    another node                              precaution
    has forwarding turned off                 it gets only TCP, and no packet that this node needs back
    has outdated rules, as in a restart       it is visited last, when no other node has recognised the packet
    is failing                                UDP skips it (udp_bypass.py)
    disagrees about who the server is         a tie-break decides which of the two serves a new connection
"""

from __future__ import annotations

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL
from speaker.decide.serving import lacks_endpoint
from speaker.decide.world import NO_NODES, World
from speaker.steering.forwarding.model.next_hops import Policy, RingLayout, TieBreak, UdpBypass
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.ring_state.peer_status import PeerStatus
from speaker.steering.forwarding.ring_state.placement import Placement
from speaker.steering.forwarding.routing.neighbors import Neighbors
from speaker.steering.forwarding.routing.udp_bypass import udp_bypass


def policy_for(
    address: IPAddress, rings: Rings, placement: Placement, neighbors: Neighbors, peers: PeerStatus, now: float
) -> Policy | None:
    """Return the policy for an IP with these rings; None if there is no node to forward its packets to."""
    shares = placement.shares.get(address)
    is_formerly_routed = shares is None and placement.is_formerly_routed(address)
    draining_peers = frozenset(rings.drains)  # This node's own drain is kept apart, in `own_drain`.
    with_forwarding_off = frozenset(node for node in draining_peers if not neighbors.steers(node))
    # Packets go round a ring only while some node drains. They then visit the other nodes of all buckets' rings.
    visited = rings.others_in(ALL) if rings.is_draining else NO_NODES
    outdated = peers.outdated_among(visited)

    skip_all_peers = UdpBypass(draining_peers)
    # If direct server return has ended for a BGP IP, every node serves what the router sends it, and so would keep a new UDP
    # flow instead of sending it back.
    bypass = skip_all_peers
    if not is_formerly_routed:
        bypass = udp_bypass(address, rings, with_forwarding_off, peers, now, has_shares=shares is not None)

    # The shares of direct server return are *established* once every node that serves the IP has some rules for it.
    has_established_shares = shares is not None and not placement.is_starting(address)
    layout = RingLayout(
        rings=rings.map,
        joining=rings.joining,  # The buckets whose new server has not confirmed its rules yet.
        all_have_rules=has_established_shares,
        bypass=bypass,
        outdated=outdated,
    )
    is_routed = is_formerly_routed or (shares is not None and shares.routed)
    by_device = neighbors.next_hops_by_device(address, layout, routed=is_routed)
    if not by_device:
        return None

    # Without shares, all buckets have one ring. So several rings mean that direct server return is just starting or ending.
    has_shares = has_established_shares or len(rings.map.buckets_by_ring) > 1
    # With shares, new connections are forwarded too. But another node's health probe is meant for this node, and must stay.
    probe_sources = neighbors.node_ips(address.version) if has_shares else frozenset()
    # UDP goes round the ring only if it may find an old flow there: on this node, or on a peer that is not skipped.
    drains_here = rings.own_drain is not None
    udp_goes_round = drains_here or bypass != skip_all_peers
    unknown_packets_come_back = not with_forwarding_off
    return Policy(
        by_device,
        has_shares=has_shares,
        by_client=rings.by_client,  # Whether buckets are chosen by client IP, for session affinity.
        udp=udp_goes_round,
        nodes=probe_sources,
        returning=unknown_packets_come_back,
        stance=_tie_break(address, rings, placement, outdated, peers.world),
    )


def _tie_break(address: IPAddress, rings: Rings, placement: Placement, outdated: frozenset[NodeName], world: World) -> TieBreak:
    """Return what this node does with a new connection that it forwards to the server, and that the server sends back.

    Each of the two then takes the other for the server. Normally this node ACCEPTS the connection, and serves it.
    """
    drains_here = rings.own_drain is not None
    if drains_here and rings.servers_of(ALL) <= outdated:
        # The servers' old rules still take this node for the server. They are wrong, so the connection goes back to them.
        return TieBreak.INSISTS
    return TieBreak.DECLINES if _cannot_serve(address, placement, world) else TieBreak.ACCEPTS


def _cannot_serve(address: IPAddress, placement: Placement, world: World) -> bool:
    """Return whether a new connection to an IP would fail on this node."""
    shares = placement.shares.get(address)
    if shares is None:
        return address in placement.owners.waiting  # This node has won the IP, but is not ready to announce it.
    waits_for_kube_proxy = shares.waiting
    # The test is for a Pod, and not for a share: a node with only a terminating Pod has no share, but can still serve.
    return waits_for_kube_proxy or lacks_endpoint(world.me, address, world)
