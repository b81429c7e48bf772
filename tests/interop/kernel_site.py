"""The simulated cluster (tests/support/simulated_cluster/) with real nft and conntrack, each in its node's network namespace.

A program runs while the clock stands still, so a busy machine causes no false alarm among the speakers. A Pod is a pair of
sockets on its node, and two rules drop what kube-proxy would.
"""

from __future__ import annotations

import asyncio
import dataclasses
import socket
import subprocess
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from config.model import IPAddress
from metallb_py.kernel.host import NftTable
from metallb_py.kernel.netfilter import conntrack, ruleset
from metallb_py.kernel.netfilter.ruleset import Kind, Ruleset
from metallb_py.kernel.netfilter.table import Table
from metallb_py.kernel.netlink import vxlan
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.steering import guard_rules
from speaker.steering.forwarding.lap.rules import KINDS
from speaker.steering.forwarding.tunnel import rules
from speaker.steering.forwarding.tunnel.layout import Layout as TunnelLayout
from speaker.steering.forwarding.tunnel.state import DEVICE, GATEWAYS, gateway_of, sender_of
from speaker.steering.forwarding.tunnel.state import PORT as TUNNEL_PORT
from tests.interop.steered import FAMILY, inside, name, nft, run
from tests.support.networks.hosts import namespaces
from tests.support.simulated_cluster import netfilter, plan, tunnel
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.scripts.controls import Controls
from tests.support.simulated_cluster.scripts.segment import SERVING, subject_of
from tests.support.simulated_cluster.scripts.services import PORT, Services
from tests.support.simulated_cluster.story import Ip, Layout
from tests.support.virtual_time import Gate

CLIENTS = range(32, 48)
PROXY = """flush ruleset; table inet proxy {
    set none4 { typeof ip daddr; }; set none6 { typeof ip6 daddr; }
    chain input { type filter hook input priority 0; ct state invalid drop
        ct state new ip daddr @none4 drop; ct state new ip6 daddr @none6 drop; }; }"""


def client_address(version: int, number: int) -> IPAddress:
    return FIRST.address("client", version) + number


@dataclass(eq=False)
class App:
    """Dual-stack Services that share their IPs. Unless they are `local`, every node leads to a Pod."""

    ips: tuple[IPAddress, IPAddress]
    services: list[str] = field(default_factory=list)
    pods: Counter[str] = field(default_factory=Counter)
    local: bool = True
    direct: bool = False


