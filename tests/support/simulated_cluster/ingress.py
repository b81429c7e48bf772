"""An ingress controller: it passes each request to the IP of a backend Pod, which it knows from a watch of its own."""

from __future__ import annotations

import asyncio
from itertools import count
from typing import Final

from config.model import IPAddress
from lab.harness.server import PORT
from metallb_py.kernel.netfilter.flows import Flow
from tests.support.simulated_cluster.api import ApiServer, Informer
from tests.support.simulated_cluster.containers import ServerContainer
from tests.support.simulated_cluster.control_plane import ControlPlane
from tests.support.simulated_cluster.nftables import Packet
from tests.support.simulated_cluster.node import Tracked
from tests.support.simulated_cluster.packet_path import Loss, PacketPath, Trip
from tests.support.simulated_cluster.plan import BACKEND
from tests.support.simulated_cluster.pods import Pod
from tests.support.simulated_cluster.world import World

RELOAD_S: Final = (0.02, 0.2)
RETRANSMISSIONS: Final = 3
"""Of a request on an open connection, before its client sends again."""


class IngressContainer(ServerContainer):
    """It has no health checks, and tries no second backend. It is ready once it has read the `endpoints`, or before."""

    def __init__(self, world: World, pod: Pod, api: ApiServer, control_plane: ControlPlane, path: PacketPath) -> None:
        super().__init__(world, pod)
        self.pod = pod
        self.endpoints: tuple[Pod, ...] = ()
        self._world = world
        self._control_plane = control_plane
        self._path = path
        self._has_synced = False
        self._ports = count(1024)
        self.informer = Informer(api, pod.node, by_service_ip=True)
        self._process.spawn(self._watch())

    def is_ready(self) -> bool:
        return self._has_synced

    async def _watch(self) -> None:
        chance = self._world.chance("ingress", self.pod.node.name)
        if late_s := self.pod.node.routes_late_s:
            self.pod.node.routes_late_s = 0
            self._has_synced = True
            await asyncio.sleep(late_s)
        self._process.spawn(self.informer.keep_watching("ingress"))
        while True:
            await self.informer.wait()
            endpoints = self._current_endpoints()
            await asyncio.sleep(chance.uniform(*RELOAD_S))
            self.endpoints = endpoints
            self._has_synced = True
            self._world.note(self._process.name, f"uses {', '.join(map(str, endpoints)) or 'no backend'}")
            await self._world.until(lambda: self._current_endpoints() != self.endpoints)

    def _current_endpoints(self) -> tuple[Pod, ...]:
        for view in self._control_plane.services:
            if view.name == BACKEND:
                return view.ready or view.terminating
        return ()

    def pod_with(self, address: IPAddress) -> Pod:
        return self._control_plane.pods_by_ip[address]

    def connect(self, version: int) -> tuple[Packet | None, Trip]:
        """Open a connection to a backend."""
        if not self.endpoints:
            return None, Trip([self.pod.node], Loss.NO_BACKEND)
        backend = self._world.chance("backend", self.pod.node.name).choice(self.endpoints)
        port = next(self._ports) % 65521
        packet = Packet(Flow("tcp", "ESTABLISHED", self.pod.ips[version], port, backend.ips[version], PORT))
        return packet, self.send(packet.reset("syn"))

    def send(self, packet: Packet) -> Trip:
        return self._path.deliver_to_backend(packet, self.pod.node)


class Upstream:
    """The connection to a backend that carries the requests of one client's open connection.

    A request waits for as long as its backend is silent. After a reset, it is repeated only if that backend has stopped.
    """

    def __init__(self, ingress: IngressContainer, version: int) -> None:
        self.tracked: Tracked | None = None
        """Where the last connection has led."""
        self._ingress = ingress
        self._conntrack = ingress.pod.node.conntrack
        self._version = version
        self._packet: Packet | None = None

    @property
    def redirected_from(self) -> Pod | None:
        """The Pod whose IP the connection names, if it has led to another."""
        if self._packet is None:
            return None
        named = self._ingress.pod_with(self._packet.flow.address)
        return None if named is self.tracked.pod else named

    def send(self) -> Trip:
        if self._packet is not None and self.tracked.container.has_closed_sockets:
            self.close()
        if self._packet is None:
            return self._open()
        trip = self._ingress.send(self._packet.reset("ack"))
        for _ in range(RETRANSMISSIONS):
            if trip.loss is Loss.BAD_LINK:
                trip = self._ingress.send(self._packet)
        is_answered = trip.loss in {None, Loss.STOPPED_POD, Loss.WRONG_WORKLOAD}
        if not is_answered:
            return trip
        if self.tracked.container.exited:
            self.close()
            return self._open()
        if trip.pod is self.tracked.pod:  # If its entry was deleted, conntrack picks the flow up again.
            self._conntrack[self._packet] = self.tracked
        else:
            trip.loss = Loss.FORGOTTEN
        return trip

    def _open(self) -> Trip:
        packet, trip = self._ingress.connect(self._version)
        if trip.loss is None:
            self._packet = packet
            self.tracked = Tracked(trip.pod, trip.pod.container)
            self._conntrack[packet] = self.tracked
        return trip

    def close(self) -> None:
        self._conntrack.pop(self._packet, None)
        self._packet = None
