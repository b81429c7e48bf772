"""Forecasts the outage of each LoadBalancer Service, each route and the cluster's DNS, for one node or for the worst."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from config.model import NodeName, ServiceKey
from config.text import join_limited
from lbctl.analysis.outages.limits import NO_OUTAGE, Cause, Outage
from lbctl.analysis.outages.node_loss import NodeLoss
from lbctl.analysis.outages.routes import route_paths
from lbctl.analysis.outages.site import Site
from lbctl.analysis.outages.takeover import Announcers, Takeovers
from lbctl.analysis.planners.bgp_routes import errors
from lbctl.analysis.planners.prediction import ElectionSimulator, compiled
from lbctl.applications import Applications
from lbctl.facts.model import Facts

NODES_SHOWN: Final = 3
_BLIND_SPOT: Final = "lbctl cannot see an application's other dependencies, such as a database or storage."


class Kind(StrEnum):
    """What a forecast is about."""

    INGRESS = "Ingress"
    HTTP_ROUTE = "HTTPRoute"
    INGRESS_ROUTE = "IngressRoute"
    SERVICE = "Service"
    DNS = "ClusterDNS"


class Subject(NamedTuple):
    """An object whose clients may see an outage."""

    namespace: str
    kind: str
    """A Kind, or that of a route which lbctl does not follow."""
    name: str

    def __str__(self) -> str:
        if self.kind is Kind.DNS:
            return "cluster DNS"
        return f"svc/{self.name}" if self.kind is Kind.SERVICE else f"{self.kind.lower()}/{self.name}"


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
        """Who takes over, as a clause; empty if no node does."""
        if self.successors is None or not self.successors.nodes:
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

    def consider(self, loss: Loss) -> None:
        """Keep the worse loss. Of equal ones, keep the first that has a takeover."""
        if loss.outage > self.loss.outage:
            self.loss = loss
            self.nodes = [loss.node]
        elif loss.outage == self.loss.outage:
            self.nodes.append(loss.node)
            if self.loss.successors is None and loss.successors is not None:
                self.loss = loss


@dataclass(frozen=True, slots=True)
class Forecast:
    """The rows for the loss of any one of the `nodes`. `gaps` say what is missing, or was assumed."""

    nodes: tuple[str, ...]
    rows: tuple[Row, ...]
    gaps: tuple[str, ...]

    def worst_nodes(self, row: Row) -> str:
        """Return a row's nodes in few characters."""
        first, *others = row.nodes
        if not others:
            return first
        return "any" if len(row.nodes) == len(self.nodes) else f"{row.loss.node} +{len(others)}"

    @property
    def remedies(self) -> Mapping[str, Sequence[Subject]]:
        """The subjects that each change helps, those with the longest outage first."""
        subjects = defaultdict(list)
        for row in sorted(self.rows, key=lambda row: row.loss.outage, reverse=True):
            for remedy in row.loss.remedies:
                subjects[remedy].append(row.subject)
        return subjects

    @property
    def caveat(self) -> str:
        """What no row includes."""
        if any(row.subject.kind is Kind.DNS for row in self.rows):
            return f"An application that looks up names also fails while the cluster DNS does. {_BLIND_SPOT}"
        return f"No cluster DNS was found. {_BLIND_SPOT}"


def forecast(
    facts: Facts, applications: Applications, node: str | None = None, on_node: Callable[[str], None] = lambda _: None
) -> Forecast | None:
    """Return the forecast for a node, or for the worst; None if too little could be read. `on_node` hears of the progress."""
    if ElectionSimulator.of(facts) is None or not facts.has_all_config:
        return None
    site = Site(facts, applications.pods or {})
    takeovers = Takeovers(facts, site.world)
    paths = list(route_paths(facts, applications, site.world.services))

    def losses(lost: NodeLoss) -> Iterator[tuple[Subject, Loss]]:
        for key in site.world.services:
            yield _subject(Kind.SERVICE, key), _loss(lost, lost.of_service(key), [key])
        for path in paths:
            causes = list(path.gaps)
            if path.route is not None:
                causes += lost.of_ingress(path.route, path.controllers)
            yield _subject(path.kind, path.key), _loss(lost, causes, path.controllers)
        for key in site.dns:
            yield _subject(Kind.DNS, key), _loss(lost, lost.of_cluster_ip(key), [])

    nodes = site.nodes if node is None else [NodeName(node)]
    rows: dict[Subject, Row] = {}
    for number, name in enumerate(nodes, 1):
        on_node(f"node {number} of {len(nodes)}")
        for subject, loss in losses(NodeLoss(site, takeovers, name)):
            if subject in rows:
                rows[subject].consider(loss)
            else:
                rows[subject] = Row(subject, loss, [name])
    gaps = (*site.features.unverified, *_gaps(facts, applications))
    return Forecast(tuple(nodes), tuple(rows[subject] for subject in sorted(rows)), gaps)


def _subject(kind: str, key: str) -> Subject:
    namespace, _, name = key.partition("/")
    return Subject(namespace, Kind(kind) if kind in set(Kind) else kind, name)


def _loss(lost: NodeLoss, causes: Iterable[Cause], entries: Iterable[ServiceKey]) -> Loss:
    """Return a Loss. `entries` are the LoadBalancer Services through which the clients come."""
    longest_first = sorted(dict.fromkeys(causes), key=lambda cause: cause.outage, reverse=True)
    successors = (lost.successors[key] for key in entries if key in lost.successors)
    return Loss(lost.node, tuple(longest_first), next(successors, None))


def _gaps(facts: Facts, applications: Applications) -> Iterator[str]:
    if not applications.ingresses.complete:
        yield "the Ingresses of all namespaces could not be listed"
    for plural in applications.routing.unlisted:
        yield f"the {plural} of all namespaces could not be listed"
    if applications.pods is None:
        yield "the Pods of all namespaces could not be listed, so all count as stateful"
    for problem in errors(compiled(facts).problems):
        yield f"the speakers may still use the last valid version of {problem}"