class KernelSite:
    """Change `apps` or `maintenance`, and call publish(). `rejections` is how many of each node's next transactions fail."""

    mode = "layer2"
    reset_after_s = 7
    """By then the connections of a dead node get a reset."""

    @classmethod
    def layout(cls, nodes: int) -> Layout:
        """Its Service only brings the mode's pool and router. It gets no IP, because no controller runs."""
        return Layout(nodes=nodes, recommended=True, ips=(cls._ip(65),), web_on=())

    @classmethod
    def _ip(cls, host: int) -> Ip:
        return Ip(host=host, mode=cls.mode, policy="Cluster", workloads=("web",))

    def __init__(self, controls: Controls, patch: pytest.MonkeyPatch, stack: ExitStack) -> None:
        self.controls = controls
        self.nodes = controls.cluster.nodes
        self.apps = [App(plan.external_ips(self._ip(host))) for host in (100, 101)]
        self.maintenance: set[str] = set()
        self.rejections: Counter[str] = Counter()
        self.listeners: dict[socket.socket, str] = {}
        self._ips = [ip for app in self.apps for ip in app.ips]
        self._services = Services(controls.cluster)
        self._published: list[str] = []
        self._first_hops: dict[IPAddress, Node] = {}
        self._stack = stack
        patch.setattr(asyncio, "create_subprocess_exec", self._execute)
        patch.setattr("speaker.steering.forwarding.lap.rules.SHORT_LEASE_S", 600)  # The kernel's clock is not virtual.
        patch.setattr(tunnel, "Device", _NodeTunnel)
        stack.enter_context(namespaces(*map(name, (*self.nodes, "client"))))
        self._build_client()
        for node in controls.nodes:
            self._build_node(node)
        switch = controls.cluster.switch
        switch.attach(switch.outsiders["client"], FIRST, self._hear)

    def _build_client(self) -> None:
        sources = (client_address(version, number) for number in CLIENTS for version in FAMILY)
        routes = "; ".join(f"ip route add {ip} dev eth0" for ip in self._ips)
        run("client", f"ip link add eth0 address 02:00:00:00:01:ff up type bridge mcast_snooping 0; {_add(sources)}; {routes}")

    def _build_node(self, node: Node) -> None:
        peer = f"name eth0 address {_mac(node)} netns {name(node.name)}"
        run("client", f"ip link add {node} master eth0 up type veth peer {peer}")
        settings = "sysctl -q net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2"
        settings += " net.ipv4.tcp_max_tw_buckets=0"  # A Pod's closed sockets would outlast it.
        settings += " net.netfilter.nf_conntrack_udp_timeout=600"  # One step can take long on a busy machine.
        own_ips = _add(FIRST.address(node.name, version) for version in FAMILY)
        external_ips = "; ".join(f"ip address add {ip} dev lo nodad" for ip in self._ips)
        run(node.name, f"{settings}; {own_ips}; ip link set eth0 up; {external_ips}")
        nft(node.name, PROXY)
        for ip in self._ips:
            for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
                listener = self._stack.enter_context(self.open(node.name, ip.version, kind))
                listener.bind((str(ip), PORT))
                self.listeners[listener] = node.name
            listener.listen()
        modelled = netfilter.host_kernel(self.controls.world, self.controls.cluster.switch, node)

        def open_table(kind: Kind) -> NftTable:
            return self._open_table(kind, modelled.open_table(kind))

        node.quirks.kernel = dataclasses.replace(modelled, open_table=open_table, conntrack=conntrack)
        node.quirks.health_check = lambda _: SERVING

    def _open_table(self, kind: Kind, modelled: NftTable) -> NftTable:
        if kind is guard_rules.KIND:
            return modelled
        if kind in KINDS.values():
            return _LapTable(self._stack, kind, modelled)
        return _NodeTable(self._stack, kind)

    def open(self, host: str, version: int, kind: int) -> socket.socket:
        with inside(host):
            return socket.socket(FAMILY[version], kind | socket.SOCK_NONBLOCK)

    def note(self, text: str) -> None:
        self.controls.world.note("SCRIPT", text)

    async def _execute(self, *command: str, **options: Any) -> SimpleNamespace:
        node = _this_node()
        await asyncio.sleep(self.controls.world.chance("program", node).uniform(0.003, 0.02))
        if command[1:] == ("--terse", "--file=-") and self.rejections[node]:
            self.rejections[node] -= 1
            command = ("nft", "delete table netdev missing")
        done = _in_kernel(node, partial(subprocess.run, command, check=False, **options))
        output = asyncio.StreamReader()
        output.feed_data(done.stdout)
        output.feed_eof()
        return SimpleNamespace(returncode=done.returncode, stdout=output, wait=partial(asyncio.sleep, 0, done.returncode))

    def publish(self) -> None:
        """The speakers learn of a change at different times."""
        self.controls.set_maintenance(*(node for node in self.controls.nodes if node.name in self.maintenance))
        for app in self.apps:
            annotations = {DIRECT_RETURN: "true" if app.direct else None}
            # The Pods' IPs do not exist here. Without a port, no speaker redirects to them when another node dies.
            pods = list(app.pods.elements())
            for service in app.services:
                self._services.write(service, app.ips, ready=(), without_port=pods, local=app.local, annotations=annotations)
        current = [service for app in self.apps for service in app.services]
        for service in self._published:
            if service not in current:
                self._services.delete(service)
        self._published = current

    def set_pods(self, app: App, node: str, count: int) -> None:
        """Scale an app on a node, and do what its kube-proxy would."""
        app.pods[node] = count
        verbs = ("add", "delete") if count else ("add",)
        nft(node, "; ".join(f"{verb} element inet proxy none{ip.version} {{ {ip} }}" for ip in app.ips for verb in verbs))
        if not count:
            run(node, "; ".join(f"conntrack --delete --proto=udp --orig-dst={ip} || true" for ip in app.ips))

    def _hear(self, frame: bytes) -> None:
        ip, mac = subject_of(frame)
        if mac is not None and ip in self._ips:
            node, _ = self.controls.cluster.switch.port_of(mac)
            self._send_to(ip, node)

    def _send_to(self, ip: IPAddress, node: Node) -> None:
        if self._first_hops.get(ip) is not node:
            self.note(f"the client sends {ip} to {node}")
            self._first_hops[ip] = node
            Context().run(run, "client", f"ip neighbour replace {ip} lladdr {_mac(node)} dev eth0")


