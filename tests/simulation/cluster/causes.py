"""Follows which causes of tests/allowed_losses.py hold for each Service. It reads the models, never a speaker's opinion.

An exception's time passes only while somebody could act. It stands still during a pause. For a cause that only Kubernetes
can report, it also stands still while the API server is down, or a watch or kube-proxy is stalled.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from tests.allowed_losses import AllowedLoss, Cause, Cell, exceptions
from tests.simulation.cluster.clients import Clients, Connection
from tests.simulation.cluster.cluster import Cluster, Service
from tests.simulation.cluster.containers import SpeakerContainer
from tests.simulation.cluster.node import Node
from tests.simulation.cluster.plan import FIRST, SECOND, Network
from tests.simulation.cluster.pods import Pod

FOLLOW_S: Final = 2.5
"""How long the kubelet, the watches and kube-proxy need to follow a change."""
RECONNECT_S: Final = 5.0
"""How long watches need to resume after an outage of the API server."""
SLACK_S: Final = 1.0
"""The manual's limits are approximate."""
PAUSE_MAX_S: Final = 2.05
RESTART_MAX_S: Final = 60.0
CRASH_MAX_S: Final = 10.0
"""How long a node keeps its layer 2 IPs after its speaker has crashed."""

_KNOWN_BY_KUBERNETES: Final = frozenset(
    {Cause.CRASHED_POD, Cause.STOPPED_POD, Cause.DEAD_POD, Cause.ONLY_NODE_SHUTS_DOWN, Cause.ONLY_SPEAKER_RESTARTS, Cause.ONLY_SPEAKER_GONE}
)  # fmt: skip
_AFTERMATH_S: Final = {
    Cause.NO_POD: 0,
    Cause.NO_COMMON_NODE: 0,
    Cause.PAUSE: 0,
    Cause.SHARED_IP_IN_PAUSE: 0.5,
    Cause.DEAD_NODE: math.inf,
    Cause.DEAD_LINK: math.inf,
}
"""How long a loss may outlast its cause, within the exception's limit. For the others it is FOLLOW_S."""


class _Time(NamedTuple):
    network: float
    kubernetes: float

    def since(self, earlier: _Time, cause: Cause) -> float:
        if cause in _KNOWN_BY_KUBERNETES:
            return self.kubernetes - earlier.kubernetes
        return self.network - earlier.network


@dataclass
class _Span:
    began: _Time
    ended: _Time | None = None


