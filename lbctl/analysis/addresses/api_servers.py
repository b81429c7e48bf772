"""Finds the IPs of API servers in a pool. The controller skips only those of Nodes, and a control plane need not be one. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from config import node_addresses
from config.model import IPAddress, Pool
from lbctl.analysis.findings import Finding
from lbctl.facts.model import Facts

_REMEDY: Final = "Remove this IP from the pool. A Service that gets it cuts the nodes off from that API server."


def in_pool(pool: Pool, facts: Facts) -> Iterator[Finding]:
    """Yield a warning for each IP of an API server that the controller could allocate unasked."""
    for ip in sorted(_advertised_ips(facts) - _node_ips(facts), key=str):
        is_reserved = any(ip in ip_range for ip_range in pool.reserved)
        if ip in pool and not is_reserved:
            yield Finding("LB008", f"pool {pool.name} contains {ip}, the IP of an API server", _REMEDY, advisory=True)


def _advertised_ips(facts: Facts) -> set[IPAddress]:
    """Each API server lists itself as an endpoint of the Service default/kubernetes."""
    ips: set[IPAddress] = set()
    for endpoint_slice in facts.slices or ():
        if endpoint_slice.metadata.namespace != "default" or endpoint_slice.service_name != "kubernetes":
            continue
        for endpoint in endpoint_slice.endpoints or ():
            ips.update(node_addresses.read(("InternalIP", address) for address in endpoint.addresses))
    return ips


def _node_ips(facts: Facts) -> set[IPAddress]:
    ips: set[IPAddress] = set()
    for node in facts.nodes or ():
        entries = node.status.addresses or ()
        ips.update(node_addresses.read((entry.type, entry.address) for entry in entries))
    return ips
