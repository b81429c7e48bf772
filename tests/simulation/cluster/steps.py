"""Tells the oracle what it may know of a sequential story: what happens in each step, and in which set-up."""

from __future__ import annotations

import math
from typing import Final

from tests.allowed_losses import REPEAT_S, Cell, Disruption
from tests.simulation.cluster import reach
from tests.simulation.cluster.cluster import Cluster, Service
from tests.simulation.cluster.outcome import Step
from tests.simulation.cluster.plan import MODES
from tests.simulation.cluster.story import Event

_NOBODY_IS_AWAY: Final = frozenset({Disruption.PLANNED, Disruption.POD_CRASH, Disruption.SESSION_REFUSED})


class StepLog:
    """Appends to `steps`. The story starts when it is created."""

    def __init__(self, cluster: Cluster, steps: list[Step]) -> None:
        self._cluster = cluster
        self._steps = steps
        self._began_at = cluster.world.now
        self._last_absence_at = -math.inf

    def begin(self, event: Event, disruption: Disruption) -> None:
        cells = {service.name: self._cell(service, event) for service in self._cluster.services}
        self._steps.append(Step(event, disruption, self._now, cells))

    def end(self) -> None:
        step = self._steps[-1]
        step.length_s = self._now - step.began_at
        if step.disruption not in _NOBODY_IS_AWAY:
            self._last_absence_at = self._now

    def go_on_with(self, disruption: Disruption) -> None:
        """Begin the next step of the same event."""
        self.end()
        self.begin(self._steps[-1].event, disruption)

    @property
    def _now(self) -> float:
        return self._cluster.world.now - self._began_at

    def _cell(self, service: Service, event: Event) -> Cell:
        cluster = self._cluster
        common = {node.name for node in reach.common_nodes(cluster, service)}
        concerned = event.node_names or cluster.nodes
        on_network = [node for node in cluster.control_plane.nodes if service.pool.network in node.networks]
        return Cell(
            mode=MODES[service.ip.mode],
            policy=service.ip.policy,
            recommended=cluster.layout.recommended,
            direct=service.ip.direct and cluster.layout.recommended,
            dns=service.workload == "dns",
            shares_ip=len(service.ip.workloads) > 1,
            only_node=len(common) == 1 and common.issubset(concerned),
            nodes=len(on_network),
            repeated=self._now - self._last_absence_at < REPEAT_S,
        )
