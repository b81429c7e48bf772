"""The clients: they keep making requests, and keep connections open, by TCP and UDP in both families.

A request is tried once. Most come from a host with a neighbor cache. In layer 2 mode, others come from a host that asks anew
each time. A layout may also have clients inside the cluster, which use both the external IPs and the cluster IPs.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache, partial
from ipaddress import ip_address, ip_network
from itertools import count, cycle, product
from typing import Final, Protocol

from msgspec.structs import replace

from config.model import IPAddress
from lab.harness.traffic import INTERVAL_S
from metallb_py.kernel.netfilter.flows import Flow
from metallb_py.kernel.packets import arp, ndp
from tests.support.losses.allowed_losses import Traffic
from tests.support.simulated_cluster.cluster import Cluster, Service
from tests.support.simulated_cluster.ingress import Upstream
from tests.support.simulated_cluster.nftables import Packet
from tests.support.simulated_cluster.node import Node, Tracked
from tests.support.simulated_cluster.packet_path import Loss, Trip
from tests.support.simulated_cluster.plan import CLIENT_SUBNETS, FIRST, INGRESS, SECOND, Network
from tests.support.simulated_cluster.pods import CLIENT_POD_NUMBER, Pod
from tests.support.simulated_cluster.sockets import ARP, IPV6

ALERT_S: Final = 1.5
"""For this long after a change or a failure, each Service gets a request every INTERVAL_S. In between, fewer save CPU time."""
QUIET_EVERY: Final = 7
NEW_CLIENT_EVERY: Final = 4
INSIDE_EVERY: Final = 3
OPEN_EVERY: Final = 15
SEND_EVERY: Final = 3
QUIET_SEND_EVERY: Final = 30
"""These count intervals."""
OPEN_MAX: Final = 10
OPEN_FOR_GOOD: Final = 4
"""A Service's oldest connections stay open. Of the others, a random one is closed for each new one."""
GIVE_UP_S: Final = 15.0
UDP_TIMEOUT_S: Final = 30.0
REPLY_S: Final = 0.9
"""How long a new client waits for an ARP or NDP reply. Linux asks again after a second."""
ASKER_NUMBERS: Final = range(128, 250)
"""Added to the client's IP, they give those of new clients, which are outside all pools."""
NEIGHBOR_TIMEOUT_S: Final = 38.0
"""How long Linux keeps using a MAC address that nothing confirms."""
DNS_PORT: Final = 53
_NEIGHBOR_ADVERTISEMENT: Final = 136
_SOURCES: Final = {subnet.version: [subnet[last] for last in range(1, 255)] for subnet in map(ip_network, CLIENT_SUBNETS)}
_unpack = cache(ip_address)


@dataclass(eq=False)
class Connection:
    """An open TCP connection or UDP flow. `node` has its conntrack entry."""

    service: Service
    packet: Packet
    node: Node
    boots: int
    tracked: Tracked
    answered_at: float
    is_inside: bool = False
    """Whether its client is on `node`."""
    is_idle: bool = False
    upstream: Upstream | None = None
    """If its Pod is an ingress controller."""

    @property
    def backend_node(self) -> str:
        has_backend = self.upstream is not None and self.upstream.tracked is not None
        return self.upstream.tracked.pod.node.name if has_backend else ""

    def __str__(self) -> str:
        flow = self.packet.flow
        return f"{flow.protocol} to {flow.address}, open through {self.node} to {self.tracked.pod}"


@dataclass
class _Asker:
    """A host without a neighbor cache that has asked for an IP. `replies` are the nodes that it was told."""

    ip: IPAddress
    on_first_reply: Callable[[Node], None]
    replies: list[Node] = field(default_factory=list)


