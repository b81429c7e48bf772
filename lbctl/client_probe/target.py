"""Derives from the cluster what a client should see at an IP. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from config.codes import Symptom
from config.model import IPAddress
from lbctl.analysis.advice import fitted
from lbctl.analysis.explain.explanation import Explanation
from lbctl.analysis.explain.service_causes import SHOWN_MAX
from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import interfaces, node_paths
from lbctl.analysis.services import endpoints, network_policies, pod_ports, reachability
from lbctl.analysis.wrong_host import Hosts
from lbctl.facts.model import Facts, parse_ips
from metallb_py.kube.objects import Service, ServicePort

MISS_CHANCE: Final = 0.001
"""How often a probe may overlook a single dead endpoint."""
ASSUMED_PATHS: Final = 3
CONNECTIONS_MIN: Final = 3


@dataclass(frozen=True, slots=True)
class Port:
    """A port of a Service, the clients that it admits (none: all), and what to do if it refuses connections."""

    source_ranges: tuple[str, ...] = ()
    advice: str = ""
    paths: int | None = None
    """Among how many endpoints, or BGP next hops, a connection picks at random; None if that is unknown."""
    affinity: bool = False
    source_filter: Finding | None = None
    """A NetworkPolicy that explains failing connections, if it is enforced."""

    @property
    def connections(self) -> int:
        """How many connections it takes until the chance that none has tried a given path is at most MISS_CHANCE."""
        paths = ASSUMED_PATHS if self.paths is None else self.paths
        return math.ceil(math.log(MISS_CHANCE, 1 - 1 / paths)) if paths > 1 else CONNECTIONS_MIN


@dataclass(frozen=True, slots=True)
class Target(Hosts):
    """An IP, and what the cluster says about it. Without access to the cluster, only `address` is set."""

    services: tuple[str, ...] = ()
    ports: Mapping[int, Port] = field(default_factory=dict)
    """The TCP ports."""
    udp_ports: Mapping[int, Port] = field(default_factory=dict)
    other_ports: tuple[str, ...] = ()
    """The SCTP ports."""
    routers: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The nodes that advertise it to each BGPPeer."""
    node_subnets: tuple[str, ...] = ()
    nodes_by_ip: Mapping[str, str] = field(default_factory=dict)
    unused: bool = False
    """Whether it is known that no Service has the IP."""
    only_local: bool = False
    """Whether a Service has externalTrafficPolicy: Local, so that a node without its Pods drops the traffic."""
    findings: tuple[Finding, ...] = ()
    warnings: tuple[Finding, ...] = ()
    """With `findings`, what `lbctl explain` reports for its Services."""
    suspects: Callable[[IPAddress], Sequence[Finding]] = lambda _: ()
    """Returns the nodes' routes and bridges that may lose the packets of one client."""
    fitted: Callable[[Finding], Finding] = lambda finding: finding

    @property
    def knows_ports(self) -> bool:
        """Whether the ports of its Services were read."""
        return bool(self.ports or self.udp_ports or self.other_ports)

    @property
    def entry(self) -> str:
        """Where its traffic enters the cluster, for messages."""
        if self.owner and not self.routers:
            return f"node {self.owner}"
        return "the announcing node"

    def causes_of(self, symptom: Symptom, port: str = "") -> list[Finding]:
        """Return what the cluster reports that can explain a symptom: the most basic failure first, and warnings last."""
        reported = (*reversed(self.findings), *self.warnings)
        explaining = [finding for finding in reported if finding.explains(symptom)]
        return [finding for finding in explaining if finding.port in {"", port}]


def target(address: IPAddress, explained: Sequence[Explanation], facts: Facts) -> Target:
    """Return the target for an IP, given the explanations of the Services to probe there."""
    ports: list[tuple[Service, ServicePort]] = []
    for explanation in explained:
        view = facts.service(explanation.service)
        if view is not None and view.spec.ports:
            ports += [(view, port) for port in view.spec.ports]
    by_mac = interfaces.nodes_by_mac(facts)
    node_names = {node.metadata.name for node in facts.nodes or ()}
    findings = [finding for explanation in explained for finding in explanation.findings]
    warnings = [warning for explanation in explained for warning in explanation.warnings]
    all_ips = parse_ips(ip for explanation in explained for ip in explanation.addresses)
    routers = {peer: nodes for explanation in explained for peer, nodes in explanation.routers.items()}

    def port_of(view: Service, port: ServicePort) -> Port:
        paths = max([endpoints.odds(view, address.version, facts), *map(len, routers.values())])
        return Port(
            source_ranges=view.spec.load_balancer_source_ranges or (),
            advice=pod_ports.judge(view, port, facts).hint or fitted(Finding("LB072", ""), facts, view).remedy,
            paths=paths if facts.has_read("slices", view.key) else None,
            affinity=view.spec.session_affinity == "ClientIP",
            source_filter=network_policies.source_filter(view, pod_ports.name_of(port), facts),
        )

    def applies(finding: Finding) -> bool:
        """Leave out what is only about the other IP of a dual-stack Service."""
        return address in finding.ips or finding.ips.isdisjoint(all_ips)

    owner = next((explanation.announced_by for explanation in explained if explanation.announced_by), None)
    entry_nodes = {node for nodes in routers.values() for node in nodes}
    if owner:
        entry_nodes.add(owner)

    def suspects(client: IPAddress) -> list[Finding]:
        candidates = list(node_paths.to_client(client, address, entry_nodes, facts))
        for explanation in explained:
            candidates += node_paths.obstacles(explanation.service, address, entry_nodes, facts)
        return candidates[:SHOWN_MAX]

    return Target(
        address,
        services=tuple(explanation.service for explanation in explained),
        ports={port.port: port_of(view, port) for view, port in ports if port.protocol == "TCP"},
        udp_ports={port.port: port_of(view, port) for view, port in ports if port.protocol == "UDP"},
        other_ports=tuple(f"{port.port}/{port.protocol}" for _, port in ports if port.protocol == "SCTP"),
        owner=owner,
        routers=routers,
        node_subnets=tuple(map(str, reachability.subnets(facts))),
        nodes_by_mac=by_mac,
        nodes_by_ip=facts.nodes_by_ip,
        all_macs_known=bool(node_names) and node_names <= set(by_mac.values()),
        unused=facts.has_all_services and not explained,
        only_local=any(view.spec.external_traffic_policy == "Local" for view, _ in ports),
        findings=tuple(filter(applies, findings)),
        warnings=tuple(filter(applies, warnings)),
        suspects=suspects,
        fitted=lambda finding: fitted(finding, facts),
    )
