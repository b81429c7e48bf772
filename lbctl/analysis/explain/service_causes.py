"""Lists what keeps clients from the IPs and ports of one Service. Pure.

`explain`, `doctor`, `status`, `probe` and the dashboard all show these. To add a cause, add a function to CAUSES.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import islice
from typing import Final

from config import codes
from config.model import IPAddress
from lbctl.analysis.bgp import aggregation, bgp_families, dead_routes
from lbctl.analysis.daemons import writes
from lbctl.analysis.findings import Finding, relayed
from lbctl.analysis.nodes import interfaces, node_health, node_paths, return_path
from lbctl.analysis.services import endpoints, pod_ports, reachability, sharing
from lbctl.analysis.services.announcements import Announcers
from lbctl.facts.model import Facts
from metallb_py.kube.objects import Service

SHOWN_MAX: Final = 3
"""The most causes of one kind for a Service, which may have hundreds of ports and nodes."""


class Label(StrEnum):
    """How an explanation introduces a cause. All but WARNING fail `lbctl doctor`."""

    WARNING = "Warning"
    BROKEN = "Broken"
    CONFLICT = "Conflict"
    CAUSE = "Cause"
    GUESS = "No cause is visible"


Cause = tuple[Label, Finding]


@dataclass(frozen=True, slots=True)
class Subject:
    """A Service with external IPs. `view` is None if only the daemons could be read."""

    key: str
    view: Service | None
    addresses: tuple[IPAddress, ...]
    announcers: Announcers


def find(subject: Subject, facts: Facts) -> list[Cause]:
    """Return the causes that apply to a Service. An IP that is left out of the announcement needs no further cause."""
    missing = unannounced(subject, facts)
    rest = replace(subject, addresses=tuple(address for address in subject.addresses if address not in missing))
    causes = [(Label.BROKEN, finding) for finding in missing.values()]
    for find_causes in CAUSES:
        distinct = dict.fromkeys(find_causes(rest, facts))
        causes += islice(distinct, SHOWN_MAX)
    return [(label, cause) for label, cause in causes if label is not Label.WARNING or not reachability.refutes(cause, facts)]


def unannounced(subject: Subject, facts: Facts) -> dict[IPAddress, Finding]:
    """Return the IPs of an announced Service that no node answers for or advertises, each with the reason."""
    missing = {}
    announcers = subject.announcers
    for address in subject.addresses:
        reasons = [_not_answered(subject.key, address, node, facts) for node in announcers.layer2]
        if announcers.routers:
            reasons.append(bgp_families.unadvertised(subject.key, address, announcers, facts))
        findings = [reason for reason in reasons if reason is not None]
        if findings and len(findings) == len(reasons):  # None stands for a node or session that carries the IP.
            missing[address] = findings[0]
    return missing


def _not_answered(key: str, address: IPAddress, node: str, facts: Facts) -> Finding | None:
    """Return the speaker's own reason, if it announces the Service without this IP."""
    plan = facts.speaker(node).plan
    if plan is None or str(address) in plan.owned:
        return None
    report = plan.services.get(key)
    if report is None or not report.announcing:
        return None
    no_interface = report.without_interface.get(str(address))
    if code := codes.of_reason(report.reason):
        number = code.number
    elif no_interface:
        number = "LB038"
    else:
        number = "LB044"
    return Finding(number, f"{node} does not answer for {address}: {no_interface or report.detail}").about(address)


def _rejected_write(subject: Subject, facts: Facts) -> Iterator[Cause]:
    if text := writes.of_service(subject.key, facts):
        yield Label.CAUSE, relayed("LB024", text)


def _unhealthy_nodes(subject: Subject, facts: Facts) -> Iterator[Cause]:
    """Warn about announcing nodes that are unhealthy. Such a node keeps an IP while no healthier one is eligible."""
    nodes = subject.announcers.nodes
    for name, node in node_health.health(facts).items():
        if name not in nodes:
            continue
        if problems := node_health.problems(node):
            cause = "; ".join(map(str, problems))
            yield Label.WARNING, Finding("LB075", f"{name} is unhealthy: {cause}").seen_at(name, cause)


