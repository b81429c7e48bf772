"""TCP connections or UDP flows that a script opens and closes. Their packets pass the speakers' nftables rules.

Each is served by the Pod on the node that lets it in, so that only steering decides its fate.
"""

from __future__ import annotations

import asyncio
from ipaddress import ip_address
from itertools import count
from typing import Final, NamedTuple

from metallb_py.kernel.netfilter.flows import Flow
from tests.support.simulated_cluster.cluster import Service
from tests.support.simulated_cluster.nftables import Packet
from tests.support.simulated_cluster.node import Node, Tracked
from tests.support.simulated_cluster.packet_path import Loss, Trip
from tests.support.simulated_cluster.scripts.controls import Controls

CLIENT: Final = ip_address("203.0.113.1")
UDP_CLIENTS: Final = 250
"""The bucket of a UDP flow follows from its client's IP, so one client's flows would all reach one node."""
SEND_S: Final = 0.04
QUIET_SEND_S: Final = 1.0
"""While no model changes, fewer packets save CPU time."""


class Reset(NamedTuple):
    at: float
    node: Node
    """The node that had the connection."""


class Connections:
    """Every open connection keeps sending. `reset` has those that have reached a node which does not have them.

    With `sprays`, a router chooses a next hop for every packet, and otherwise by its bucket.
    """

    def __init__(self, controls: Controls, *, sprays: bool = False, protocol: str = "tcp", first_port: int = 1024) -> None:
        self.sprays = sprays
        self.open: dict[Packet, Node] = {}
        self.reset: list[Reset] = []
        self.unanswered = 0
        """How many attempts to connect have reached no node."""
        self._protocol = protocol
        self._controls = controls
        self._cluster = controls.cluster
        self._world = controls.world
        self._services = {service.addresses[0]: service for service in controls.cluster.services}
        self._ports = count(first_port, 7)
        self._sending = controls.world.spawn(self._keep_sending())

    def connect(self, each: int = 4) -> None:
        """Open connections to every Service."""
        for service in self._services.values():
            for _ in range(each):
                self._connect(service)

    def _connect(self, service: Service) -> None:
        packet = self._new_packet(service)
        node = self._send(packet, "syn")
        if node is None:
            self.unanswered += 1
            return
        pod, *_ = self._cluster.control_plane.pods_of(service.workload, node)
        node.conntrack[packet] = Tracked(pod, pod.container)
        self.open[packet] = node

    def serving(self, service: Service) -> set[str]:
        """Return the names of the nodes that get a Service's new connections."""
        return {str(self._send(self._new_packet(service), "syn")) for _ in range(32)}

    def visited(self, service: Service) -> set[str]:
        """Return the names of the nodes to which a Service's new connections go through the tunnel, if only to be asked."""
        trips = [self._follow(self._new_packet(service), "syn") for _ in range(32)]
        return {node.name for trip in trips for node in trip.nodes[1:]}

    def count_on(self, node: Node) -> int:
        return list(self.open.values()).count(node)

    def count_lost(self) -> int:
        """Return how many open connections reach no node now."""
        return sum(self._send(packet, "ack") is None for packet in self.open)

    def nodes_of_resets(self) -> list[Node]:
        return [reset.node for reset in self.reset]

    def close(self, *nodes: Node) -> None:
        """Close all connections of these nodes."""
        for packet, node in list(self.open.items()):
            if node in nodes:
                self._send(packet, "rst")
                self._forget(packet)

    def stop_sending(self) -> None:
        self._sending.cancel()

    def send_on_all(self) -> None:
        for packet, node in list(self.open.items()):
            reached = self._send(packet, "ack")
            if reached is not None and packet not in reached.conntrack:
                self._world.note("client", f"{reached} resets a connection to {packet.flow.address} on {node}")
                self.reset.append(Reset(self._world.now, node))
                self._forget(packet)

    async def _keep_sending(self) -> None:
        sent_at = 0.0
        while True:
            await asyncio.sleep(SEND_S)
            if self._world.changed_at >= sent_at or self._world.now - sent_at > QUIET_SEND_S:
                sent_at = self._world.now
                self.send_on_all()

    def _forget(self, packet: Packet) -> None:
        self.open.pop(packet).conntrack.pop(packet, None)

    def _new_packet(self, service: Service) -> Packet:
        port = next(self._ports)
        if self._protocol == "tcp":
            return Packet(Flow("tcp", "ESTABLISHED", CLIENT, port, service.addresses[0], service.port))
        client = CLIENT + port % UDP_CLIENTS
        return Packet(Flow("udp", "", client, port, service.addresses[0], service.port))

    def _send(self, packet: Packet, flag: str) -> Node | None:
        """Return the node that lets a packet in; None if it is lost."""
        trip = self._follow(packet, flag)
        return None if trip.loss else trip.nodes[-1]

    def _follow(self, packet: Packet, flag: str) -> Trip:
        flow = packet.flow
        service = self._services[flow.address]
        first_hops = self._controls.stage.clients.first_hops(service, flow.address)
        if not first_hops:
            return Trip([], Loss.NO_ROUTE if service.pool.router else Loss.NO_ARP_REPLY)
        if self.sprays:
            first = self._world.chance("spray").choice(first_hops)
        else:
            first = first_hops[flow.bucket(by_client=False) % len(first_hops)]
        client = self._cluster.switch.outsiders["client"]
        sent = packet.reset(flag if flow.protocol == "tcp" else "")
        return self._cluster.packet_path.forward(sent, client, first, service.pool.network)
