"""The clients: they keep making requests, and keep connections open, by TCP and UDP in both families.

A request is tried once. Most come from a host with a neighbor cache. In layer 2 mode, others come from a host that asks anew each time.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from itertools import count, cycle, product
from typing import Final, Protocol

from config.model import IPAddress
from metallb_kernel.netfilter.flows import Flow
from metallb_kernel.packets import arp, ndp
from tests.allowed_losses import Traffic
from tests.e2e.everyday.client import INTERVAL_S
from tests.simulation.cluster.cluster import Cluster, Service
from tests.simulation.cluster.nftables import Packet
from tests.simulation.cluster.node import Node, Tracked
from tests.simulation.cluster.packet_path import Loss, Trip
from tests.simulation.cluster.plan import FIRST, SECOND, Network
from tests.simulation.cluster.sockets import ARP, IPV6

ALERT_S: Final = 1.5
"""For this long after a change or a failure, each Service gets a request every INTERVAL_S. In between, fewer save CPU time."""
QUIET_EVERY: Final = 7
NEW_CLIENT_EVERY: Final = 4
OPEN_EVERY: Final = 15
SEND_EVERY: Final = 3
QUIET_SEND_EVERY: Final = 30
"""These count intervals."""
OPEN_MAX: Final = 10
OPEN_FOR_GOOD: Final = 4
"""A Service's oldest connections stay open. Of the others, a random one is closed for each new one."""
GIVE_UP_S: Final = 15.0
UDP_TIMEOUT_S: Final = 30.0
REPLY_S: Final = 0.005
LATE_REPLY_S: Final = 0.35
"""It ends before the next host asks. Linux asks again only after a second."""
NEIGHBOR_TIMEOUT_S: Final = 38.0
"""How long Linux keeps using a MAC address that nothing confirms."""
DNS_PORT: Final = 53
_NEIGHBOR_ADVERTISEMENT: Final = 136
_SOURCES: Final = {
    version: [ip_address(prefix) + last for last in range(1, 255)]
    for version, prefix in ((4, "10.77.0.0"), (6, "2001:db8:77::"))
}


@dataclass(eq=False)
class Connection:
    """An open TCP connection or UDP flow. `node` has its conntrack entry."""

    service: Service
    packet: Packet
    node: Node
    boots: int
    tracked: Tracked
    opened_at: float
    answered_at: float

    def __str__(self) -> str:
        flow = self.packet.flow
        return f"{flow.protocol} to {flow.address}, open through {self.node} to {self.tracked.pod}"


class Observer(Protocol):
    def before_requests(self) -> None: ...

    def expects_answer(self, service: Service) -> bool: ...

    def failed(self, service: Service, traffic: Traffic, flow: Flow, trip: Trip) -> None: ...

    def broke(self, connection: Connection, trip: Trip) -> None: ...


