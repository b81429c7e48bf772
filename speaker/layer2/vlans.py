"""The L2Advertisements of this node, with their ranges and the interfaces that may be in their VLANs. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from config.model import AddressRange, IPAddress, L2Advertisement
from speaker.decide import election, interfaces
from speaker.decide.world import Link, World
from speaker.layer2 import arrival


def own_advertisements(world: World) -> list[L2Advertisement]:
    """Return the L2Advertisements that select this node."""
    return election.selecting_node(world.cluster.config.l2_advertisements, world.me, world.cluster)


def ranges_of(advertisement: L2Advertisement, version: int, world: World) -> Iterator[AddressRange]:
    """Yield the ranges of one IP family in an advertisement's pools."""
    pools = world.cluster.config.pools
    for name in sorted(advertisement.pools & pools.keys()):
        yield from (span for span in pools[name].ranges if span.first.version == version)


def expected_links(advertisement: L2Advertisement, address: IPAddress, world: World) -> tuple[Link, ...]:
    """Return those of an advertisement's interfaces that may be in the VLAN of an address."""
    selection = interfaces.select(world.links, advertisement.interfaces or None, address.version)
    usable_links = (link for link in world.links if link.name in selection.usable)
    return arrival.links_for(address, usable_links)
