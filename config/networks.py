"""The annotations in which a speaker publishes its node's subnets and default gateways. Pure.

Only the node knows its prefix lengths. The controller reads them from the speaker's ConfigurationState to find IPs that no node
can announce over layer 2, or that belong to a router.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final

from config import ip_conflicts
from config.model import InterfaceAddress, InterfaceName, IPAddress
from config.rules import OWN_PREFIX

NETWORKS: Final = f"{OWN_PREFIX}networks"
GATEWAYS: Final = f"{OWN_PREFIX}default-gateways"
API_IPS: Final = f"{OWN_PREFIX}api-server-ips"
"""Annotations of a speaker's ConfigurationState."""
MAX_LENGTH: Final = 16 * 1024
"""A node with more subnets publishes none, because a partial list would mislead."""

Network = IPv4Network | IPv6Network
Networks = frozenset[tuple[InterfaceName, Network]]
"""Pairs of an interface and a subnet attached to it."""


def write(addresses: Mapping[InterfaceName, Iterable[InterfaceAddress]]) -> str:
    """Return the annotation value for these interfaces; empty if it would be too long.

    Link-local subnets (the same everywhere) and host prefixes (/32, /128) are omitted.
    """
    by_interface: dict[str, list[str]] = {}
    for name, some in sorted(addresses.items()):
        networks = {one.network for one in some if not one.is_link_local and one.network.num_addresses > 1}
        if networks:
            by_interface[name] = sorted(map(str, networks))
    text = json.dumps(by_interface, separators=(",", ":"))
    return text if len(text) <= MAX_LENGTH else ""


def read(text: str) -> Networks | None:
    """Parse an annotation value; None if it is empty or malformed."""
    if not text or len(text) > MAX_LENGTH:
        return None
    try:
        by_interface = json.loads(text)
        return frozenset((InterfaceName(name), ip_network(one)) for name, some in by_interface.items() for one in some)
    except (ValueError, TypeError, AttributeError, RecursionError):
        return None


def write_ips(ips: Iterable[IPAddress]) -> str:
    """Return the annotation value for these IPs: `192.0.2.1,2001:db8::1`."""
    return ",".join(sorted(set(map(str, ips)))[: ip_conflicts.MAX_ADDRESSES])


def read_ips(text: str) -> frozenset[IPAddress]:
    """Return the IPs in an annotation value, skipping malformed entries."""
    return ip_conflicts.read(text)
