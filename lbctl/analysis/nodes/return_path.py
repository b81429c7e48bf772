"""Turns the speakers' reports on the return path, by which replies leave through a service VLAN, into findings. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from ipaddress import ip_address

from config.gateway import GATEWAY
from config.model import AddressRange, IPAddress
from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.facts.model import Facts
from lbctl.output.shell import pasteable
from metallb_py.status.host import IpRange

NODES_SHOWN = 5
_NodesByReport = dict[tuple[str, str, str], set[str]]
"""The nodes that report each (advertisement, gateway, problem), or each (advertisement, interface in, interface out)."""


def findings(facts: Facts, addresses: Collection[IPAddress]) -> Iterator[Finding]:
    """Yield the findings about the L2Advertisements of these IPs."""
    failing: _NodesByReport = defaultdict(set)
    asymmetric: _NodesByReport = defaultdict(set)
    for node, report in facts.sections(lambda status: status.return_paths).items():
        for entry in report.problems:
            if _covers(entry, addresses):
                failing[entry.advertisement, entry.gateway, entry.problem].add(node)
        for span in report.asymmetric:
            if _covers(span, addresses):
                asymmetric[span.advertisement, span.interface, span.leaves_by].add(node)
    for (name, gateway, problem), nodes in _listed(failing):
        yield Finding("LB131", f"replies for L2Advertisement {name} do not go through {gateway} on {nodes}: {problem}")
    for (name, interface, leaves_by), nodes in _listed(asymmetric):
        setting = f"{GATEWAY}=ROUTER_IP"
        command = pasteable(
            "kubectl annotate --overwrite l2advertisements.metallb.io -n {} {} {}", facts.lb_namespace, name, setting
        )
        yield Finding(
            "LB130",
            f"requests for L2Advertisement {name} arrive on {interface} of {nodes}, "
            f"but replies to clients outside its subnets would leave by {leaves_by}",
            advice=f"If there are such clients, name the router on {interface}, with one IP per family: {command}",
        )


def is_in_effect(node: str, address: str, facts: Facts) -> bool:
    """Return whether a node routes an IP's replies through a return path's gateway. rp_filter then passes the requests."""
    report = facts.speaker(node).return_paths
    paths = () if report is None else report.paths
    return any(_covers(span, [ip_address(address)]) for path in paths for span in path.ranges)


def _listed(nodes: _NodesByReport) -> list[tuple[tuple[str, str, str], str]]:
    """Return each distinct report, with the names of the nodes that make it."""
    return [(report, join_limited(sorted(names), NODES_SHOWN)) for report, names in sorted(nodes.items())]


def _covers(report: IpRange, addresses: Collection[IPAddress]) -> bool:
    span = AddressRange(ip_address(report.first), ip_address(report.last))
    return any(address in span for address in addresses)
