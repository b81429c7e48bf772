"""The host part of an IPv6 address: its low 64 bits. Pure.

When a provider changes the prefix, routers keep their firewall rules by host part, so each Service must keep its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import IPv6Address
from typing import Final

from config.model import IPAddress, Pool

HOST_MASK: Final = (1 << 64) - 1


def is_host_part(address: IPAddress) -> bool:
    """Return whether an address has no prefix, such as ::1080. The unspecified address is no host part."""
    return address.version == 6 and 0 < int(address) <= HOST_MASK


def host_part_of(address: IPAddress) -> IPv6Address:
    """Return an IPv6 address without its prefix."""
    return IPv6Address(int(address) & HOST_MASK)


def in_pools(host_part: IPAddress, pools: Iterable[Pool]) -> Iterator[IPv6Address]:
    """Yield the pools' addresses with this host part. Of a wider range only the first /64 counts: allocation starts there."""
    for pool in pools:
        for ips in pool.ranges:
            number = _prefix_of(ips.first) | int(host_part)
            if ips.first.version == 6 and int(ips.first) <= number <= int(ips.last):
                yield IPv6Address(number)


def request_problem(host_part: IPAddress, pool: Pool) -> str:
    """Return why a requested host part does not name one address of the pool, with the remedy; empty if it does."""
    if not any(in_pools(host_part, [pool])):
        return f'pool "{pool.name}" has no IP with host part {host_part}; request another, or extend the pool'
    ends = (end for ips in pool.ranges for end in (ips.first, ips.last))
    prefixes = {_prefix_of(end) for end in ends if end.version == 6}
    if len(prefixes) > 1:
        problem = f'host part {host_part} needs a pool with one /64 prefix, but "{pool.name}" has several'
        return f"{problem}; request a whole IP, or split the pool"
    return ""


def _prefix_of(address: IPAddress) -> int:
    return int(address) & ~HOST_MASK
