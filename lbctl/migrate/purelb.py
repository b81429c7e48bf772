"""Converts PureLB's configuration: a ServiceGroup is a pool, LBNodeAgent names the interface.

The group `default` serves Services that name none; other groups must be requested. PureLB leaves BGP to a separate routing
daemon, so its configuration has no peers.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from lbctl.documents.trees import Object
from lbctl.migrate.reading import FieldReader, by_kind
from lbctl.migrate.writing import ResourceWriter

GROUP: Final = "purelb.io"
DEFAULT: Final = "default"
RANGES: Final = ("v4pools", "v4pool", "v6pools", "v6pool")


def can_convert(document: Object) -> bool:
    """Return whether this module converts a document."""
    return str(document.get("apiVersion", "")).startswith(f"{GROUP}/")


def write(documents: Sequence[Object], writer: ResourceWriter) -> Iterable[FieldReader]:
    """Write the equivalent resources; yield the readers, whose notes the caller reports."""
    interfaces: list[str] = []
    for agent in by_kind(documents, "LBNodeAgent"):
        local = agent.inner("spec").inner("local")
        local.ignore("extlbint", "sendgarp")  # Gratuitous ARP is always sent, and IPs are not added to an interface.
        interfaces += [name for name in local.interfaces("localint") if name != DEFAULT]
        yield agent
    for group in by_kind(documents, "ServiceGroup"):
        _pool(group, interfaces, writer)
        yield group


def _pool(group: FieldReader, interfaces: list[str], writer: ResourceWriter) -> None:
    spec = group.inner("spec")
    for elsewhere in sorted({"netbox", "external"} & spec.value.keys()):
        spec.warn(elsewhere, "external IPAM is not supported", "create an IPAddressPool with a dedicated range")
    namespaces = spec.strings("namespaces")
    name = group.ref.name
    for where in sorted({"local", "remote"} & spec.value.keys()):
        pool = spec.inner(where)
        ranges = [pool] if "pool" in pool.value else []  # The format from before dual-stack.
        for field in RANGES:
            if field.endswith("pools"):
                ranges += pool.each(field)
            else:
                ranges.append(pool.inner(field))
        lengths = set()
        addresses = []
        for ip_range in ranges:
            ip_range.ignore("subnet")
            addresses += ip_range.strings("pool")
            lengths.add(ip_range.get("aggregation", DEFAULT).removeprefix("/"))
        by_name = name != DEFAULT and not namespaces
        allocation = {"namespaces": namespaces} if namespaces else {}
        written = writer.pool(name, addresses, autoAssign=False if by_name else None, serviceAllocation=allocation)
        _announced(written, where, lengths, interfaces, pool, writer)


def _announced(
    name: str, where: str, lengths: set[str], interfaces: list[str], pool: FieldReader, writer: ResourceWriter
) -> None:
    advertisement: dict[str, Any] = {"ipAddressPools": [name]}
    if where == "local":
        writer.add("L2Advertisement", name, advertisement | {"interfaces": interfaces})
        return
    if routes := lengths - {DEFAULT, "32", "128"}:
        lengths_named = " and ".join(f"/{length}" for length in sorted(routes))
        pool.warn(
            "aggregation",
            f"each IP is advertised as a host route, not as {lengths_named}",
            "set aggregationLength if you need it",
        )
    pool.warn("", "the routers are not in these files", "create a BGPPeer for each of them", "peers")
    writer.add("BGPAdvertisement", name, advertisement)
