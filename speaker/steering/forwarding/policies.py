"""Turns the rings of each IP, and the state of their nodes, into the policy that the rules are rendered from."""

from __future__ import annotations

from msgspec.structs import replace

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL
from speaker.decide.serving import lacks_endpoint
from speaker.decide.world import World
from speaker.steering.forwarding.neighbors import Neighbors
from speaker.steering.forwarding.peers import Peers
from speaker.steering.forwarding.placement import Placement
from speaker.steering.forwarding.routes import Policies, Stance, UdpBypass
from speaker.steering.forwarding.udp_bypass import udp_bypass


def policies_for(placement: Placement, neighbors: Neighbors, peers: Peers, now: float) -> Policies:
    """Return the policy of each IP whose packets can be passed to some node."""
    policies = {}
    for address, rings in placement.rings.items():
        draining = frozenset(rings.drains)
        without_rules = frozenset(node for node in draining if not neighbors.steers(node, address))
        in_laps = rings.others_in(ALL) if rings.is_draining else ()
        outdated = frozenset(filter(peers.has_outdated_rules, in_laps))

        if placement.is_formerly_routed(address):  # Each node takes itself for the holder, and would keep every new flow.
            bypass = UdpBypass(draining)
        else:
            bypass = udp_bypass(address, rings, without_rules, peers, now)
        all_are_bypassed = bypass == UdpBypass(draining)
        has_udp_lap = rings.own_drain is not None or not all_are_bypassed

        all_have_rules = placement.all_have_rules(address)
        policy = neighbors.policy(
            address, rings, all_have_rules=all_have_rules, udp=has_udp_lap, bypass=bypass, outdated=outdated
        )
        if policy is not None:
            stance = _stance(address, placement, outdated, peers.world)
            policies[address] = replace(policy, returning=not without_rules, stance=stance)
    return policies


def _stance(address: IPAddress, placement: Placement, outdated: frozenset[NodeName], world: World) -> Stance:
    rings = placement.rings[address]
    if rings.own_drain is not None and rings.holders_of(ALL) <= outdated:  # Invariant 3.
        return Stance.INSISTS
    shares = placement.shares.get(address)
    if shares is None:
        cannot_serve = address in placement.owners.waiting
    else:  # A terminating Pod has no share, but still serves.
        cannot_serve = shares.waiting or lacks_endpoint(world.me, address, world)
    return Stance.DECLINES if cannot_serve else Stance.ACCEPTS