class Observer(Protocol):
    def before_requests(self) -> None: ...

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
        self._askers: dict[bytes, _Asker] = {}
        """By their own IPs."""
        self._asker_numbers = cycle(ASKER_NUMBERS)
        self._inside_clients = list(product(cluster.layout.inside_clients, ("host", "Pod")))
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
        neighbor = self.neighbors.get(ip)
        return [] if neighbor is None else [neighbor]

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

    @contextmanager
    def some_idle(self) -> Iterator[None]:
        """Within the context, the newest TCP connection of each Service sends nothing. At the end it is used again."""
        idle = []
        for connections in self.connections.values():
            outside = [connection for connection in connections if not connection.is_inside]
            by_tcp = [connection for connection in outside if connection.packet.flow.protocol == "tcp"]
            idle += by_tcp[-1:]
        for connection in idle:
            connection.is_idle = True
            if connection.upstream is not None:  # It has no request in progress.
                connection.upstream.close()
        yield
        for connection in idle:
            connection.is_idle = False
            connection.answered_at = self._world.now
        self._send_on_all()

    def _take_turn(self, service: Service, step: int, *, is_alert: bool) -> None:
        if step % OPEN_EVERY == 0:
            self._open(service)
        if not is_alert and step % QUIET_EVERY:
            return
        self._request(service)
        if service.pool.router is None and step % NEW_CLIENT_EVERY == 0:
            self._request_as_new_client(service)
        if self._inside_clients and step % INSIDE_EVERY == 0:
            self._request_from_inside(service)

    # ARP and NDP.

    def ask(self, ip: IPAddress, network: Network, on_first_reply: Callable[[Node], None] = lambda _: None) -> list[Node]:
        """Send an ARP request or a Neighbor Solicitation. Return the list to which the nodes in the replies are added."""
        request = arp.request if ip.version == 4 else ndp.solicitation
        source = network.address("client", ip.version) + next(self._asker_numbers)
        asker = _Asker(ip, on_first_reply)
        self._askers[source.packed] = asker
        self._world.after(REPLY_S, self._askers.pop, source.packed, None)
        self._cluster.switch.send(self._host, network, request(self._host.macs[network], source, ip))
        return asker.replies

    def _hear(self, network: Network, frame: bytes) -> None:
        if frame[12:14] == ARP:
            packed = frame[28:32]
            mac = frame[22:28]
            asker = self._askers.get(frame[38:42])
        elif frame[12:14] == IPV6 and frame[54] == _NEIGHBOR_ADVERTISEMENT:
            packed = frame[62:78]
            mac = frame[80:86]
            asker = self._askers.get(frame[38:54])
        else:
            return
        ip = _unpack(packed)
        addresses = [service.addresses[ip.version == 6] for service in self.connections if service.pool.network is network]
        if ip not in addresses:
            return
        node, _ = self._cluster.switch.port_of(mac)
        is_announcement = frame[0] & 1
        if asker is not None and asker.ip == ip:
            asker.replies.append(node)
            if len(asker.replies) == 1:
                asker.on_first_reply(node)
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
        if service.workload == INGRESS:
            protocol = "tcp"
        port = next(self._ports[service]) % 65521
        source = _SOURCES[version][port % 251]
        address = service.addresses[version == 6]
        return Packet(Flow(protocol, "ESTABLISHED" if protocol == "tcp" else "", source, port, address, service.port))

    def _first_hop(self, service: Service, flow: Flow) -> Node | None:
        nodes = self.first_hops(service, flow.address)
        if not nodes:
            return None
        flow_hash = flow.client_port * 2654435761 >> 7 & 0xFFFF
        return nodes[flow_hash * len(nodes) >> 16]

    def try_request(self, service: Service, replies: Mapping[IPAddress, list[Node]] | None) -> Trip:
        """Make a request that is not reported. With `replies`, it comes from a new client that has got those."""
        packet = self._new_packet(service, "check")
        if replies is None:
            return self._connect(service, packet, Traffic.NEW_CONNECTION)
        return self._connect(service, packet, Traffic.NEW_CLIENT, replies[packet.flow.address][0])

    def _request(self, service: Service) -> None:
        packet = self._new_packet(service, "request")
        ip = packet.flow.address
        trip = self._connect(service, packet, Traffic.NEW_CONNECTION)
        if trip.loss:
            self._report(service, Traffic.NEW_CONNECTION, packet, trip)
            return
        self._confirmed_at[ip] = self._world.now
        if not self._is_in_use(service, ip) and self._cluster.control_plane.has_assigned(ip):
            self.in_use[service, ip.version] = ip
            self._world.wake()

    def _request_as_new_client(self, service: Service) -> None:
        packet = self._new_packet(service, "new client")
        was_in_use = self._is_in_use(service, packet.flow.address)

        def connect(replier: Node | None) -> None:
            trip = self._connect(service, packet, Traffic.NEW_CLIENT, replier)
            if trip.loss and was_in_use:
                self._report(service, Traffic.NEW_CLIENT, packet, trip)

        def give_up() -> None:
            if not replies:
                connect(None)

        replies = self.ask(packet.flow.address, service.pool.network, connect)
        self._world.after(REPLY_S, give_up)

    def _request_from_inside(self, service: Service) -> None:
        """A client counts only while its own node works. Each keeps one TCP connection open."""
        name, kind = self._world.chance("inside client", service.name).choice(self._inside_clients)
        node = self._cluster.nodes[name]
        is_connected = self._cluster.switch.passes(self._host, node) and not node.send_loss and not node.receive_loss
        if not node.is_up or not is_connected:
            return
        flow = self._new_packet(service, "inside").flow
        if (flow.address, flow.port) not in node.kube_proxy.inside_rules:
            return
        version = flow.address.version
        source = FIRST.address(name, version) if kind == "host" else Pod("client", CLIENT_POD_NUMBER, node, 0).ips[version]
        packet = Packet(Flow(flow.protocol, flow.state, source, flow.client_port, flow.address, flow.port))
        is_tcp = flow.protocol == "tcp"
        trip = self._cluster.packet_path.deliver_from_inside(packet.reset("syn" if is_tcp else ""), node)
        trip = _through_ingress(trip, version)
        if trip.loss:
            self._report(service, Traffic.INSIDE, packet, trip)
        elif is_tcp and all(connection.packet.flow.client != source for connection in self.connections[service]):
            self._keep_open(service, packet, trip, is_inside=True)
        self._request_by_cluster_ip(service, packet.flow, node)

    def _request_by_cluster_ip(self, service: Service, external: Flow, node: Node) -> None:
        """Repeat a request from inside with the Service's cluster IP."""
        version = external.address.version
        packet = Packet(replace(external, address=service.cluster_ips[version == 6]))
        flag = "syn" if external.protocol == "tcp" else ""
        trip = self._cluster.packet_path.deliver_from_inside(packet.reset(flag), node)
        trip = _through_ingress(trip, version)
        if trip.loss and self.observer is not None and self._is_in_use(service, external.address):
            self._failed_at = self._world.now
            self.observer.failed(service, Traffic.CLUSTER_IP, packet.flow, trip)

    def _report(self, service: Service, traffic: Traffic, packet: Packet, trip: Trip) -> None:
        self._failed_at = self._world.now
        if self.observer is not None and self._is_in_use(service, packet.flow.address):
            self.observer.failed(service, traffic, packet.flow, trip)

    def _is_in_use(self, service: Service, ip: IPAddress) -> bool:
        key = service, ip.version
        used = self.in_use.get(key)
        current = service.addresses[ip.version == 6]
        if used is ip is current:  # The usual case. Comparing IPs is slow.
            return True
        if used != current:
            self.in_use.pop(key, None)
        return self.in_use.get(key) == ip

    def _connect(self, service: Service, packet: Packet, traffic: Traffic, replier: Node | None = None) -> Trip:
        first = replier if traffic is Traffic.NEW_CLIENT else self._first_hop(service, packet.flow)
        if first is None:
            return Trip([], Loss.NO_ROUTE if service.pool.router else Loss.NO_ARP_REPLY)
        path = self._cluster.packet_path
        network = service.pool.network
        is_tcp = packet.flow.protocol == "tcp"
        trip = path.deliver(packet.reset("syn" if is_tcp else ""), self._host, first, network)
        if is_tcp and trip.loss is None:
            opened_on = trip.nodes[-1]
            opened_on.conntrack[packet] = Tracked(trip.pod, trip.pod.container)
            again = path.forward(packet.reset("ack"), self._host, first, network)
            del opened_on.conntrack[packet]
            if again.loss or again.nodes[-1] is not opened_on:
                return Trip(again.nodes, again.loss or Loss.SPLIT_HANDSHAKE)
        return _through_ingress(trip, packet.version)

    # Open connections.

    def _open(self, service: Service) -> None:
        packet = self._new_packet(service, "open")
        trip = self._connect(service, packet, Traffic.NEW_CONNECTION)
        if trip.loss:
            return
        self._keep_open(service, packet, trip, is_inside=False)
        busy = [connection for connection in self.connections[service] if not connection.is_inside and not connection.is_idle]
        if len(busy) > OPEN_MAX:
            self.close(self._world.chance("close", service.name).choice(busy[OPEN_FOR_GOOD:-1]))

    def _keep_open(self, service: Service, packet: Packet, trip: Trip, *, is_inside: bool) -> None:
        node = trip.nodes[-1]
        tracked = Tracked(trip.pod, trip.pod.container)
        node.conntrack[packet] = tracked
        connection = Connection(service, packet, node, node.boots, tracked, self._world.now, is_inside)
        if service.workload == INGRESS:
            connection.upstream = Upstream(trip.pod.container, packet.version)
        self.connections[service].append(connection)

    def close(self, connection: Connection) -> None:
        """End a connection as its client would. A UDP flow stays in conntrack for a while."""
        self.connections[connection.service].remove(connection)
        if connection.upstream is not None:
            connection.upstream.close()
        packet = connection.packet
        if packet.flow.protocol == "udp":
            connection.tracked.expires_at = self._world.now + UDP_TIMEOUT_S
            return
        first = self._first_hop(connection.service, packet.flow)
        if first is not None and not connection.is_inside:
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
        if connection.is_idle:
            return
        trip = self._next_packet(connection)
        if trip.loss is None and connection.upstream is not None:
            trip = connection.upstream.send()
        if trip.loss is None:
            connection.answered_at = self._world.now
            return
        if trip.loss.resets or self._world.now - connection.answered_at > GIVE_UP_S:
            if self.observer is not None:
                self.observer.broke(connection, trip)
            self.close(connection)

    def _next_packet(self, connection: Connection) -> Trip:
        """A node that lacks the flow gives the packet to some Pod, which resets a TCP connection."""
        service = connection.service
        packet = connection.packet
        path = self._cluster.packet_path
        if connection.is_inside:
            if path.tracked(connection.node, packet) is None:
                return Trip([connection.node], Loss.FORGOTTEN)
            return path.deliver_from_inside(packet.reset("ack"), connection.node)
        first = self._first_hop(service, packet.flow)
        if first is None:
            return Trip([], Loss.NO_ROUTE)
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


def _through_ingress(trip: Trip, version: int) -> Trip:
    """A request that has reached an ingress controller still fails if that cannot connect to its backend."""
    if trip.loss or trip.pod.workload != INGRESS:
        return trip
    _, onward = trip.pod.container.connect(version)
    return Trip(trip.nodes, onward.loss, onward.pod) if onward.loss else trip