def _dead_next_hops(subject: Subject, facts: Facts) -> Iterator[Cause]:
    for finding in dead_routes.in_use(subject.key, subject.announcers, facts):
        yield Label.WARNING if finding.advisory else Label.BROKEN, finding


def _aggregation(subject: Subject, facts: Facts) -> Iterator[Cause]:
    if subject.view is not None and facts.has_all_config:
        yield from ((Label.WARNING, finding) for finding in aggregation.warnings([subject.view], facts))


def _missing_endpoints(subject: Subject, facts: Facts) -> Iterator[Cause]:
    """Yield the IP families and ports that lack an endpoint. That is only a warning while another port works."""
    if subject.view is not None:
        gaps = endpoints.gaps(subject.view, subject.addresses, subject.announcers.nodes, facts)
        yield from _worst_first(gaps, Label.BROKEN)


def _closed_ports(subject: Subject, facts: Facts) -> Iterator[Cause]:
    if subject.view is not None:
        yield from _worst_first(pod_ports.findings(subject.view, facts), Label.BROKEN)


def _worst_first(judged: Iterable[tuple[Finding, bool]], label: Label) -> Iterator[Cause]:
    """Yield the severe findings under this label, and then the others as warnings. Only the first few are shown."""
    warnings = []
    for finding, severe in judged:
        if severe:
            yield label, finding
        else:
            warnings.append((Label.WARNING, finding))
    yield from warnings


def _bound_ips(subject: Subject, facts: Facts) -> Iterator[Cause]:
    """Yield the nodes that have the IP on an interface. Such a node drops a Local Service's traffic if it has no endpoint."""
    is_local = subject.view is not None and subject.view.spec.external_traffic_policy == "Local"
    for finding in reachability.bound_ips(subject.key, facts):
        drops = (
            is_local
            and facts.has_read("slices", subject.key)
            and finding.place not in endpoints.ready_nodes(subject.key, facts)
        )
        yield Label.BROKEN if drops else Label.CONFLICT, finding


def _split_ips(subject: Subject, facts: Facts) -> Iterator[Cause]:
    if subject.view is not None:
        yield from ((Label.CONFLICT, finding) for finding in sharing.splits(subject.view, facts))


def _foreign_hosts(subject: Subject, facts: Facts) -> Iterator[Cause]:
    addresses = [str(address) for address in subject.addresses]
    conflicts = reachability.conflicts(subject.key, addresses, subject.announcers.layer2, facts)
    yield from _worst_first(conflicts, Label.CONFLICT)


def _wrong_subnet(subject: Subject, facts: Facts) -> Iterator[Cause]:
    outside = reachability.outside_subnet(subject.key, subject.addresses, subject.announcers, facts)
    inside = reachability.routed_in_subnet(subject.addresses, subject.announcers, facts)
    yield from ((Label.WARNING, finding) for finding in (*outside, *inside))


def _interface_settings(subject: Subject, facts: Facts) -> Iterator[Cause]:
    """Warn about interface settings that drop packets. Only a probe proves it: eBPF or a routing rule may get around them."""
    for node in subject.announcers.layer2:
        for address in subject.addresses:
            if finding := interfaces.obstacle(node, str(address), facts):
                yield Label.WARNING, finding


def _routes_and_bridges(subject: Subject, facts: Facts) -> Iterator[Cause]:
    for address in subject.addresses:
        obstacles = node_paths.obstacles(subject.key, address, subject.announcers.nodes, facts)
        yield from ((Label.WARNING, finding) for finding in obstacles if not finding.advisory)


def _return_paths(subject: Subject, facts: Facts) -> Iterator[Cause]:
    if subject.announcers.layer2:
        yield from ((Label.WARNING, finding) for finding in return_path.findings(facts, subject.addresses))


CAUSES: Final = (
    _rejected_write,
    _unhealthy_nodes,
    _dead_next_hops,
    _aggregation,
    _missing_endpoints,
    _closed_ports,
    _bound_ips,
    _split_ips,
    _foreign_hosts,
    _wrong_subnet,
    _interface_settings,
    _routes_and_bridges,
    _return_paths,
)
