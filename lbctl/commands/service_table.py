"""The table of Services that `lbctl services` and `lbctl explain node/NAME` print."""

from __future__ import annotations

from dataclasses import dataclass

from lbctl.analysis.explain.explanation import Explanation
from lbctl.facts.model import Facts
from lbctl.output.formats import format_table

HEADERS = ("NAME", "EXTERNAL-IP", "PORTS", "POOL", "NODE", "STATUS")
NODES_MAX = 3


@dataclass(frozen=True, slots=True)
class Row:
    """A Service. `nodes` announce it, in layer 2 or by BGP; `codes` are those of its problems."""

    namespace: str
    name: str
    addresses: tuple[str, ...]
    ports: tuple[str, ...]
    pool: str | None
    nodes: tuple[str, ...]
    status: str
    codes: tuple[str, ...]

    @property
    def key(self) -> str:
        """namespace/name."""
        return f"{self.namespace}/{self.name}"


def row_of(explanation: Explanation, facts: Facts) -> Row:
    """Return a Service's row. Its ports are unknown if only the daemons were read."""
    namespace, _, name = explanation.service.partition("/")
    service = facts.service(explanation.service)
    ports = service.spec.ports if service else ()
    nodes = [explanation.announced_by] if explanation.announced_by else []
    for advertising in explanation.routers.values():
        nodes += advertising
    return Row(
        namespace=namespace,
        name=name,
        addresses=explanation.addresses,
        ports=tuple(f"{port.port}/{port.protocol}" for port in ports or ()),
        pool=explanation.pool,
        nodes=tuple(dict.fromkeys(nodes)),
        status=_status(explanation),
        codes=tuple(dict.fromkeys(finding.code for finding in explanation.findings)),
    )


def _status(explanation: Explanation) -> str:
    if explanation.as_intended and explanation.broken:
        return "Broken"
    if explanation.announced:
        return "Announced"
    if explanation.as_intended:
        return "Assigned"
    if not explanation.certain:
        return "Unknown"
    return "NotAnnounced" if explanation.addresses else "Pending"


def format_rows(rows: list[Row], *, with_namespace: bool, wide: bool) -> str:
    """Return the table."""
    cells = []
    for row in rows:
        name = row.key if with_namespace else row.name
        nodes = ",".join(row.nodes) if wide or len(row.nodes) <= NODES_MAX else f"{row.nodes[0]}+{len(row.nodes) - 1}"
        status = " ".join((row.status, *row.codes))
        values = (name, ",".join(row.addresses), ",".join(row.ports), row.pool, nodes, status)
        cells.append([value or "-" for value in values])
    return format_table(HEADERS, cells, wide=wide)
