"""Address arithmetic on the nodes' subnets, for unusable.py. Pure.

With the single subnet 10.0.0.0/24, for example:

* The "non-host IPs" are its network address 10.0.0.0 and its broadcast address 10.0.0.255.
* The pool 10.0.0.200-10.0.1.9 has one "gap", which no subnet covers: 10.0.1.0-10.0.1.9.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from config.model import AddressRange, IPAddress, Pool
from config.networks import Network
from controller.decide.reason import Reason

POINT_TO_POINT_PREFIX: Final = 31
"""IPv4 networks with prefixes of this length or longer have no network or broadcast address (RFC 3021)."""


class _Span(NamedTuple):
    """The first and last IP of a subnet, as integers."""

    first: int
    last: int

    @classmethod
    def of(cls, subnet: Network) -> _Span:
        return cls(int(subnet.network_address), int(subnet.broadcast_address))


class SubnetIndex:
    """The IPs that a set of subnets covers, and their non-host IPs."""

    def __init__(self, subnets: frozenset[Network]) -> None:
        ipv4_subnets = [subnet for subnet in subnets if subnet.version == 4]
        ipv6_subnets = [subnet for subnet in subnets if subnet.version == 6]
        self._covered = {4: _outermost_spans(ipv4_subnets), 6: _outermost_spans(ipv6_subnets)}
        self._ipv4_spans = {_Span.of(subnet) for subnet in ipv4_subnets}
        self._ipv4_prefix_lengths = {subnet.prefixlen for subnet in ipv4_subnets}
        self.non_host_ips: dict[IPAddress, Reason] = {}
        for subnet in ipv4_subnets:
            if subnet.prefixlen < POINT_TO_POINT_PREFIX:
                self._add_unless_host_address(subnet.network_address, Reason.NETWORK_ADDRESS)
                self._add_unless_host_address(subnet.broadcast_address, Reason.BROADCAST_ADDRESS)
        self.sorted_non_host_ips = sorted(self.non_host_ips, key=int)

    def _add_unless_host_address(self, address: IPAddress, reason: Reason) -> None:
        # The first or last IP of a /24 may be an ordinary IP of a /16 around it.
        if not self._is_host_address(int(address)):
            self.non_host_ips[address] = reason

    def _is_host_address(self, address: int) -> bool:
        """Return whether the IP is a valid host address in any of the IPv4 subnets."""
        # For each prefix length, only one subnet could contain the IP.
        for length in self._ipv4_prefix_lengths:
            size = 2 ** (32 - length)
            first = address - address % size
            last = first + size - 1
            if _Span(first, last) not in self._ipv4_spans:
                continue
            if first < address < last or length >= POINT_TO_POINT_PREFIX:
                return True
        return False

    def gaps(self, pool: Pool) -> Iterator[AddressRange]:
        """Yield the parts of a pool that no subnet covers."""
        for ip_range in pool.ranges:
            to_address = type(ip_range.first)
            gap_start = int(ip_range.first)
            for span in self._overlapping(ip_range):
                if gap_start < span.first:
                    yield AddressRange(to_address(gap_start), to_address(span.first - 1))
                gap_start = span.last + 1
            if gap_start <= int(ip_range.last):
                yield AddressRange(to_address(gap_start), ip_range.last)

    def _overlapping(self, ip_range: AddressRange) -> list[_Span]:
        spans = self._covered[ip_range.first.version]
        start = bisect_left(spans, int(ip_range.first), key=attrgetter("last"))
        stop = bisect_right(spans, int(ip_range.last), key=attrgetter("first"))
        return spans[start:stop]


def _outermost_spans(subnets: Iterable[Network]) -> list[_Span]:
    """Return the sorted spans of one family's subnets, without those that lie inside another."""
    spans: list[_Span] = []
    for subnet in sorted(subnets, key=_by_start_then_widest):
        span = _Span.of(subnet)
        inside_previous = spans and span.first <= spans[-1].last
        if not inside_previous:
            spans.append(span)
    return spans


def _by_start_then_widest(subnet: Network) -> tuple[int, int]:
    return (int(subnet.network_address), subnet.prefixlen)
