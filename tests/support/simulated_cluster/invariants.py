"""Checks the invariants of traffic steering on every packet of a client, and names the node that violates one.

It reads what is outside the speakers: their tables, conntrack, kube-proxy's rules, and whether their processes run.
oracle.py decides which violations break the promise.
"""

from __future__ import annotations

from metallb_py.kernel.netfilter.flows import Flow
from tests.support.losses.allowed_losses import Backends
from tests.support.simulated_cluster.cluster import Cluster, Service
from tests.support.simulated_cluster.nftables import ACCEPT, Packet
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.outcome import Breach, Break, Outcome, Violation
from tests.support.simulated_cluster.packet_path import Loss, Trip
from tests.support.simulated_cluster.plan import BACKEND
from tests.support.simulated_cluster.pods import CLIENT_POD_NUMBER, Pod
from tests.support.simulated_cluster.world import Line


class Invariants:
    """The Watcher of the packets' path. The *server* of a connection is the node that has its conntrack entry."""

    def __init__(self, cluster: Cluster, outcome: Outcome) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._path = cluster.packet_path
        self._client = cluster.switch.outsiders["client"]
        self._outcome = outcome
        self._began_at = cluster.world.now
        self._reported: set[tuple[object, ...]] = set()

    def sent_from_outside(self, packet: Packet, trip: Trip) -> None:
        if packet.flag == "rst":  # Clients also close connections that have long been lost.
            return
        last = trip.nodes[-1]
        if trip.loss is Loss.DROPPED:
            self._report(Breach.DROPS, last, packet, trip)
            return
        has_ended_lap = len(trip.nodes) > 1 and trip.loss is None and not self._path.tracked(last, packet)
        if has_ended_lap and (server := self._server_of(packet)):
            self._check_astray(packet, trip, server)

    def sent_to_backend(self, packet: Packet, trip: Trip) -> None:
        flow = packet.flow
        node = trip.nodes[0]
        version = flow.address.version
        if trip.pod is None or trip.pod.ips[version] == flow.address:
            return
        if self._cluster.layout.backends is not Backends.DEPLOYMENT or trip.pod.workload != BACKEND:
            self._report_redirect(Breach.REDIRECTS_TO_OTHER, node, flow)
        owner = self._cluster.control_plane.pods_by_ip[flow.address]
        if owner.workload != trip.pod.workload and owner.runs and owner.vouched_for:
            self._report_redirect(Breach.REDIRECTS_REUSED_IP, node, flow)
        stranger = Pod("client", CLIENT_POD_NUMBER, node, 0).ips[version]
        from_stranger = Flow(flow.protocol, flow.state, stranger, flow.client_port, flow.address, flow.port)
        table = node.tables.get("inet")
        if table is not None and table.run("nat hook prerouting", Packet(from_stranger).reset("syn")) is not ACCEPT:
            self._report_redirect(Breach.REDIRECTS_STRANGER, node, from_stranger)

    def _report_redirect(self, breach: Breach, node: Node, flow: Flow) -> None:
        if (breach, node) not in self._reported:
            self._reported.add((breach, node))
            self._record(breach, node, BACKEND, f"{node} {breach.deed}: from {flow.client} to {flow.address}", None)

    def _check_astray(self, packet: Packet, trip: Trip, server: Node) -> None:
        """The packet has made a lap, and ended at another node than its `server`."""
        if self._is_reachable(server, packet.flow):
            self._report(Breach.PASSES_OWN if server in trip.nodes else Breach.MISSES, trip.nodes[-1], packet, trip)

    def _server_of(self, packet: Packet) -> Node | None:
        for node in self._cluster.nodes.values():
            if self._path.tracked(node, packet):
                return node
        return None

    def _service_of(self, flow: Flow) -> Service | None:
        """An IP that the user has taken out of its pool has none."""
        for service in self._cluster.services:
            if service.port == flow.port and flow.address in service.addresses:
                return service
        return None

    def _is_reachable(self, node: Node, flow: Flow) -> bool:
        service = self._service_of(flow)
        return service is not None and self._cluster.switch.passes(self._client, node, service.pool.network)

    def _report(self, breach: Breach, node: Node, packet: Packet, trip: Trip) -> None:
        """An open connection is reported once, and a Service's new ones once a second."""
        flow = packet.flow
        now = self._world.now
        service = self._service_of(flow)
        server = self._server_of(packet)
        key = (breach, node, packet) if server else (breach, node, service, int(now))
        if service is None or key in self._reported:
            return
        self._reported.add(key)
        at = now - self._began_at
        detail = f"{node} {breach.deed}: {service} {flow.protocol} to {flow.address}, via {trip}"
        risk = None
        if server is not None:
            detail += f", open through {server}"
            pod_node = server.conntrack[packet].pod.node
            risk = Break(at, service.name, flow.protocol, trip.loss or Loss.WRONG_NODE, server.name, pod_node.name)
        self._record(breach, node, service.name, detail, risk)

    def _record(self, breach: Breach, node: Node, service: str, detail: str, risk: Break | None) -> None:
        now = self._world.now
        self._outcome.violations.append(Violation(now - self._began_at, breach, node.name, service, detail, risk))
        self._world.timeline.append(Line(now, "invariant", f"{breach.invariant}: {detail}"))
