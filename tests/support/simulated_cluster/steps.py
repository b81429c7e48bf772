"""Tells the oracle what it may know of a sequential story: what happens in each step, and in which set-up."""

from __future__ import annotations

import math
from typing import Final

from speaker.decide.health import UNRELIABLE_LINK
from tests.support.losses.allowed_losses import BAD_LINKS, REPEAT_S, ApiLoss, Cell, Disruption
from tests.support.simulated_cluster import reach
from tests.support.simulated_cluster.cluster import Cluster, Service
from tests.support.simulated_cluster.outcome import Step
from tests.support.simulated_cluster.plan import FIRST, INGRESS, MODES
from tests.support.simulated_cluster.story import Downtime, Event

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
        self._steps.append(Step(event, disruption, self._now, cells, unreliable=self._unreliable_nodes()))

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

    def _unreliable_nodes(self) -> frozenset[str]:
        """A false alarm excuses nothing, so the link must really have been bad."""
        had_bad_link = {name for step in self._steps if step.disruption in BAD_LINKS for name in step.event.node_names}
        return frozenset(filter(self._reports_unreliable_link, had_bad_link))

    def _reports_unreliable_link(self, name: str) -> bool:
        program = self._cluster.nodes[name].speaker
        if program is None or program.exited:
            return False
        health = program.speaker.reconciler.world.cluster.health
        return name in health and UNRELIABLE_LINK in health[name].faults

    def _cell(self, service: Service, event: Event) -> Cell:
        cluster = self._cluster
        common = {node.name for node in reach.common_nodes(cluster, service)}
        concerned = event.node_names or cluster.nodes
        on_network = [node for node in cluster.control_plane.nodes if service.pool.network in node.networks]
        with_pod = {pod.node.name for pod in cluster.control_plane.pods_of(service.workload)}
        has_gateway = cluster.layout.gateway and service.pool.network is FIRST
        route_failover = cluster.layout.route_failover and service.pool.router is not None
        wants_shares = service.ip.direct or route_failover
        return Cell(
            mode=MODES[service.ip.mode],
            policy=service.ip.policy,
            recommended=cluster.layout.recommended,
            route_failover=route_failover,
            direct=wants_shares and cluster.layout.recommended,
            dns=service.workload == "dns",
            shares_ip=len(service.ip.workloads) > 1,
            only_node=len(common) == 1 and common.issubset(concerned),
            all_hit=common.issubset(concerned) or with_pod.issubset(concerned),
            has_router=has_gateway or service.pool.router is not None,
            minority=2 * len(concerned) < len(on_network),
            default_hold_time=cluster.layout.default_hold_time,
            nodes=len(on_network),
            repeated=self._now - self._last_absence_at < REPEAT_S,
            backends=cluster.layout.backends if service.workload == INGRESS else None,
            api_loss=_api_loss(cluster.layout.control_plane, event),
            reuses_ips=isinstance(event, Downtime) and event.reuses_ips,
            mark_withheld=self._is_mark_withheld(service, event),
        )

    def _is_mark_withheld(self, service: Service, event: Event) -> bool:
        cluster = self._cluster
        if 2 * len(event.node_names) > len(cluster.control_plane.nodes):
            return True
        local = [other for other in cluster.services if other.workload == service.workload and other.ip.policy == "Local"]
        hit = {cluster.nodes[name] for name in event.node_names}
        return any(reach.common_nodes(cluster, other) <= hit for other in local)


def _api_loss(members: tuple[str, ...], event: Event) -> ApiLoss:
    remaining = [name for name in members if name not in event.node_names]
    if len(remaining) == len(members):
        return ApiLoss.NONE
    return ApiLoss.ONE_SERVER if 2 * len(remaining) > len(members) else ApiLoss.ALL
