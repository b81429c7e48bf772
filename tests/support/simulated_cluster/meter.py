"""Records what the clients lose. It judges nothing."""

from __future__ import annotations

import math
from typing import Final

from lab.harness.traffic import INTERVAL_S
from metallb_py.kernel.netfilter.flows import Flow
from tests.support.losses.allowed_losses import Traffic
from tests.support.simulated_cluster import reach
from tests.support.simulated_cluster.clients import INSIDE_EVERY, NEW_CLIENT_EVERY, Connection
from tests.support.simulated_cluster.cluster import Cluster, Service
from tests.support.simulated_cluster.outcome import Break, Failure, Outcome
from tests.support.simulated_cluster.packet_path import Loss, Trip
from tests.support.simulated_cluster.world import Line

NOTE_EVERY_S: Final = 1.0
WEIGHT_S: Final = {
    Traffic.NEW_CONNECTION: INTERVAL_S,
    Traffic.NEW_CLIENT: NEW_CLIENT_EVERY * INTERVAL_S,
    Traffic.INSIDE: INSIDE_EVERY * INTERVAL_S,
    Traffic.CLUSTER_IP: INSIDE_EVERY * INTERVAL_S,
}


class Meter:
    """The clients' Observer. The story starts when it is created."""

    def __init__(self, cluster: Cluster, outcome: Outcome) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._outcome = outcome
        self._began_at = cluster.world.now
        self._observed_at = -math.inf
        self._servable_since = dict.fromkeys(cluster.services, -math.inf)
        """For the Services that have a node which can serve their whole IP."""
        self._unservable_since: dict[Service, float] = {}
        """For the other Services."""
        self._noted_at: dict[tuple[Service, str], float] = {}

    def before_requests(self) -> None:
        now = self._world.now
        if self._world.changed_at < self._observed_at:
            return
        self._observed_at = now
        for service in self._cluster.services:
            if reach.common_nodes(self._cluster, service):
                self._servable_since.setdefault(service, now)
                self._unservable_since.pop(service, None)
            else:
                self._servable_since.pop(service, None)
                self._unservable_since.setdefault(service, now)

    def failed(self, service: Service, traffic: Traffic, flow: Flow, trip: Trip) -> None:
        outcome = self._outcome
        now = self._world.now
        if traffic is Traffic.NEW_CONNECTION:
            outcome.failed[service.name] += 1
        elif traffic is Traffic.NEW_CLIENT:
            outcome.failed_new_clients[service.name] += 1
        if not reach.serving_nodes(self._cluster, service):
            self._note(service, "request fails without a Pod", str(traffic), trip)
            return
        servable_for_s = now - self._servable_since.get(service, now)
        outcome.failures.append(
            Failure(now - self._began_at, service.name, traffic, trip.loss, WEIGHT_S[traffic], servable_for_s)
        )
        self._note(service, f"request fails for {traffic}", f"{flow.protocol} to {flow.address}", trip)

    def broke(self, connection: Connection, trip: Trip) -> None:
        if not trip.loss.resets and not reach.serving_nodes(self._cluster, connection.service):
            self._note(connection.service, "connection times out without a Pod", str(connection), trip)
            return
        unservable_since = self._unservable_since.get(connection.service)
        broken = Break(
            at=self._world.now - self._began_at,
            service=connection.service.name,
            protocol=connection.packet.flow.protocol,
            loss=trip.loss,
            node=connection.node.name,
            pod_node=connection.tracked.pod.node.name,
            backend_node=connection.backend_node,
            unservable_for_s=None if unservable_since is None else self._world.now - unservable_since,
            redirect_ended=trip.loss is Loss.FORGOTTEN and self._has_outlived_redirect(connection),
        )
        self._outcome.breaks.append(broken)
        self._note(connection.service, "connection breaks", str(connection), trip)

    def _has_outlived_redirect(self, connection: Connection) -> bool:
        lost = connection.upstream and connection.upstream.redirected_from
        return lost is not None and self._cluster.switch.passes(connection.tracked.pod.node, lost.node)

    def _note(self, service: Service, kind: str, what: str, trip: Trip) -> None:
        now = self._world.now
        symptom = f"{kind}: {trip.loss}"
        if now - self._noted_at.get((service, symptom), 0) >= NOTE_EVERY_S:
            self._noted_at[service, symptom] = now
            self._world.timeline.append(Line(now, "client", f"{symptom}: {service} {what}, via {str(trip) or 'no node'}"))
