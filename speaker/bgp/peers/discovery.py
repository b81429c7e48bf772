"""Neighbor discovery for BGP unnumbered, by Router Advertisements (RFC 4861). No I/O; router_watch.py drives it.

A router such as FRR peers with any sender of Router Advertisements, so we send them too, with a router lifetime of 0 so that no
host uses this node as a gateway. A router that goes silent stays known, because the BGP session shows whether it is alive. A
new router address replaces the known one only if the known one no longer responds.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv6Address
from typing import Final

import msgspec

from config.model import InterfaceName

SOLICITATION_TYPE: Final = 133
ADVERTISEMENT_TYPE: Final = 134
HOP_LIMIT: Final = 255
"""The hop limit of neighbor discovery messages.

Forwarding decrements the hop limit, so a packet with this value originated on the link (RFC 4861 section 3.1).
"""
SOLICITATION: Final = bytes([SOLICITATION_TYPE]) + bytes(7)
ADVERTISEMENT: Final = bytes([ADVERTISEMENT_TYPE]) + bytes(15)
"""The Router Advertisement that we send.

No lifetime, no prefix, no parameter (RFC 4861 section 4.2); the kernel fills in the checksum.
"""
ALL_NODES: Final = IPv6Address("ff02::1")
ALL_ROUTERS: Final = IPv6Address("ff02::2")
ADVERTISEMENT_INTERVAL_S: Final = 4.0
"""How often to send advertisements; RFC 4861 section 6.2.1 allows no shorter interval."""
RESPONSE_TIMEOUT_S: Final = 4.0
"""How long the known router may take to respond; routers may delay an advertisement by 3.5 s (RFC 4861 section 6.2.6)."""
SOLICITATIONS: Final = 2
"""How often the known router is asked before it is replaced. One lost packet must not end its BGP session."""


class SendIcmpv6(msgspec.Struct, frozen=True):
    """Effect: send an ICMPv6 message on a link, with HOP_LIMIT."""

    interface: InterfaceName
    destination: IPv6Address
    message: bytes


class _Link(msgspec.Struct):
    """The state of router discovery on one interface.

    `candidate` is a new router, which replaces the known one unless that responds
    to a solicitation. The latest solicitation times out at `response_due_at`.
    """

    own_address: IPv6Address
    advertise_at: float
    router: IPv6Address | None = None
    candidate: IPv6Address | None = None
    solicitations_left: int = 0
    response_due_at: float = 0.0


class Discovery:
    """State machine for all interfaces with unnumbered peers. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._links: dict[InterfaceName, _Link] = {}

    @property
    def routers(self) -> Mapping[InterfaceName, IPv6Address]:
        """The link-local address of the router discovered on each interface."""
        return {name: link.router for name, link in self._links.items() if link.router is not None}

    def want(self, own: Mapping[InterfaceName, IPv6Address], now: float) -> list[SendIcmpv6]:
        """Discover routers on exactly these interfaces, given with our own link-local addresses."""
        for name in self._links.keys() - own.keys():
            del self._links[name]
        effects: list[SendIcmpv6] = []
        for name, address in own.items():
            link = self._links.get(name)
            if link is None:
                self._links[name] = _Link(own_address=address, advertise_at=now)
                effects.append(SendIcmpv6(name, ALL_ROUTERS, SOLICITATION))
            elif link.own_address != address:
                link.own_address = address
                link.advertise_at = now
        return [*effects, *self.tick(now)]

    def handle(self, name: InterfaceName, source: IPv6Address, hop_limit: int, message: bytes, now: float) -> list[SendIcmpv6]:
        """Handle an ICMPv6 message; ignore anything that RFC 4861 section 6.1.2 does not accept as a router advertisement."""
        link = self._links.get(name)
        if link is None or source == link.own_address or not _is_advertisement(source, hop_limit, message):
            return []
        if link.router is None:
            link.router = source
            return [self._advertise(name, link, now)]
        if source == link.router:
            link.candidate = None
        elif link.candidate is None:
            # A second router: ask whether the known one is still there.
            link.candidate = source
            link.solicitations_left = SOLICITATIONS
            return [self._solicit(name, link, now)]
        return []

    def tick(self, now: float) -> list[SendIcmpv6]:
        """Send the messages that are due, and replace routers that did not respond."""
        effects: list[SendIcmpv6] = []
        for name, link in self._links.items():
            timed_out = link.candidate is not None and link.response_due_at <= now
            if timed_out and link.solicitations_left:
                effects.append(self._solicit(name, link, now))
            elif timed_out:
                link.router = link.candidate
                link.candidate = None
                link.advertise_at = now
            if link.advertise_at <= now:
                effects.append(self._advertise(name, link, now))
        return effects

    def wake_at(self) -> float | None:
        """When tick() must be called next; None without interfaces."""
        deadlines = []
        for link in self._links.values():
            deadlines.append(link.advertise_at)
            if link.candidate is not None:
                deadlines.append(link.response_due_at)
        return min(deadlines, default=None)

    @staticmethod
    def _solicit(name: InterfaceName, link: _Link, now: float) -> SendIcmpv6:
        link.solicitations_left -= 1
        link.response_due_at = now + RESPONSE_TIMEOUT_S
        return SendIcmpv6(name, ALL_ROUTERS, SOLICITATION)

    @staticmethod
    def _advertise(name: InterfaceName, link: _Link, now: float) -> SendIcmpv6:
        link.advertise_at = now + ADVERTISEMENT_INTERVAL_S
        return SendIcmpv6(name, ALL_NODES, ADVERTISEMENT)


def _is_advertisement(source: IPv6Address, hop_limit: int, message: bytes) -> bool:
    from_this_link = hop_limit == HOP_LIMIT and source.is_link_local
    header_length = len(ADVERTISEMENT)
    if not from_this_link or len(message) < header_length:
        return False
    icmp_type, icmp_code = message[:2]
    if icmp_type != ADVERTISEMENT_TYPE or icmp_code != 0:
        return False
    return _are_valid_options(message[header_length:])


def _are_valid_options(options: bytes) -> bool:
    """Return whether the options of a Router Advertisement are well-formed.

    Each option starts with its type and its nonzero length, in units of 8 bytes.
    """
    offset = 0
    while offset + 1 < len(options):
        length = 8 * options[offset + 1]
        if length == 0:
            return False
        offset += length
    return offset == len(options)
