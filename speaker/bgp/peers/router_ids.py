"""Gives different router IDs to sessions that ExaBGP could not tell apart. No I/O.

ExaBGP identifies a session by its NeighborKey, which has our router ID but neither the device nor the port.
For example, the sessions to 10.0.0.1 in the VRFs red and blue may have the same key. One of them, the
key's owner, keeps its router ID. The other gets a hash of the node's and the BGPPeer's names.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from config.model import Config, PeerName
from speaker.bgp.model import Neighbor, NeighborKey
from speaker.bgp.peers.addresses import (
    hashed_router_id,
)
from speaker.bgp.peers.model import NodeFacts, Peering


def with_distinct_router_ids(
    peerings: list[Peering], running: Sequence[Peering], config: Config, facts: NodeFacts
) -> list[Peering]:
    """Return the BGP sessions, with another router ID for each that ExaBGP could not otherwise distinguish.

    `running` is the previous result.
    """
    with_configured_id = {peer.name for peer in config.peers if peer.router_id is not None}
    running_keys = {peering.peer: peering.neighbor.key for peering in running}
    owners = _key_owners(peerings, with_configured_id, running_keys)

    result = []
    for peering in peerings:
        hashed = _with_hashed_id(peering, facts.node)
        already_runs_hashed = running_keys.get(peering.peer) == hashed.neighbor.key
        owner = owners[peering.neighbor.key]
        if peering.peer in with_configured_id:
            # A routerID that the user has set is never replaced.
            result.append(peering)
        elif already_runs_hashed:
            # Keep the hash even if the collision is over: changing the ID back would restart the session.
            result.append(hashed)
        elif _same_device_and_port(peering.neighbor, owner):
            # This is the owner itself, as usual, or a second BGPPeer for the very same session, which the caller rejects.
            result.append(peering)
        else:
            # A different session collides with the owner's key.
            result.append(hashed)
    return result


def _key_owners(
    peerings: list[Peering], with_configured_id: set[PeerName], running_keys: Mapping[PeerName, NeighborKey]
) -> dict[NeighborKey, Neighbor]:
    """Among sessions that ExaBGP cannot distinguish, choose the one that keeps its router ID.

    A configured router ID wins, then a session that already runs with it, then the first.
    """

    def priority(peering: Peering) -> tuple[bool, bool]:
        is_configured = peering.peer in with_configured_id
        is_running = running_keys.get(peering.peer) == peering.neighbor.key
        return is_configured, is_running

    rivals_by_key: dict[NeighborKey, list[Peering]] = {}
    for peering in peerings:
        rivals_by_key.setdefault(peering.neighbor.key, []).append(peering)
    return {key: max(rivals, key=priority).neighbor for key, rivals in rivals_by_key.items()}


def _with_hashed_id(peering: Peering, node: str) -> Peering:
    router_id = hashed_router_id(f"{node}/{peering.peer}")
    neighbor = replace(peering.neighbor, router_id=router_id)
    return replace(peering, neighbor=neighbor)


def _same_device_and_port(neighbor: Neighbor, owner: Neighbor) -> bool:
    return neighbor.interface == owner.interface and neighbor.port == owner.port
