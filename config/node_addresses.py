"""Finds the nodes' own IPs, in the same way for both daemons. Pure.

The controller never allocates such an IP, and no speaker announces another node's IP.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import ip_address

from config.model import IPAddress, NodeName

IP_TYPES = frozenset({"InternalIP", "ExternalIP"})
"""The types of entries in a Node's status.addresses that are IP addresses."""


def read(entries: Iterable[tuple[str, str]]) -> tuple[IPAddress, ...]:
    """Return the IP addresses among the entries (type and text) of a Node's status.addresses."""
    addresses: list[IPAddress] = []
    for type_, text in entries:
        if type_ not in IP_TYPES:
            continue
        try:
            addresses.append(ip_address(text))
        except ValueError:
            continue  # Some cloud providers put names here.
    return tuple(dict.fromkeys(addresses))


def owners(nodes: Iterable[tuple[NodeName, Iterable[IPAddress]]]) -> Mapping[IPAddress, NodeName]:
    """Return each address that exactly one Node has, with that Node.

    An address of several Nodes belongs to none of them: kube-proxy's IPVS mode puts the addresses of Services on every node,
    and some cloud providers report every address of an interface.
    """
    owner_of: dict[IPAddress, NodeName] = {}
    shared: set[IPAddress] = set()
    for node, addresses in nodes:
        for address in addresses:
            first_owner = owner_of.setdefault(address, node)
            if first_owner != node:
                shared.add(address)
    for address in shared:
        del owner_of[address]
    return owner_of
