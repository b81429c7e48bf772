"""Judges a story by what its clients see.

1. A request is served while a Pod could serve it.
2. With traffic steering, a connection breaks only with its node or Pod.
3. The recommended install does no worse than the default one.

The exceptions are the table in tests/allowed_losses.py. An error in a daemon is a finding too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from metallb_kernel.netfilter.flows import Flow
from tests.allowed_losses import Cause, Cell, Traffic
from tests.e2e.everyday.client import INTERVAL_S
from tests.simulation.cluster.causes import PAUSE_MAX_S, Causes
from tests.simulation.cluster.clients import Clients, Connection
from tests.simulation.cluster.cluster import Cluster, Service
from tests.simulation.cluster.packet_path import Loss, Trip
from tests.simulation.cluster.plan import MODES
from tests.simulation.cluster.world import Line

PROTECTED_AFTER_S: Final = 5.0
"""How long after it is turned on direct server return protects the connections of a BGP Service."""
NOTED_PER_SECOND: Final = 1
_ONLY_SPEAKER: Final = frozenset({Cause.ONLY_SPEAKER_RESTARTS, Cause.ONLY_SPEAKER_GONE})


@dataclass
class Finding:
    """All losses with one symptom. `first` describes the first of them."""

    symptom: str
    first: str
    first_at: float
    last_at: float
    count: int = 0
    services: set[str] = field(default_factory=set)

    def __str__(self) -> str:
        return f"{self.symptom}: {self.count} times from {self.first_at:.1f} s to {self.last_at:.1f} s, first {self.first}"


@dataclass
class Outcome:
    """What the clients saw, by Service, whether it was allowed or not. The timeline starts at 0 with the story."""

    findings: dict[str, Finding] = field(default_factory=dict)
    failed: Counter[str] = field(default_factory=Counter)
    """Requests, each of which stands for INTERVAL_S."""
    failed_without_speaker: Counter[str] = field(default_factory=Counter)
    """Those of `failed` for which the only speaker was missing. They depend on when it stops and starts, not on the install."""
    failed_new_clients: Counter[str] = field(default_factory=Counter)
    broken: Counter[str] = field(default_factory=Counter)
    """Connections whose node and Pod still ran."""
    broken_without_steering: Counter[str] = field(default_factory=Counter)
    rehashed: set[str] = field(default_factory=set)
    """The Services for which a router has changed its choice of nodes. Whether that breaks a connection depends on its hash."""
    exceptions: Counter[str] = field(default_factory=Counter)
    """How many losses each row of the table has allowed."""
    timeline: list[Line] = field(default_factory=list)
    lasted_s: float = 0

    def find(self, symptom: str, detail: str, at: float, service: str = "") -> None:
        finding = self.findings.setdefault(symptom, Finding(symptom, detail, at, at))
        finding.last_at = at
        finding.count += 1
        if service:
            finding.services.add(service)


class Oracle:
    """The clients' Observer. The story starts when it is created."""

    def __init__(self, cluster: Cluster, clients: Clients, outcome: Outcome) -> None:
        self._world = cluster.world
        self._began_at = cluster.world.now
        self._outcome = outcome
        self._clients = clients
        routed = [service for service in cluster.services if service.pool.router is not None]
        self._next_hops = {service: clients.first_hops(service, service.addresses[0]) for service in routed}
        self._causes = Causes(cluster, clients)
        self._can_steer = cluster.layout.recommended and cluster.layout.proxy_health_port
        self._noted_at: dict[tuple[Service, str], float] = {}

    def before_requests(self) -> None:
        self._causes.observe()
        for service, before in self._next_hops.items():
            if self._clients.first_hops(service, service.addresses[0]) != before:
                self._outcome.rehashed.add(service.name)

    def expects_answer(self, service: Service) -> bool:
        return self._causes.exception(service, self._cell(service, Traffic.NEW_CLIENT)) is None

    def failed(self, service: Service, traffic: Traffic, flow: Flow, trip: Trip) -> None:
        is_new_client = traffic is Traffic.NEW_CLIENT
        counter = self._outcome.failed_new_clients if is_new_client else self._outcome.failed
        counter[service.name] += 1
        row = self._causes.exception(service, self._cell(service, traffic))
        if row is not None and row.cause in _ONLY_SPEAKER and not is_new_client:
            self._outcome.failed_without_speaker[service.name] += 1
        what = f"{flow.protocol} to {flow.address}{' from a new client' * is_new_client}"
        self._judge(service, "request fails", what, trip, row and row.name)

    def broke(self, connection: Connection, trip: Trip) -> None:
        service = connection.service
        self._outcome.broken[service.name] += 1
        row = self._causes.exception_for(connection, self._cell(service, Traffic.OPEN_CONNECTION))
        has_timed_out = trip.loss not in {Loss.WRONG_NODE, Loss.FORGOTTEN}
        if row is None and has_timed_out:  # It has only waited as long as new connections have failed.
            row = self._causes.exception(service, self._cell(service, Traffic.NEW_CONNECTION))
        allowed_by = row and row.name
        if row is None and not self._is_steered(service):
            self._outcome.broken_without_steering[service.name] += 1
            allowed_by = "no steering"
        self._judge(service, "connection breaks", str(connection), trip, allowed_by)

    def _cell(self, service: Service, traffic: Traffic) -> Cell:
        is_recommended = self._can_steer and self._causes.can_avoid_dead_pods()
        shares_ip = len(service.ip.workloads) > 1
        return Cell(MODES[service.ip.mode], service.ip.policy, is_recommended, traffic, shares_ip)

    def _is_steered(self, service: Service) -> bool:
        if service.pool.router is None:
            return self._can_steer
        return self._can_steer and service.ip.direct and self._world.now - service.direct_since > PROTECTED_AFTER_S

    def _judge(self, service: Service, loss: str, what: str, trip: Trip, allowed_by: str | None) -> None:
        now = self._world.now
        symptom = f"{'BGP' if service.pool.router else 'layer 2'} {loss}: {trip.loss}"
        detail = f"{service} {what}, via {str(trip) or 'no node'}"
        if allowed_by:
            self._outcome.exceptions[allowed_by] += 1
        else:
            self._outcome.find(symptom, detail, now - self._began_at, service.name)
        text = f"allowed ({allowed_by})" if allowed_by else "FAULT"
        if now - self._noted_at.get((service, text + symptom), 0) >= 1 / NOTED_PER_SECOND:
            self._noted_at[service, text + symptom] = now
            self._world.timeline.append(Line(now, "client", f"{text} {symptom}: {detail}"))


def could_be_worse(recommended: Outcome) -> bool:
    """Return whether the recommended install has lost so much that the default one might do better."""
    return any(compare(recommended, Outcome()))


def compare(recommended: Outcome, default: Outcome) -> Iterator[tuple[str, str, str]]:
    """Yield symptom, detail and Service wherever the recommended install does worse on the same story.

    The two runs differ in their delays, and with direct server return more requests meet a paused node. So a difference of
    one pause is allowed.
    """
    for service, failed in recommended.failed.items():
        lost_s = (failed - recommended.failed_without_speaker[service]) * INTERVAL_S
        default_s = default.failed[service] * INTERVAL_S
        if lost_s > default_s + PAUSE_MAX_S:
            yield "the recommended install loses more requests", f"{service}: {lost_s:.1f} s against {default_s:.1f} s", service
    for service, broken in recommended.broken_without_steering.items():
        if not default.broken[service] and service not in default.rehashed:
            yield "the recommended install breaks more connections", f"{service}: {broken} against none", service
