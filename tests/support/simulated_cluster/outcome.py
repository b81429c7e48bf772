"""The record of a run: what happened, what the clients lost, and what the oracle objects to.

Times start at 0 with the story.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from enum import Enum

from tests.support.losses.allowed_losses import Cell, Disruption, Traffic
from tests.support.simulated_cluster.packet_path import Loss
from tests.support.simulated_cluster.story import Event
from tests.support.simulated_cluster.world import Line


@dataclass(frozen=True, slots=True)
class Failure:
    """A request that has failed, although a Pod could have served it. It stands for `weight_s` of an outage."""

    at: float
    service: str
    traffic: Traffic
    loss: Loss
    weight_s: float
    servable_for_s: float
    """For how long some node has been able to serve all Services on the IP."""


@dataclass(frozen=True, slots=True)
class Break:
    """A connection that has broken, although its Pod still ran. `node` had its conntrack entry."""

    at: float
    service: str
    protocol: str
    loss: Loss
    node: str
    pod_node: str
    backend_node: str = ""
    """Behind an ingress controller, the node of the Pod that had its requests."""
    unservable_for_s: float | None = None
    """For how long no node has been able to serve all Services on the IP; None if one can."""
    redirect_ended: bool = False
    """Whether it had been redirected from a Pod whose node is reachable again."""


class Breach(Enum):
    """The ways in which a node can violate an invariant of traffic steering."""

    MISSES = "Complete lap", "ends a lap without asking the node that has the connection"
    PASSES_OWN = "Complete lap", "ends a lap in which the node that has the connection has denied it"
    DROPS = "No drops", "drops a packet"
    REDIRECTS_TO_OTHER = "Narrow redirects", "redirects a connection to a Pod that no other can replace"
    REDIRECTS_REUSED_IP = "Narrow redirects", "redirects a connection to an IP that a Pod of another workload has got"
    REDIRECTS_STRANGER = "Narrow redirects", "redirects a connection from a Pod that is no endpoint of a LoadBalancer Service"

    def __init__(self, invariant: str, deed: str) -> None:
        self.invariant = invariant
        self.deed = deed


@dataclass(frozen=True, slots=True)
class Violation:
    """A breach by `node`. If it concerns an open connection, `risk` is the break that it may lead to."""

    at: float
    breach: Breach
    node: str
    service: str
    detail: str
    risk: Break | None


@dataclass(eq=False, slots=True)
class Step:
    """An event of a sequential story, or a part of one that has limits of its own, such as the boot after a power cut."""

    event: Event
    disruption: Disruption
    began_at: float
    cells: dict[str, Cell]
    """The set-up of each Service."""
    length_s: float = 0
    unreliable: frozenset[str] = frozenset()
    """The nodes that had a bad link in an earlier step, and still report UnreliableLink."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A violation of the promise. `size` is in seconds for an outage, and otherwise a count."""

    symptom: str
    detail: str
    at: float
    service: str = ""
    size: float = 1

    def __str__(self) -> str:
        return f"{self.symptom}: at {self.at:.1f} s, {self.detail}"


@dataclass
class Outcome:
    findings: dict[str, Finding] = field(default_factory=dict)
    """The largest one for each symptom."""
    steps: list[Step] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    breaks: list[Break] = field(default_factory=list)
    violations: list[Violation] = field(default_factory=list)
    failed: Counter[str] = field(default_factory=Counter)
    """By Service, as the lab counts them: all failed requests, also those that no Pod could have served."""
    failed_new_clients: Counter[str] = field(default_factory=Counter)
    timeline: list[Line] = field(default_factory=list)

    @property
    def broken(self) -> Counter[str]:
        return Counter(broken.service for broken in self.breaks)

    def add(self, finding: Finding) -> None:
        known = self.findings.get(finding.symptom)
        if known is None or finding.size > known.size:
            self.findings[finding.symptom] = finding

    def lost_s(self) -> dict[str, Counter[Loss]]:
        """Return the seconds lost at external IPs, by Service and cause.

        For each Service, the kind of client that has lost most counts.
        """
        by_service: dict[str, dict[Traffic, Counter[Loss]]] = {}
        for failure in self.failures:
            if failure.traffic is Traffic.CLUSTER_IP:
                continue
            by_traffic = by_service.setdefault(failure.service, {})
            by_cause = by_traffic.setdefault(failure.traffic, Counter())
            by_cause[failure.loss] += failure.weight_s
        return {service: max(by_traffic.values(), key=Counter.total) for service, by_traffic in by_service.items()}
