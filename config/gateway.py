"""Parses the annotation that names the router for an L2Advertisement's replies, and numbers their routing rules."""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_interface
from typing import Final

import msgspec

from config.model import InterfaceAddress
from config.text import TextError, quoted
from config.values import parse_address, split_list

GATEWAY: Final = "lb.metallb-py.io/gateway"
FIELD: Final = f'metadata.annotations["{GATEWAY}"]'
REMEDY: Final = 'name the router of the VLAN, at most once per IP family, as in "192.0.2.1" or "192.0.2.1/26,2001:db8::1"'
USUAL_PREFIX: Final = {4: "24", 6: "64"}
DEFAULT_PRIORITY: Final = 4700
LAST_RESORT: Final = 32768
"""Added to the first priority, this puts a routing rule behind the main table."""
LABEL: Final = "metallb-py"
"""A made-up interface name. A no-op rule with it marks our rules at other priorities, so that the next speaker finds them."""


class ReturnPathNumbers(msgspec.Struct, frozen=True):
    """Where the marks, routing rules and routing tables of return paths begin."""

    mark_shift: int | None
    """None lets the speaker choose."""
    priority: int
    table: int

    @property
    def priorities(self) -> set[int]:
        """Three priorities for a path's rules, a fourth for a no-op rule that records a sysctl, and the last resort."""
        return {*range(self.priority, self.priority + 4), self.priority + LAST_RESORT}


def gateways(annotations: Mapping[str, str] | None) -> tuple[InterfaceAddress, ...]:
    """Return each gateway with the subnet that a node assumes if it has no address there. Raises TextError."""
    if annotations is None or GATEWAY not in annotations:
        return ()
    text = annotations[GATEWAY]
    routers = tuple(_gateway(entry) for entry in split_list(text))
    versions = {router.version for router in routers}
    if not routers or len(versions) < len(routers):
        raise TextError(f"{quoted(text)} does not name one gateway per IP family", REMEDY)
    return routers


def _gateway(text: str) -> InterfaceAddress:
    written, slash, prefix = text.partition("/")
    address = parse_address(written)
    if address.is_unspecified or address.is_multicast or address.is_loopback or address.is_reserved:
        raise TextError(f"{address} cannot be the address of a router", REMEDY)
    valid_prefixes = map(str, range(1, address.max_prefixlen + 1))
    if slash and prefix not in valid_prefixes:
        raise TextError(f"{quoted(text)} has no valid prefix length", REMEDY)
    length = prefix or USUAL_PREFIX[address.version]
    return ip_interface(f"{address}/{length}")
