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
    for name, of_interface in sorted(addresses.items()):
        routable = [address for address in of_interface if not address.is_link_local]
        networks = {address.network for address in routable if address.network.num_addresses > 1}
        if networks:
            by_interface[name] = sorted(map(str, networks))
    text = json.dumps(by_interface, separators=(",", ":"))
    return text if len(text) <= MAX_LENGTH else ""


def read(text: str) -> Networks | None:
    """Parse an annotation value; None if it is empty or malformed."""
    if not text or len(text) > MAX_LENGTH:
        return None
    networks: set[tuple[InterfaceName, Network]] = set()
    try:
        by_interface = json.loads(text)
        for name, subnets in by_interface.items():
            networks.update((InterfaceName(name), ip_network(subnet)) for subnet in subnets)
    except ValueError, TypeError, AttributeError, RecursionError:
        return None
    return frozenset(networks)


def write_ips(ips: Iterable[IPAddress]) -> str:
    """Return the annotation value for these IPs: `192.0.2.1,2001:db8::1`."""
    texts = sorted({str(ip) for ip in ips})
    return ",".join(texts[: ip_conflicts.MAX_ADDRESSES])


def read_ips(text: str) -> frozenset[IPAddress]:
    """Return the IPs in an annotation value, skipping malformed entries."""
    return ip_conflicts.read(text)