class RoutedKernelSite(KernelSite):
    """BGP advertises the IPs. The client sends each IP to one of the router's next hops."""

    mode = "bgp-graceful"
    reset_after_s = 14

    def rehash(self) -> None:
        router = self.controls.cluster.pools[self.mode].router
        for ip in self._ips:
            if next_hops := router.next_hops.get(ip):
                self._send_to(ip, self.controls.chance.choice(next_hops))


class _NodeTable(Table):
    """Its sockets are in the namespace of its speaker's node, and close when that speaker is killed or the test ends."""

    def __init__(self, stack: ExitStack, kind: Kind) -> None:
        super().__init__(kind)
        self._node = _this_node()
        Gate.of_context.get().at_exit.append(self.close)
        stack.callback(self.close)

    def contains(self, name: str, number: int) -> bool:
        return _in_kernel(self._node, partial(super().contains, name, number))

    def _bind(self) -> socket.socket:
        return _in_kernel(self._node, super()._bind)


class _LapTable(_NodeTable):
    """The model gets the same rules, with which it answers the tests of the tunnel."""

    def __init__(self, stack: ExitStack, kind: Kind, modelled: NftTable) -> None:
        super().__init__(stack, kind)
        self._modelled = modelled

    async def load(self, rules: Ruleset) -> None:
        await super().load(rules)
        await self._modelled.load(rules)


class _NodeTunnel(tunnel.Device):
    """The model answers the speakers' tests, and a real tunnel carries the clients' packets."""

    async def configure(self, layout: TunnelLayout) -> int:
        await super().configure(layout)
        node = _this_node()

        def set_up() -> int:
            index = vxlan.ensure_device(DEVICE, TUNNEL_PORT, layout.ip)
            vxlan.set_identity(index, sender_of(layout.mac))
            vxlan.set_filters(index, {link.index for _, link in layout.arrivals}, untag=False)
            vxlan.set_up(index)
            vxlan.set_peers(index, layout.peers)
            for version in layout.versions:
                vxlan.set_gateways(index, GATEWAYS[version], {gateway_of(mac, version): mac for mac in layout.peers})
            script = ruleset.script(rules.DELIVERY, ruleset.Outline(), rules.delivery(layout, index))
            nft(node, f"add table {rules.DELIVERY}\nflush table {rules.DELIVERY}\n{script}")
            return index

        return _in_kernel(node, set_up)


def _this_node() -> str:
    """Return the node of the simulated process that is running."""
    node, _ = Gate.of_context.get().name.split()
    return node


def _in_kernel(node: str, call: Callable[[], Any]) -> Any:
    """Make a call in a node's namespace, outside the simulated process, which may open no real socket itself."""
    with inside(node):
        return Context().run(call)


def _mac(node: Node) -> str:
    return node.macs[FIRST].hex(":")


def _add(ips: Iterable[IPAddress]) -> str:
    prefixes = (f"{ip}/24" if ip.version == 4 else f"{ip}/64 nodad" for ip in ips)
    return "; ".join(f"ip address add {prefix} dev eth0" for prefix in prefixes)
