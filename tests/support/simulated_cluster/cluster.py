"""Assembles the models of a story's layout, and offers what a user can do to them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from config.model import IPAddress
from metallb_py.kube.resources import resource_of
from speaker.decide.direct_return import DIRECT_RETURN
from tests.support.losses.allowed_losses import DEFAULT_HOLD_TIME_S
from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.api import ApiServer
from tests.support.simulated_cluster.bfd import BfdNetwork
from tests.support.simulated_cluster.containers import RECOMMENDED_FLAGS, ServerContainer, SpeakerContainer, start_controller
from tests.support.simulated_cluster.control_plane import SERVICES, ControlPlane
from tests.support.simulated_cluster.gossip import Gossip
from tests.support.simulated_cluster.ingress import IngressContainer
from tests.support.simulated_cluster.kube_proxy import KubeProxy
from tests.support.simulated_cluster.kubelet import Kubelet
from tests.support.simulated_cluster.node import LINK_DELAY_S, Node
from tests.support.simulated_cluster.packet_path import PacketPath
from tests.support.simulated_cluster.plan import FIRST, INGRESS, SECOND, Document, Network
from tests.support.simulated_cluster.pods import SPEAKER, SYSTEM, Container, Pod
from tests.support.simulated_cluster.programs import Sidecar
from tests.support.simulated_cluster.router import Router
from tests.support.simulated_cluster.sockets import Place
from tests.support.simulated_cluster.stacked import StackedControlPlane
from tests.support.simulated_cluster.story import Ip, Layout
from tests.support.simulated_cluster.switch import Switch
from tests.support.simulated_cluster.world import World

FIRST_HEALTH_PORT: Final = 30000


@dataclass(eq=False)
class Pool:
    """A mode's pool and advertisement, as the user has last written them. `router` is None in layer 2 mode."""

    mode: str
    network: Network
    router: Router | None
    renumbered: bool = False
    deselected: list[Node] = field(default_factory=list)


@dataclass(eq=False)
class Service:
    """A Service as the user has last written it."""

    ip: Ip
    workload: str
    pool: Pool
    health_port: int

    def __post_init__(self) -> None:
        self.name = plan.service_name(self.ip, self.workload)
        self.port = plan.WORKLOADS[self.workload].port
        self.addresses: tuple[IPAddress, IPAddress] = plan.external_ips(self.ip)
        self.cluster_ips = plan.cluster_ips(self.health_port - FIRST_HEALTH_PORT)

    def __repr__(self) -> str:
        return self.name


