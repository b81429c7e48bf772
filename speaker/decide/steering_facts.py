"""What a speaker tells the others about its tunnel (speaker/steering/forwarding/tunnel/) and its links.

Interface names differ between nodes, so a link is known by the address ranges of the pools that are announced on it.
"""

from __future__ import annotations

from binascii import crc32, crc_hqx
from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from config.model import AddressRange, Config, IPAddress
from config.networks import Network

SUBNETS_MAX: Final = 8
RANGES_MAX: Final = 6
EVERY_RANGE: Final = 0
"""Stands for more than RANGES_MAX ranges, for which memberlist metadata has no room."""


class SteeringFacts(msgspec.Struct, frozen=True, array_like=True):
    """What a node publishes about its ability to serve forwarded packets."""

    has_rings: bool = False
    """Whether it has the tunnel of 0.15.0, which answers other tests. The fields are sent by position, so this one stays."""
    unnumbered: tuple[int, ...] = ()
    """The range_ids() of the pool ranges whose traffic arrives on a link where the node has no address."""
    unrouted: tuple[int, ...] = ()
    """The IP versions in which it cannot reply to a client behind a router."""
    unplugged: tuple[int, ...] = ()
    """The subnet_id() of the subnets on its links without carrier."""
    unused_4: bool = False
    has_tunnel: bool = False
    """Whether it has set up its end of the tunnel, and so should answer tests through it."""
    drains: bool = False
    """Whether it may have connections to IPs, or in buckets, whose new connections go to other nodes."""

    def is_unplugged(self, subnets: Iterable[Network]) -> bool:
        """Return whether the node's link in one of these subnets is dead."""
        return any(subnet_id(subnet) in self.unplugged for subnet in subnets)


def subnet_id(subnet: Network) -> int:
    """Return the 16-bit hash by which a subnet is published. It need only differ from the node's other subnets."""
    return crc_hqx(subnet.network_address.packed, subnet.prefixlen)


def range_ids(ranges: Collection[AddressRange]) -> tuple[int, ...]:
    """Return the short IDs by which address ranges are published; EVERY_RANGE if there are too many."""
    if len(ranges) > RANGES_MAX:
        return (EVERY_RANGE,)
    return tuple(sorted(map(_range_id, ranges)))


def _range_id(span: AddressRange) -> int:
    return crc32(span.first.packed)


def covers(ids: Collection[int], address: IPAddress, config: Config) -> bool:
    """Return whether an IP is in one of the pool ranges with these IDs, as made by range_ids()."""
    if not ids:
        return False
    containing = (span for pool in config.pools.values() for span in pool.ranges if address in span)
    return EVERY_RANGE in ids or any(_range_id(span) in ids for span in containing)
