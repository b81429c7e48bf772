"""Forecasts the outage of each LoadBalancer Service, each route and the cluster's DNS, for one node or for the worst."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

from config.model import NodeName, ServiceKey
from config.text import join_limited
from lbctl.analysis.outages import servicelb
from lbctl.analysis.outages.last_pods import LastPods
from lbctl.analysis.outages.limits import NO_OUTAGE, UNKNOWN, Cause, Outage, Weakness
from lbctl.analysis.outages.node_loss import NodeLoss
from lbctl.analysis.outages.routes import RoutePath, route_paths
from lbctl.analysis.outages.site import Site
from lbctl.analysis.outages.switch import metallb_hold_time_s, servicelb_features, switched_features
from lbctl.analysis.outages.takeover import Announcers, Takeovers
from lbctl.analysis.planners.bgp_routes import errors
from lbctl.analysis.planners.prediction import ElectionSimulator, compiled, planner_of
from lbctl.applications import Applications
from lbctl.facts.model import Facts

NODES_SHOWN: Final = 3
METALLB: Final = "MetalLB"
SERVICELB: Final = "ServiceLB"
STEPS: Final = {METALLB: "`lbctl migrate plan` lists the steps", SERVICELB: "docs/how-to/distributions.md#k3s lists the steps"}
_BLIND_SPOT: Final = "lbctl cannot see an application's other dependencies, such as a database or storage."
_OPEN_CONNECTIONS: Final = (
    "The times are for new connections. Without kube-proxy, open ones to a dead node's Pods can hang until those are evicted."
)
_ASSUMED: Final = "Fast failover and traffic steering are assumed to work here (docs/how-to/failover-and-steering.md)."


class Kind(StrEnum):
    """What a forecast is about."""

    INGRESS = "Ingress"
    HTTP_ROUTE = "HTTPRoute"
    INGRESS_ROUTE = "IngressRoute"
    SERVICE = "Service"
    DNS = "ClusterDNS"


class Subject(NamedTuple):
    """An object whose clients may see an outage, or the workload that a remedy is for."""

    namespace: str
    kind: str
    """A Kind, that of a workload, or that of a route which lbctl does not follow."""
    name: str

    def __str__(self) -> str:
        if self.kind is Kind.DNS:
            return "cluster DNS"
        return f"svc/{self.name}" if self.kind is Kind.SERVICE else f"{self.kind.lower()}/{self.name}"

    @property
    def with_namespace(self) -> str:
        """Its name, where that alone may be ambiguous."""
        return str(self) if self.kind is Kind.DNS else f"{self} ({self.namespace})"


@dataclass(frozen=True, slots=True)
class Loss:
    """What the loss of a node costs one subject. The longest cause is the first."""

    node: str
    causes: tuple[Cause, ...]
    successors: Announcers | None
    """None if the node does not announce its IP."""

    @property
    def weakest_link(self) -> Cause:
        """The cause that lasts longest."""
        return self.causes[0] if self.causes else Cause(NO_OUTAGE)

    @property
    def outage(self) -> Outage:
        """For how long requests may fail."""
        return self.weakest_link.outage

    @property
    def remedies(self) -> list[str]:
        """The change that shortens the outage; several if causes last equally long."""
        remedies = (cause.remedy for cause in self.causes if cause.outage == self.outage)
        return list(dict.fromkeys(filter(None, remedies)))

    @property
    def takeover(self) -> str:
        """Who takes over, as a clause; empty if no node does, or if that does not end the outage."""
        if self.successors is None or not self.successors.nodes or self.outage.seconds is None:
            return ""
        nodes = sorted(self.successors.nodes)
        verb = "takes" if len(nodes) == 1 else "take"
        return f"{join_limited(nodes, NODES_SHOWN)} {verb} over from {self.node}"


@dataclass(slots=True)
class Row:
    """A subject's worst loss. All `nodes` cause an outage as long as that."""

    subject: Subject
    loss: Loss
    nodes: list[str]
    ties: dict[Cause, None] = field(default_factory=dict)
    """The causes on any of the nodes that last as long as the worst. Ending only one of them would gain nothing."""
    switched: Row | None = None
    """On a cluster that runs another load balancer, the same row with metallb-py."""

    def __post_init__(self) -> None:
        self._add_ties(self.loss)

    def consider(self, loss: Loss) -> None:
        """Take in the loss of another node, and keep the worse. Of equally long ones, keep the more informative."""
        if loss.outage > self.loss.outage:
            self.nodes = []
            self.ties = {}
        if loss.outage >= self.loss.outage:
            self.nodes.append(loss.node)
            self._add_ties(loss)
        self.loss = max(self.loss, loss, key=lambda each: (each.weakest_link.rank, each.successors is not None))

    def _add_ties(self, loss: Loss) -> None:
        self.ties.update(dict.fromkeys(cause for cause in loss.causes if cause.outage == loss.outage))

    @property
    def gains(self) -> bool:
        """Whether a switch from MetalLB is known to shorten the outage."""
        if self.switched is None or UNKNOWN in {self.loss.outage, self.switched.loss.outage}:
            return False
        return self.switched.loss.outage < self.loss.outage

    @property
    def why(self) -> Weakness:
        """The cause of the outage, and what is unknown. Where a switch from MetalLB gains nothing, it is what would remain."""
        if self.switched is not None and self.switched.loss.outage == self.loss.outage and self.switched.because:
            return self.switched.why
        first = self.loss.weakest_link
        unknown = dict.fromkeys(cause.because for cause in self.loss.causes if cause.outage == UNKNOWN)
        unknown.pop(first.because, None)
        return Weakness("; ".join((first.text, *unknown)), service=first.service)

    @property
    def because(self) -> str:
        """`why`, as text."""
        return str(self.why)