class Clients:
    """Failures are reported for the IPs `in_use`: an IP is, from its first answer until the user takes it out of its pool."""

    def __init__(self, cluster: Cluster) -> None:
        self.observer: Observer | None = None
        self.neighbors: dict[IPAddress, Node] = {}
        """The neighbor cache."""
        self.connections: dict[Service, list[Connection]] = {service: [] for service in cluster.services}
        self.in_use: dict[tuple[Service, int], IPAddress] = {}
        """By Service and IP version."""
        self._cluster = cluster
        self._world = cluster.world
        self._host = cluster.switch.outsiders["client"]
        self._confirmed_at: dict[IPAddress, float] = {}
        self._replies: dict[IPAddress, list[Node]] = defaultdict(list)
        self._failed_at = 0.0
        self._sent_at = 0.0
        self._turns = defaultdict(lambda: cycle(product((4, 6), ("tcp", "udp"))))
        self._ports = defaultdict(partial(count, 1024, 37))
        for network in (FIRST, SECOND):
            cluster.switch.attach(self._host, network, partial(self._hear, network))

    def all_in_use(self) -> bool:
        return all(self._is_in_use(service, ip) for service in self.connections for ip in service.addresses)

    def first_hops(self, service: Service, ip: IPAddress) -> list[Node]:
        """Return the nodes to which packets for an IP go now."""
        if router := service.pool.router:
            return router.next_hops.get(ip, [])
        return [self.neighbors[ip]] if ip in self.neighbors else []

    async def run(self) -> None:
        for step in count():
            await asyncio.sleep(INTERVAL_S)
            if self.observer is not None:
                self.observer.before_requests()
            is_alert = self._world.now - max(self._world.changed_at, self._failed_at) < ALERT_S
            for number, service in enumerate(self.connections):
                self._take_turn(service, step + number, is_alert=is_alert)
            has_changed = self._world.changed_at >= self._sent_at
            if step % (SEND_EVERY if has_changed else QUIET_SEND_EVERY) == 0:
                self._send_on_all()

    def _take_turn(self, service: Service, step: int, *, is_alert: bool) -> None:
        if step % OPEN_EVERY == 0:
            self._open(service)
        if not is_alert and step % QUIET_EVERY:
            return
        self._request(service, self._new_packet(service, "request"), Traffic.NEW_CONNECTION)
        if service.pool.router is None and step % NEW_CLIENT_EVERY == 0:
            packet = self._new_packet(service, "new client")
            self.ask(packet.flow.address, service.pool.network)
            follow_up = partial(self._request_after_reply, was_expected=self._expects_answer(service))
            self._world.after(REPLY_S, follow_up, service, packet)

    def _expects_answer(self, service: Service) -> bool:
        return self.observer is not None and self.observer.expects_answer(service)

    def _request_after_reply(self, service: Service, packet: Packet, *, was_expected: bool) -> None:
        """A speaker may answer late, and a host waits for that."""
        ip = packet.flow.address
        is_unanswered = self._is_in_use(service, ip) and not self._replies[ip]
        is_late = is_unanswered and self._expects_answer(service)
        if is_late and not was_expected:  # The host asked during an exception, which has ended since.
            return
        self._world.after(LATE_REPLY_S if is_late else 0, self._request, service, packet, Traffic.NEW_CLIENT)

    # ARP and NDP.

    def ask(self, ip: IPAddress, network: Network) -> list[Node]:
        """Send an ARP request or a Neighbor Solicitation. Return the list to which the nodes in the replies are added."""
        request = arp.request if ip.version == 4 else ndp.solicitation
        frame = request(self._host.macs[network], network.address("client", ip.version), ip)
        self._cluster.switch.send(self._host, network, frame)
        self._replies[ip] = []
        return self._replies[ip]

    def _hear(self, network: Network, frame: bytes) -> None:
        if frame[12:14] == ARP:
            packed, mac = frame[28:32], frame[22:28]
        elif frame[12:14] == IPV6 and frame[54] == _NEIGHBOR_ADVERTISEMENT:
            packed, mac = frame[62:78], frame[80:86]
        else:
            return
        ip = ip_address(packed)
        if not any(service.pool.network is network and ip in service.addresses for service in self.connections):
            return
        node, _ = self._cluster.switch.port_of(mac)
        is_announcement = frame[0] & 1
        if not is_announcement:
            self._replies[ip].append(node)
        is_unconfirmed = self._world.now - self._confirmed_at.get(ip, 0) > NEIGHBOR_TIMEOUT_S
        if is_announcement or is_unconfirmed:
            self._confirmed_at[ip] = self._world.now
            if self.neighbors.get(ip) is not node:
                self.neighbors[ip] = node
                self._world.note("client", f"sends {ip} to {node}")

    # Requests.

    def _new_packet(self, service: Service, purpose: str) -> Packet:
        version, protocol = next(self._turns[service, purpose])
        if purpose == "open" and service.port == DNS_PORT:  # Any Pod can answer a query, so steering does not keep such flows.
            protocol = "tcp"
        port = next(self._ports[service]) % 65521
        source = _SOURCES[version][port % 251]
        address = service.addresses[version == 6]
        return Packet(Flow(protocol, "ESTABLISHED" if protocol == "tcp" else "", source, port, address, service.port))

    def _first_hop(self, service: Service, flow: Flow, traffic: Traffic) -> Node | None:
        if traffic is Traffic.NEW_CLIENT:
            return next(iter(self._replies[flow.address]), None)
        nodes = self.first_hops(service, flow.address)
        if not nodes:
            return None
        flow_hash = flow.client_port * 2654435761 >> 7 & 0xFFFF
        return nodes[flow_hash * len(nodes) >> 16]

    def _request(self, service: Service, packet: Packet, traffic: Traffic) -> Trip:
        ip = packet.flow.address
        trip = self._connect(service, packet, traffic)
        if trip.loss is None:
            if traffic is not Traffic.NEW_CLIENT:
                self._confirmed_at[ip] = self._world.now
            if not self._is_in_use(service, ip) and self._is_assigned(ip):
                self.in_use[service, ip.version] = ip
                self._world.wake()
            return trip
        self._failed_at = self._world.now
        if self.observer is not None and self._is_in_use(service, ip):
            self.observer.failed(service, traffic, packet.flow, trip)
        return trip

    def _is_in_use(self, service: Service, ip: IPAddress) -> bool:
        key = service, ip.version
        if key in self.in_use and self.in_use[key] not in service.addresses:
            del self.in_use[key]
        return self.in_use.get(key) == ip

    def _is_assigned(self, ip: IPAddress) -> bool:
        return any(ip in view.ips for view in self._cluster.control_plane.services)

    def _connect(self, service: Service, packet: Packet, traffic: Traffic) -> Trip:
        first = self._first_hop(service, packet.flow, traffic)
        if first is None:
            return Trip([], Loss.NO_ROUTE if service.pool.router else Loss.NO_ARP_REPLY)
        path = self._cluster.packet_path
        network = service.pool.network
        is_tcp = packet.flow.protocol == "tcp"
        trip = path.deliver(packet.reset("syn" if is_tcp else ""), self._host, first, network)
        if is_tcp and trip.loss is None:
            again = path.forward(packet.reset("ack"), self._host, first, network)
            if again.loss or again.nodes[-1] is not trip.nodes[-1]:
                return Trip(again.nodes, again.loss or Loss.SPLIT_HANDSHAKE)
        return trip

    # Open connections.

    def _open(self, service: Service) -> None:
        packet = self._new_packet(service, "open")
        trip = self._connect(service, packet, Traffic.NEW_CONNECTION)
        if trip.loss:
            return
        node = trip.nodes[-1]
        now = self._world.now
        tracked = node.conntrack[packet] = Tracked(trip.pod, trip.pod.container)
        connections = self.connections[service]
        connections.append(Connection(service, packet, node, node.boots, tracked, now, now))
        if len(connections) > OPEN_MAX:
            self.close(self._world.chance("close", service.name).choice(connections[OPEN_FOR_GOOD:-1]))

    def close(self, connection: Connection) -> None:
        """End a connection as its client would. A UDP flow stays in conntrack for a while."""
        self.connections[connection.service].remove(connection)
        packet = connection.packet
        if packet.flow.protocol == "udp":
            connection.tracked.expires_at = self._world.now + UDP_TIMEOUT_S
            return
        if first := self._first_hop(connection.service, packet.flow, Traffic.OPEN_CONNECTION):
            self._cluster.packet_path.forward(packet.reset("rst"), self._host, first, connection.service.pool.network)
        connection.node.conntrack.pop(packet, None)

    def _send_on_all(self) -> None:
        self._sent_at = self._world.now
        for connections in self.connections.values():
            for connection in list(connections):
                self._send_on(connection)

    def _send_on(self, connection: Connection) -> None:
        service = connection.service
        packet = connection.packet
        node = connection.node
        is_node_down = connection.boots != node.boots or (node.kubelet.shutting_down and node.speaker.terminated)
        if is_node_down or connection.tracked.container.exited or not self._is_in_use(service, packet.flow.address):
            self.close(connection)
            return
        trip = self._next_packet(connection)
        if trip.loss is None:
            connection.answered_at = self._world.now
            return
        is_reset = trip.loss in {Loss.WRONG_NODE, Loss.FORGOTTEN}
        if is_reset or self._world.now - connection.answered_at > GIVE_UP_S:
            if self.observer is not None:
                self.observer.broke(connection, trip)
            self.close(connection)

    def _next_packet(self, connection: Connection) -> Trip:
        """A node that lacks the flow gives the packet to some Pod, which resets a TCP connection."""
        service = connection.service
        packet = connection.packet
        first = self._first_hop(service, packet.flow, Traffic.OPEN_CONNECTION)
        if first is None:
            return Trip([], Loss.NO_ROUTE)
        path = self._cluster.packet_path
        trip = path.deliver(
            packet.reset("ack" if packet.flow.protocol == "tcp" else ""), self._host, first, service.pool.network
        )
        if trip.loss:
            return trip
        node = trip.nodes[-1]
        if node is not connection.node:
            trip.loss = Loss.WRONG_NODE
        elif path.tracked(node, packet) is None:
            keeps_source_ip = service.ip.policy == "Local"
            if keeps_source_ip and trip.pod is connection.tracked.pod:  # conntrack picks the flow up again.
                node.conntrack[packet] = connection.tracked
            else:
                trip.loss = Loss.FORGOTTEN
        return trip
