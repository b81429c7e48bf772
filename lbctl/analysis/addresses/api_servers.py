"""Finds the IPs of API servers in a pool.

The controller skips only those of Nodes, and a control plane need not be one. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from config.model import Pool
from lbctl.analysis.findings import Finding
from lbctl.analysis.services import api_server_ips
from lbctl.facts.model import Facts

_REMEDY: Final = "Remove this IP from the pool. A Service that gets it cuts the nodes off from that API server."


def in_pool(pool: Pool, facts: Facts) -> Iterator[Finding]:
    """Yield a warning for each IP of an API server that the controller could allocate unasked."""
    for ip in sorted(api_server_ips.off_nodes(facts), key=str):
        is_reserved = any(ip in ip_range for ip_range in pool.reserved)
        if ip in pool and not is_reserved:
            yield Finding("LB008", f"pool {pool.name} contains {ip}, the IP of an API server", _REMEDY, advisory=True).about(ip)
