"""The annotation that names the router through which the replies for an L2Advertisement's IPs leave."""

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


class ReturnPathNumbers(msgspec.Struct, frozen=True):
    """Where the marks, routing rules and routing tables of return paths begin."""

    mark_shift: int | None
    """None lets the speaker choose."""
    priority: int
    table: int


def gateways(annotations: Mapping[str, str] | None) -> tuple[InterfaceAddress, ...]:
    """Return each gateway with the subnet that a node assumes if it has no address there. Raises TextError."""
    if (text := (annotations or {}).get(GATEWAY)) is None:
        return ()
    found = tuple(map(_gateway, split_list(text)))
    if not found or len({one.version for one in found}) < len(found):
        raise TextError(f"{quoted(text)} does not name one gateway per IP family", REMEDY)
    return found


def _gateway(text: str) -> InterfaceAddress:
    written, slash, prefix = text.partition("/")
    address = parse_address(written)
    if address.is_unspecified or address.is_multicast or address.is_loopback or address.is_reserved:
        raise TextError(f"{address} cannot be the address of a router", REMEDY)
    if slash and prefix not in map(str, range(1, address.max_prefixlen + 1)):
        raise TextError(f"{quoted(text)} has no valid prefix length", REMEDY)
    return ip_interface(f"{address}/{prefix or USUAL_PREFIX[address.version]}")