@dataclass(frozen=True, slots=True)
class Forecast:
    """The rows for the loss of any one of the `nodes`. `gaps` say what is missing, or was assumed."""

    nodes: tuple[str, ...]
    rows: tuple[Row, ...]
    gaps: tuple[str, ...]
    other: str = ""
    """The load balancer that runs in place of metallb-py: METALLB, SERVICELB, or empty."""
    assumptions: tuple[str, ...] = ()
    """Unlike `gaps`, they are normal for a healthy site."""
    lacks_kube_proxy: bool = False

    def worst_nodes(self, row: Row) -> str:
        """Return a row's nodes in few characters."""
        first, *others = row.nodes
        if not others:
            return first
        return "any" if len(row.nodes) == len(self.nodes) else f"{row.loss.node} +{len(others)}"

    @property
    def by_harm(self) -> list[Row]:
        """The rows, the longest outage first."""
        return sorted(self.rows, key=lambda row: (row.loss.outage, (row.switched or row).loss.outage), reverse=True)

    @property
    def remedies(self) -> Mapping[str, Sequence[Subject]]:
        """The subjects or workloads that each change is for, the longest outage first. With MetalLB, those after a switch."""
        subjects: dict[str, dict[Subject, None]] = defaultdict(dict)
        for row in self.by_harm:
            for cause in (row.switched or row).ties:
                if cause.remedy:
                    subjects[cause.remedy][_workload(cause) or row.subject] = None
        return {remedy: list(helped) for remedy, helped in subjects.items()}

    @property
    def savings(self) -> str:
        """What a switch from MetalLB would save, in sentences."""
        pairs = [(row.loss.outage, row.switched.loss.outage) for row in self.rows if row.switched is not None]
        known = [pair for pair in pairs if UNKNOWN not in pair]
        shorter = sum(row.gains for row in self.rows)
        longer = sum(switched > today for today, switched in known)
        equal = len(known) - shorter - longer
        sentences = []
        if shorter:
            sentences.append(f"Switching shortens {shorter} of {len(pairs)} outages; {STEPS[self.other]}.")
        if equal:
            sentences.append(f"For {equal} of {len(pairs)}, switching gains nothing in the worst case.")
        if longer:
            sentences.append(f"For {longer} of {len(pairs)}, {self.other} is faster.")
        return " ".join(sentences)

    @property
    def caveat(self) -> str:
        """What no row includes."""
        sentences = []
        if any(row.loss.weakest_link.workload for row in self.rows):
            sentences.append("No load balancer can help a Service whose Pods are all on the dead node.")
        if any(row.subject.kind is Kind.DNS for row in self.rows):
            sentences.append("An application that looks up names also fails while the cluster DNS does.")
        else:
            sentences.append("No cluster DNS was found.")
        if self.lacks_kube_proxy:
            sentences.append(_OPEN_CONNECTIONS)
        sentences.append(_BLIND_SPOT)
        if self.other:
            sentences.append(_ASSUMED)
        return " ".join(sentences)


