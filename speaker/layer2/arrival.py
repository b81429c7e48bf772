"""Predicts on which of this node's interfaces the packets for an external IP arrive. It does no I/O.

Traffic steering and return paths name these interfaces in their nftables rules. They need them
also for the IPs that another node announces.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from config.model import InterfaceName, IPAddress, Pool
from speaker.decide import election, interfaces
from speaker.decide.world import Link, World

UNNUMBERED_MAX = 16
"""How many interfaces without an address count for one IP. A node may have one for each Pod."""


def announcing_links(pool: Pool | None, world: World) -> list[Link]:
    """Return the interfaces on which this node would announce a pool's IPs."""
    index = election.cluster_index(world.cluster)
    pool_advertisements = () if pool is None else index.advertisements.get(pool.name, ())
    own_advertisements = election.selecting_node(pool_advertisements, world.me, world.cluster)
    # If no advertisement selects this node, assume the interfaces that the other nodes use.
    advertisements = own_advertisements or pool_advertisements

    requested = interfaces.requested_names(advertisement.interfaces for advertisement in advertisements)
    if not requested:
        requested = None  # This selects all interfaces.
    # An interface that is usable for IPv6 is also usable for IPv4, so this covers both.
    selection = interfaces.select(world.links, requested, version=4)
    return [link for link in world.links if link.name in selection.usable]


def links_for(address: IPAddress, links: Iterable[Link]) -> tuple[Link, ...]:
    """Return those of these interfaces on which packets for an IP are expected."""
    usable = [link for link in links if is_usable(link)]
    in_subnet = tuple(link for link in usable if link.has_neighbor(address))
    if in_subnet:
        return in_subnet

    # The IP is in none of this node's subnets, so its packets may arrive anywhere.
    numbered = [link for link in usable if link.subnets]
    unnumbered = [link for link in usable if not link.subnets]
    # Prefer the oldest: a node's own interfaces are usually created before those of its Pods.
    unnumbered.sort(key=lambda link: link.index)
    return (*numbered, *unnumbered[:UNNUMBERED_MAX])


def is_usable(link: Link) -> bool:
    """Return whether an interface can carry external IPs, and be named in a rule."""
    return interfaces.unusable_reason(link) is None and is_valid_in_nftables(link.name)


def is_valid_in_nftables(name: InterfaceName) -> bool:
    """Return whether an interface name has only characters that are safe in an nftables rule."""
    return bool(re.fullmatch(r"[\w.@-]+", name))