class Cluster:
    """The speakers have the flags of the layout's install, and `flags` after them."""

    def __init__(self, world: World, layout: Layout, flags: Sequence[str] = ()) -> None:
        self.world = world
        self.layout = layout
        self._flags = [*(RECOMMENDED_FLAGS if layout.recommended else ()), *flags]
        self.nodes: dict[str, Node] = {}
        for name in layout.node_names:
            self.nodes[name] = Node(world, name, (FIRST, SECOND) if name in layout.second_network else (FIRST,))
            if not layout.gateway:
                self.nodes[name].gateways = ()
            self.nodes[name].drops_addresses = layout.drops_addresses
        for name in layout.delayed:
            self.nodes[name].delay_s = LINK_DELAY_S
        for name in layout.in_use:
            world.spawn(self.nodes[name].receive_bursts())
        nodes = list(self.nodes.values())
        self.switch = Switch(world, nodes)
        self.stacked = StackedControlPlane(world, self.switch, self.nodes, layout) if layout.control_plane else None
        self.api = ApiServer(world, self.switch, self.stacked)
        self.control_plane = ControlPlane(world, self.api, self.nodes, layout)
        self.packet_path = PacketPath(world, self.switch, self.control_plane)
        self.gossip = Gossip(world, self.switch, nodes)
        self._bfd = BfdNetwork(world, self.switch)
        self.routers: dict[IPAddress, Router] = {}
        self.pools = {mode: self._new_pool(mode) for mode in plan.modes_of(layout)}
        self.services: list[Service] = []
        self._install()
        self.start_controller()
        for node in nodes:
            if node in self.control_plane.nodes:
                self.boot(node)
            else:
                node.power_off()

    def _new_pool(self, mode: str) -> Pool:
        network = plan.network_of(mode, self.layout)
        peer = plan.MODES[mode].peer
        if peer is None:
            return Pool(mode, network, None)
        router = Router(self.world, self.switch, self._bfd, peer, network, list(self.nodes.values()))
        if self.layout.default_hold_time:
            router.hold_time_s = DEFAULT_HOLD_TIME_S
        self.routers[plan.peer_address(mode, self.layout)] = router
        return Pool(mode, network, router)

    def _install(self) -> None:
        for name in ("default", SYSTEM):
            self.api.create("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
        for document in plan.configuration(self.layout):
            self.configure(document)
        for ip in self.layout.ips:
            for workload in ip.workloads:
                health_port = FIRST_HEALTH_PORT + len(self.services)
                self.services.append(Service(ip, workload, self.pools[ip.mode], health_port))
                self._write_service(self.services[-1])
        if self.layout.has_ingress:
            self.api.create(SERVICES, plan.backend_service(self.layout.backends))

    # What a user does.

    def configure(self, document: Document) -> None:
        """Create or update one of MetalLB's custom resources."""
        plural = resource_of(document["kind"]).plural
        self.api.apply(f"/apis/{document['apiVersion']}/namespaces/{SYSTEM}/{plural}", document)

    def write_pool(self, pool: Pool) -> None:
        self.configure(plan.pool(pool.mode, renumbered=pool.renumbered))
        self.configure(plan.advertisement(pool.mode, self.layout, {node.name for node in pool.deselected}))
        for service in self.services:
            service.addresses = plan.external_ips(service.ip, renumbered=service.pool.renumbered)
        self.world.changed()

    def add_peer(self, *, refuses: bool) -> None:
        """Create a BGPPeer for a router that has none yet, if one is left."""
        unused = [mode for mode in plan.OTHER_ROUTER if plan.peer_address(mode, self.layout) not in self.routers]
        if not unused:
            return
        router = self._new_pool(unused[0]).router
        if refuses:
            router.refuses += self.nodes.values()
        for document in plan.peer_documents(unused[0], router.peer, self.layout):
            self.configure(document)

    def services_on(self, host: int) -> list[Service]:
        return [service for service in self.services if service.ip.host == host]

    def edit(self, service: Service, **changes: object) -> None:
        """Change fields of a Service's `ip`."""
        service.ip = msgspec.structs.replace(service.ip, **changes)
        self._write_service(service)
        self.world.note(service.name, f"is now {service.ip.policy}{' with direct server return' * service.ip.direct}")

    def _write_service(self, service: Service) -> None:
        document = plan.service(service.ip, service.workload)
        document["metadata"]["annotations"].setdefault(DIRECT_RETURN, None)
        document["spec"]["healthCheckNodePort"] = service.health_port if service.ip.policy == "Local" else None
        document["spec"]["clusterIPs"] = list(map(str, service.cluster_ips))
        self.api.apply(SERVICES, document)

    def start_controller(self) -> None:
        self.controller = start_controller(self.world, self.api, self.switch.outsiders["cp"])

    def power_off(self, node: Node) -> None:
        self.world.note(node.name, "loses power")
        if self.stacked is not None and node.kubelet.shutting_down:
            self.stacked.shut_down(node)
        node.power_off()
        node.kube_proxy.rules = {}
        node.kube_proxy.synced = False
        self.switch.changed()

    def boot(self, node: Node, kube_proxy_late_s: float = 0, *, reuses_ips: bool = False) -> None:
        self.control_plane.renew_sandboxes(node, reuses_ips=reuses_ips)
        if not node.powered:
            node.booted_at = self.world.now
        node.powered = True
        if self.stacked is not None:
            self.stacked.boot(node)
        health_port = self.layout.proxy_health_port
        node.kube_proxy = KubeProxy(
            self.world, self.api, self.control_plane, node, late_s=kube_proxy_late_s, health_port=health_port
        )
        node.kubelet = Kubelet(self.world, self.api, self.control_plane, node, self._start_container)
        self.world.note(node.name, "boots")
        self.switch.changed()

    def _start_container(self, pod: Pod) -> Container:
        if pod.workload == INGRESS:
            return IngressContainer(self.world, pod, self.api, self.control_plane, self.packet_path)
        if pod.workload != SPEAKER:
            return ServerContainer(self.world, pod)
        node = pod.node
        place = Place(self.world, self.switch, self.packet_path, node, node.start_process(SPEAKER))
        node.speaker = SpeakerContainer(pod, Sidecar(place, self.routers, self._bfd), self.api, self.gossip, self._flags)
        return node.speaker