def forecast(
    facts: Facts, applications: Applications, node: str | None = None, on_node: Callable[[str], None] = lambda _: None
) -> Forecast | None:
    """Return the forecast for a node, or for the worst; None if too little could be read. `on_node` gets progress texts."""
    if ElectionSimulator.of(facts) is None or not facts.has_all_config:
        return None
    pods = applications.pods or {}
    last_pods = LastPods(facts.nodes or (), applications.volumes, applications.deployments, applications.csi_drivers)
    observed = facts  # Routes find their controllers by the real IPs.
    other = METALLB if facts.runs_metallb else ""
    if servicelb.is_alone(facts):
        other = SERVICELB
        facts = servicelb.as_if_installed(facts)
    site = Site(facts, pods, last_pods)
    if other == SERVICELB:
        site.features = servicelb_features()
    paths = list(route_paths(observed, applications, site.world.services))
    nodes = site.nodes if node is None else [NodeName(node)]
    gaps = (*site.features.unverified, *_gaps(facts, applications))
    hold_time_s = metallb_hold_time_s(facts) if facts.runs_metallb else None
    takeovers = Takeovers(facts, site.world, hold_time_s)
    assumptions = (servicelb.ASSUMED,) if other == SERVICELB else tuple(_assumptions(facts, takeovers))
    rows = _rows(site, takeovers, paths, nodes, on_node)
    if other:
        site.features = switched_features(facts, pods.values())
        for subject, switched in _rows(site, Takeovers(facts, site.world), paths, nodes, on_node).items():
            rows[subject].switched = switched
    in_order = tuple(rows[subject] for subject in sorted(rows))
    return Forecast(tuple(nodes), in_order, gaps, other, assumptions, site.features.lacks_kube_proxy)


def _rows(
    site: Site, takeovers: Takeovers, paths: Sequence[RoutePath], nodes: Sequence[NodeName], on_node: Callable[[str], None]
) -> dict[Subject, Row]:
    def losses(lost: NodeLoss) -> Iterator[tuple[Subject, Loss]]:
        for key in site.world.services:
            yield _subject(Kind.SERVICE, key), _loss(lost, lost.of_service(key), [key])
        for path in paths:
            causes = list(path.gaps)
            if path.route is not None:
                causes += lost.of_ingress(path.route, path.controllers)
            for login in path.logins:
                causes += lost.of_cluster_ip(login)
            yield _subject(path.kind, path.key), _loss(lost, causes, path.controllers)
        for key in site.dns:
            yield _subject(Kind.DNS, key), _loss(lost, lost.of_cluster_ip(key), [])

    rows: dict[Subject, Row] = {}
    for number, name in enumerate(nodes, 1):
        on_node(f"node {number} of {len(nodes)}")
        for subject, loss in losses(NodeLoss(site, takeovers, name)):
            if subject in rows:
                rows[subject].consider(loss)
            else:
                rows[subject] = Row(subject, loss, [name])
    return rows


def _workload(cause: Cause) -> Subject | None:
    kind, _, key = cause.workload.partition(" ")
    return _subject(kind, key) if key else None


def _subject(kind: str, key: str) -> Subject:
    namespace, _, name = key.partition("/")
    return Subject(namespace, Kind(kind) if kind in set(Kind) else kind, name)


def _loss(lost: NodeLoss, causes: Iterable[Cause], entries: Iterable[ServiceKey]) -> Loss:
    """Return a Loss. `entries` are the LoadBalancer Services through which the clients come."""
    longest_first = sorted(dict.fromkeys(causes), key=lambda cause: cause.rank, reverse=True)
    successors = (lost.successors[key] for key in entries if key in lost.successors)
    return Loss(lost.node, tuple(longest_first), next(successors, None))


def _assumptions(facts: Facts, takeovers: Takeovers) -> Iterator[str]:
    planner = planner_of(facts)
    knows_subnets = planner is not None and planner.nodes.networks_complete and planner.nodes.networks
    if not knows_subnets and any(announcers.layer2 for announcers in takeovers.now.values()):
        yield "whether layer 2 IPs are in the nodes' subnets; one that is routed to a single node cannot fail over"


def _gaps(facts: Facts, applications: Applications) -> Iterator[str]:
    if not applications.ingresses.complete:
        yield "the Ingresses of all namespaces could not be listed"
    for plural in applications.routing.unlisted:
        yield f"the {plural} of all namespaces could not be listed"
    if applications.pods is None:
        yield "the Pods of all namespaces could not be listed, so all count as stateful"
    for problem in errors(compiled(facts).problems):
        yield f"the speakers may still use the last valid version of {problem}"