class Causes:
    """Call observe() before each round of requests."""

    def __init__(self, cluster: Cluster, clients: Clients) -> None:
        self._cluster = cluster
        self._clients = clients
        self._world = cluster.world
        self._nodes = list(cluster.nodes.values())
        self._time = _Time(0, 0)
        self._observed_at = self._world.now
        self._updated_at = -math.inf
        self._api_down_at = -math.inf
        self._spans: dict[Service, dict[tuple[Cause, object], _Span]] = {service: {} for service in cluster.services}
        self._able_since: dict[Service, dict[tuple[Node, Pod], float]] = {}
        """Since when a node could bring a Service's requests to a Pod, by the clock of Kubernetes."""
        self._deleted_at: dict[Pod, float] = {}
        self._were_endpoints: set[Pod] = set()
        """At the last update. A Pod may stop and be reported between two of them."""
        self._carried: dict[Node, set[Service]] = {node: set() for node in self._nodes}
        """The Services whose traffic each node gets; without a speaker, also those that it got when the speaker left."""
        self._speaker_seen_at: dict[Node, float] = {}
        self._followed_at = -math.inf
        self._left_at: dict[Node, float] = {}
        """When each node last lost its speaker."""
        self._running_when_left: dict[Node, list[Node]] = {}
        self._last_speaker: dict[Node, SpeakerContainer] = {}
        """The last speaker that was ready on each node."""
        self._pods_at_last_session: dict[tuple[Service, Node], set[Pod]] = {}
        self._only_node: dict[Service, Node | None] = {}
        self._reached_at = dict.fromkeys(self._nodes, self._world.now)
        self._silent_at: dict[Node, float] = {}
        """When a node was last found silent for longer than a pause."""
        self._follow_speakers()
        for service in cluster.services:
            self._able_since[service] = dict.fromkeys(self._able(service), -math.inf)
        self._update()

    def observe(self) -> None:
        self._advance_clocks()
        has_changed = self._world.changed_at >= self._observed_at
        self._observed_at = self._world.now
        self._follow_speakers()
        self._follow_silence()
        if has_changed:
            self._update()

    def exception(self, service: Service, cell: Cell) -> AllowedLoss | None:
        """Return a row of the table that allows a loss now."""
        if self._updated_at < max(self._observed_at, self._world.changed_at):  # Time alone may have changed something.
            self._update()
        for (cause, _), span in self._spans[service].items():
            if span.ended is not None and self._time.since(span.ended, cause) >= _AFTERMATH_S.get(cause, FOLLOW_S):
                continue
            for row in exceptions(cause, cell):
                if self._time.since(span.began, cause) <= row.limit_s + SLACK_S:
                    return row
        return None

    def exception_for(self, connection: Connection, cell: Cell) -> AllowedLoss | None:
        """Return a row that allows a connection to break. Its client may notice that only when its node is back."""
        for node in (connection.node, connection.tracked.pod.node):
            if self._silent_at.get(node, 0) > connection.opened_at:
                return exceptions(Cause.SILENT_NODE, cell)[0]
        leaves_its_node = connection.tracked.pod.node is not connection.node
        if connection.packet.flow.protocol == "udp" and leaves_its_node and not cell.cluster:
            return exceptions(Cause.NOW_LOCAL, cell)[0]
        if self._had_to_move_without_speaker(connection):
            return exceptions(Cause.MOVE_WITHOUT_SPEAKER, cell)[0]
        return self.exception(connection.service, cell)

    def _had_to_move_without_speaker(self, connection: Connection) -> bool:
        """It takes a speaker on the old node and on the new one to keep a connection."""
        node = connection.node
        owner = self._clients.neighbors.get(connection.packet.flow.address)
        lacks_speaker = not _has_speaker(node) or (owner is not None and not _has_speaker(owner))
        service = connection.service
        pods = [self._cluster.control_plane.pods_of(workload, node) for workload in service.ip.workloads]
        loses_pod = service.ip.policy == "Local" and any(all(pod.deleted for pod in own) for own in pods)
        is_leaving = loses_pod or connection.tracked.pod.deleted or node.kubelet.shutting_down
        is_udp = connection.packet.flow.protocol == "udp"
        seems_to_shut_down = is_udp and node.in_maintenance and node.speaker.terminated and not node.speaker.is_replaced
        return lacks_speaker and (is_leaving or seems_to_shut_down)

    def _advance_clocks(self) -> None:
        now = self._world.now
        if not self._cluster.api.up:
            self._api_down_at = now
        if any(node.paused for node in self._nodes):
            return
        passed_s = now - self._observed_at
        is_held_up = now - self._api_down_at < RECONNECT_S or any(map(_is_stalled, self._nodes))
        self._time = _Time(self._time.network + passed_s, self._time.kubernetes + (0 if is_held_up else passed_s))

    def _follow_silence(self) -> None:
        switch = self._cluster.switch
        now = self._world.now
        is_partitioned = self._is_partitioned()
        for node in self._nodes:
            is_reached = switch.passes(switch.outsiders["client"], node) and not node.dead_links
            if is_reached and not is_partitioned:
                self._reached_at[node] = now
            elif now - self._reached_at[node] > PAUSE_MAX_S:
                self._silent_at[node] = now

    def _follow_speakers(self) -> None:
        for node in self._nodes:
            has_just_left = not _has_speaker(node) and self._speaker_seen_at.get(node) == self._followed_at
            if has_just_left:
                self._left_at[node] = self._world.now
                self._running_when_left[node] = list(filter(_has_speaker, self._nodes))
        self._followed_at = self._world.now
        for node in filter(_has_speaker, self._nodes):
            self._speaker_seen_at[node] = self._world.now
            self._last_speaker[node] = node.speaker

    def _update(self) -> None:
        self._updated_at = self._world.now
        services = self._cluster.services
        for node in self._nodes:
            if _has_speaker(node) or not node.powered:
                self._carried[node] = set()
            if node.powered:
                self._carried[node] |= {service for service in services if node in self._first_hops(service)}
        for pod in self._cluster.control_plane.pods.values():
            if pod.deleted:
                self._deleted_at.setdefault(pod, self._time.kubernetes)
        serving = {service: self._serving(service) for service in services}
        for service in services:
            current = [*self._from_pods(service, serving), *self._from_nodes(service)]
            self._record(self._spans[service], current)
        self._were_endpoints = {pod for pod in self._cluster.control_plane.pods.values() if pod.ready_in_api}

    def _record(self, spans: dict[tuple[Cause, object], _Span], current: list[tuple[Cause, object]]) -> None:
        for key in current:
            if key not in spans or spans[key].ended is not None:
                spans[key] = _Span(self._time)
        for key, span in spans.items():
            if span.ended is None and key not in current:
                span.ended = self._time

    def _first_hops(self, service: Service) -> list[Node]:
        return self._clients.first_hops(service, service.addresses[0])

    def _is_alive(self, node: Node) -> bool:
        switch = self._cluster.switch
        return switch.connects(switch.outsiders["client"], node)

    def can_avoid_dead_pods(self) -> bool:
        """It takes a majority of speakers to mark Pods. Steering takes half of the nodes, and a speaker on each of those."""
        alive = list(filter(self._is_alive, self._nodes))
        running = list(filter(_has_speaker, alive))
        can_mark = 2 * len(running) > len(self._nodes)
        can_steer = running == alive and 2 * len(alive) >= len(self._nodes)
        return can_mark or can_steer

    def _is_partitioned(self) -> bool:
        alive = list(filter(self._is_alive, self._nodes))
        return not all(self._cluster.switch.connects(alive[0], node) for node in alive)

    # Who could serve.

    def _serving(self, service: Service) -> list[tuple[Node, Pod]]:
        """Return the ways to a Service's Pods that have worked for long enough that everybody can know it."""
        before = self._able_since[service]
        able_since = self._able_since[service] = {way: before.get(way, self._time.kubernetes) for way in self._able(service)}
        return [way for way, began in able_since.items() if self._time.kubernetes - began >= FOLLOW_S]

    def _able(self, service: Service) -> Iterator[tuple[Node, Pod]]:
        switch = self._cluster.switch
        pods = [pod for pod in self._cluster.control_plane.pods_of(service.workload) if pod.runs and pod.vouched_for]
        for node in self._nodes:
            is_reached = switch.connects(switch.outsiders["client"], node, service.pool.network)
            can_attract = _has_speaker(node) or service in self._carried[node]
            if is_reached and can_attract and node.kube_proxy.synced and node not in service.pool.deselected:
                for pod in pods:
                    if pod.node is node or (service.ip.policy == "Cluster" and switch.connects(node, pod.node)):
                        yield node, pod

    def _from_pods(self, service: Service, serving: dict[Service, list[tuple[Node, Pod]]]) -> Iterator[tuple[Cause, object]]:
        if not serving[service]:
            yield Cause.NO_POD, None
            return
        sharers = self._cluster.services_on(service.ip.host)
        common = _common_nodes(serving[sharer] for sharer in sharers)
        common_with_new_pods = _common_nodes(self._able_since[sharer] for sharer in sharers)
        has_only_new_pods = any(self._able_since[sharer] and not serving[sharer] for sharer in sharers)
        if not common or not common_with_new_pods or has_only_new_pods:
            yield Cause.NO_COMMON_NODE, None
        elif not any(node.kubelet.shutting_down for node in self._nodes):
            self._only_node[service] = next(iter(common)) if len(common) == 1 else None
        yield from self._from_only_speaker(service, common, {node for node, _ in serving[service]})
        has_lasting_pod = any(not pod.deleted for _, pod in serving[service])
        for pod in self._cluster.control_plane.pods_of(service.workload):
            is_endpoint = pod.ready_in_api or pod in self._were_endpoints
            if is_endpoint and (cause := self._cause_of(pod, has_successor=has_lasting_pod)):
                yield cause, pod
                if cause is Cause.STOPPED_POD and pod.node is self._only_node.get(service):
                    yield Cause.ONLY_NODE_SHUTS_DOWN, pod

    def _cause_of(self, endpoint: Pod, *, has_successor: bool) -> Cause | None:
        """A terminating Pod that exits before its traffic could move does the harm of one that crashes."""
        if not self._is_alive(endpoint.node):
            return Cause.DEAD_POD
        if endpoint.runs:
            return None
        if not endpoint.container.finished_pre_stop:
            return Cause.CRASHED_POD
        if not endpoint.deleted:
            return Cause.STOPPED_POD
        had_time = self._time.kubernetes - self._deleted_at[endpoint] >= FOLLOW_S + SLACK_S
        return None if had_time and has_successor else Cause.CRASHED_POD

    def _from_only_speaker(self, service: Service, common: set[Node], serving: set[Node]) -> Iterator[tuple[Cause, object]]:
        """With BGP, a node that does not advertise yet cannot know that the others have stopped."""
        nodes = common
        if service.pool.router is not None:
            advertising = {node for node in serving if service in self._carried[node]}
            nodes = (advertising & common) or advertising
        if not nodes or any(map(_has_speaker, nodes)):
            return
        restarts = any(self._restarts_in_place(node, service) for node in nodes)
        yield Cause.ONLY_SPEAKER_RESTARTS if restarts else Cause.ONLY_SPEAKER_GONE, None
        if not restarts and service.pool.router is None and len(self._cluster.services_on(service.ip.host)) > 1:
            yield Cause.NO_COMMON_NODE, None

    def _restarts_in_place(self, node: Node, service: Service) -> bool:
        speaker = self._last_speaker[node]
        away_s = self._world.now - self._speaker_seen_at[node]
        is_shared = len(self._cluster.services_on(service.ip.host)) > 1
        if service.pool.router is not None:
            was_stopped = speaker.terminated and not speaker.is_replaced
            is_member = self._has_stand_in(node, FIRST) if speaker.terminated else away_s < CRASH_MAX_S
            is_known = not is_shared or is_member  # Otherwise the others advertise for their Services.
            return is_known and not was_stopped and away_s < RESTART_MAX_S
        if not speaker.terminated:
            return away_s < CRASH_MAX_S
        return self._has_stand_in(node, service.pool.network) and away_s < RESTART_MAX_S

    def _has_stand_in(self, node: Node, network: Network) -> bool:
        """A speaker stands in for one node at a time, and only for as long as it runs and reaches that node."""
        nodes = [other for other in self._nodes if other.powered and network in other.networks]
        since = self._speaker_seen_at[node]
        another_has_left = any(at > since for other, at in self._left_at.items() if other is not node)
        was_unreachable = any(at > since for at in self._silent_at.values())
        if another_has_left or was_unreachable:
            return False
        running = [other for other in nodes if other in self._running_when_left.get(node, nodes)]
        return 2 * len(running) >= len(nodes)

    # Faults of nodes and of the network.

    def _from_nodes(self, service: Service) -> Iterator[tuple[Cause, object]]:
        router = service.pool.router
        shares_ip = len(self._cluster.services_on(service.ip.host)) > 1
        for node in self._nodes:
            if node.paused:
                yield Cause.PAUSE, node
            if node.paused and shares_ip:
                yield Cause.SHARED_IP_IN_PAUSE, node
            if not self._is_alive(node) and not _has_shut_down(node):
                yield Cause.DEAD_NODE, node
            if service.pool.network is SECOND and node.dead_links:
                is_noticed = router is not None or node.without_carrier
                yield Cause.DEAD_NODE if is_noticed else Cause.DEAD_LINK, (node, SECOND)
            if router is not None and router.retains_routes(node) and not (router.connects(node) and node.kube_proxy.synced):
                yield Cause.DEAD_WITHOUT_SESSION, node
            if router is not None and self._has_frozen_routes(service, node):
                yield Cause.FROZEN_ROUTES, node
            has_stopped = self._last_speaker[node].terminated and not _speaker_is_stalled(node)
            has_crashed = node.powered and not _has_speaker(node) and not has_stopped
            may_stand_in = any(other.speaker.terminated or other.speaker.pod.deleted for other in self._nodes)
            if has_crashed and (self._carried[node] or may_stand_in):
                yield Cause.CRASHED_SPEAKER, node
        if self._is_partitioned():
            yield Cause.PARTITION, None
            yield Cause.DEAD_NODE, None
        if sum(not _has_speaker(node) or not self._is_alive(node) for node in self._nodes) > 1:
            yield Cause.TWO_SPEAKERS_DOWN, None

    def _has_frozen_routes(self, service: Service, node: Node) -> bool:
        """Only a node's own speaker can add or withdraw its routes."""
        sharers = self._cluster.services_on(service.ip.host)
        by_sharer = [self._cluster.control_plane.pods_of(sharer.workload, node) for sharer in sharers]
        serving = [{pod for pod in pods if pod.runs and pod.ready} for pods in by_sharer]
        pods = set().union(*serving)
        if not service.pool.router.retains_routes(node):
            self._pods_at_last_session[service, node] = pods
            return False
        has_wrong_route = node in self._first_hops(service) and not all(serving)
        return has_wrong_route or pods != self._pods_at_last_session[service, node]


def _common_nodes(ways_by_service: Iterable[Collection[tuple[Node, Pod]]]) -> set[Node]:
    return set.intersection(*(_best_nodes(ways) for ways in ways_by_service if ways))


def _best_nodes(ways: Collection[tuple[Node, Pod]]) -> set[Node]:
    """Return the nodes that lead to a Pod which is not terminating; if there are none, all."""
    lasting = {node for node, pod in ways if not pod.deleted}
    return lasting or {node for node, _ in ways}


def _has_speaker(node: Node) -> bool:
    speaker = node.speaker
    return speaker.pod.ready and not speaker.terminated and not speaker.exited and not _speaker_is_stalled(node)


def _speaker_is_stalled(node: Node) -> bool:
    process = node.speaker.process
    return process.stops > node.paused and not process.exited


def _has_shut_down(node: Node) -> bool:
    return not node.powered and node.kubelet.shutting_down and node.speaker.terminated


def _is_stalled(node: Node) -> bool:
    proxy_is_stalled = node.kube_proxy.process.closed or not node.kube_proxy.is_watching
    return node.powered and bool(node.watch_stalls or proxy_is_stalled or _speaker_is_stalled(node))
