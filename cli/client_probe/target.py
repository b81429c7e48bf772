"""Derives from the cluster what a client should see at an IP. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from cli.analysis import interfaces
from cli.analysis.advice import fitted
from cli.analysis.explanation import Explanation
from cli.analysis.findings import Finding
from cli.facts.model import Facts
from config.model import IPAddress


@dataclass(frozen=True, slots=True)
class Port:
    """A TCP port of a Service, the clients that it admits (none: all), and what to do if it refuses connections."""

    source_ranges: tuple[str, ...] = ()
    advice: str = ""


@dataclass(frozen=True, slots=True)
class Target:
    """An IP, and what the cluster says about it. Without access to the cluster, only `address` is set."""

    address: IPAddress
    services: tuple[str, ...] = ()
    ports: Mapping[int, Port] = field(default_factory=dict)
    other_ports: tuple[str, ...] = ()
    """The UDP and SCTP ports."""
    owner: str | None = None
    """The node that announces it over layer 2."""
    nodes_by_mac: Mapping[str, str] = field(default_factory=dict)
    nodes_by_ip: Mapping[str, str] = field(default_factory=dict)
    all_macs_known: bool = False
    findings: tuple[Finding, ...] = ()
    warnings: tuple[Finding, ...] = ()
    """With `findings`, what `lbctl explain` reports for its Services."""


def target(address: IPAddress, explained: Sequence[Explanation], facts: Facts) -> Target:
    """Return the target for an IP, given the explanations of the Services to probe there."""
    views = [view for one in explained if (view := facts.service(one.service)) is not None]
    ports = [(view, port) for view in views for port in view.spec.ports or ()]
    by_mac = {mac: node for node in facts.speakers for mac in interfaces.macs(node, facts)}
    siblings = {ip for one in explained for ip in one.addresses} - {str(address)}

    def applies(finding: Finding) -> bool:
        """Leave out what names only the other IP of a dual-stack Service."""
        return finding.names(str(address)) or not any(map(finding.names, siblings))

    return Target(
        address,
        services=tuple(one.service for one in explained),
        ports={
            port.port: Port(view.spec.load_balancer_source_ranges or (), fitted(Finding("LB072", ""), facts, view).remedy)
            for view, port in ports
            if port.protocol == "TCP"
        },
        other_ports=tuple(f"{port.port}/{port.protocol}" for _, port in ports if port.protocol != "TCP"),
        owner=next((one.announced_by for one in explained if one.announced_by), None),
        nodes_by_mac=by_mac,
        nodes_by_ip={own.address: one.metadata.name for one in facts.nodes or () for own in one.status.addresses or ()},
        all_macs_known=bool(facts.nodes) and {one.metadata.name for one in facts.nodes or ()} <= set(by_mac.values()),
        findings=tuple(filter(applies, (found for one in explained for found in one.findings))),
        warnings=tuple(filter(applies, (found for one in explained for found in one.warnings))),
    )
