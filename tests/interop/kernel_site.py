"""Whole speakers in virtual time (tests/simulation), whose nft and conntrack are real, each in its node's network namespace.

A program runs while the clock stands still, so a busy machine causes no false alarm among the speakers. A Pod is a pair of
sockets on its node, and two rules drop what kube-proxy would.
"""

from __future__ import annotations

import asyncio
import socket
import subprocess
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from ipaddress import ip_address
from types import SimpleNamespace

from msgspec.structs import replace

from config.model import EXCLUDE_LABEL
from lab.network import setns
from metallb_kernel.netfilter.table import Table
from speaker.decide.shares import DIRECT_RETURN
from tests.interop.cable import namespaces
from tests.interop.steered import FAMILY, name, nft, run
from tests.simulation.routed import Router, with_bgp
from tests.simulation.speakers import Host, this_host
from tests.simulation.steered import SteeredSite
from tests.unit.speaker.objects import advertisement, endpoints, node, pool, service

CLIENTS = range(16, 32)
PROXY = """flush ruleset; table inet proxy {
    set none4 { typeof ip daddr; }; set none6 { typeof ip6 daddr; }
    chain input { type filter hook input priority 0; ct state invalid drop
        ct state new ip daddr @none4 drop; ct state new ip6 daddr @none6 drop; }; }"""


def address(version: int, number: int):
    return ip_address("192.0.2.0" if version == 4 else "2001:db8:1::") + number


def mac(host: Host) -> str:
    return f"02:00:00:00:01:{host.number:02x}"


@dataclass(eq=False)
class App:
    """Dual-stack Services that share their IPs. Unless they are `local`, every node leads to a Pod."""

    number: int
    services: list[str] = field(default_factory=list)
    pods: Counter[str] = field(default_factory=Counter)
    local: bool = True
    direct: bool = False

    @property
    def ips(self) -> list:
        return [address(version, self.number) for version in FAMILY]


class KernelSite(SteeredSite):
    """Change `apps` or `maintenance`, and call publish(). `rejections` is how many of each node's next transactions fail."""

    dual_stack = True
    reset_after_s = 7
    """By then the connections of a dead node get a reset."""

    def __init__(self, size: int, seed: int, patch, stack: ExitStack) -> None:
        super().__init__(size, seed, patch)
        self.apps, self.maintenance, self.rejections = [App(100), App(101)], set(), Counter()
        self.listeners: dict[socket.socket, str] = {}
        self._stack = stack
        self._use_namespaces(patch)
        stack.enter_context(namespaces(*map(name, (*self.hosts, "client"))))
        run("client", f"ip link add eth0 address 02:00:00:00:01:ff up type bridge mcast_snooping 0; {_add('eth0', CLIENTS)}")
        for host in self.hosts.values():
            self._build(host)

    def _build(self, host: Host) -> None:
        peer = f"name eth0 address {mac(host)} netns {name(host.name)}"
        run("client", f"ip link add {host.name} master eth0 up type veth peer {peer}")
        ips = [ip for app in self.apps for ip in app.ips]
        settings = "sysctl -q net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2 net.ipv6.conf.eth0.accept_dad=0"
        settings += " net.ipv4.tcp_max_tw_buckets=0"  # A Pod's closed sockets would outlast it.
        settings += " net.netfilter.nf_conntrack_udp_timeout=600"  # One step can take long on a busy machine.
        own = "; ".join(f"ip address add {ip} dev lo nodad" for ip in ips)
        run(host.name, f"{settings}; {_add('eth0', [host.number])}; ip link set eth0 up; {own}")
        nft(host.name, PROXY)
        for ip in ips:
            for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
                listener = self._stack.enter_context(self.open(host.name, ip.version, kind))
                listener.bind((str(ip), 80))
                self.listeners[listener] = host.name
            listener.listen()

    def open(self, host: str, version: int, kind: int) -> socket.socket:
        with setns.inside(name(host)):
            return socket.socket(FAMILY[version], kind | socket.SOCK_NONBLOCK)

    def netfilter(self, kernel):
        return kernel

    def _use_namespaces(self, patch) -> None:
        def on_this_node(function):
            def call(*arguments):
                with setns.inside(name(this_host().name)):
                    return function(*arguments)

            return call

        patch.setattr(asyncio, "create_subprocess_exec", self._execute)
        patch.setattr(Table, "_bind", on_this_node(Table._bind))
        patch.setattr(Table, "contains", on_this_node(Table.contains))
        patch.setattr("speaker.steering.forwarding.forward_rules.LINGER_MS", 10)  # The kernel's clock is not virtual.

    async def _execute(self, *command: str, **options) -> SimpleNamespace:
        host = this_host().name
        await asyncio.sleep(self.chance.uniform(0.003, 0.02))
        if command[1:] == ("--terse", "--file=-") and self.rejections[host]:
            self.rejections[host] -= 1
            command = ("nft", "delete table netdev missing")
        with setns.inside(name(host)):
            done = subprocess.run(command, check=False, **options)  # noqa: ASYNC221 - the clock stands still
        output = asyncio.StreamReader()
        output.feed_data(done.stdout)
        output.feed_eof()
        return SimpleNamespace(returncode=done.returncode, stdout=output, wait=partial(asyncio.sleep, 0, done.returncode))

    def objects(self, stores) -> list:
        lan, services, slices = pool("lan", "192.0.2.100/31"), [], []
        lan.document["spec"]["addresses"].append(f"{address(6, 100)}/127")
        for app, one in ((each, key) for each in self.apps for key in each.services):
            spec = {"externalTrafficPolicy": "Local" if app.local else "Cluster", "ports": [{"protocol": "UDP", "port": 80}]}
            metadata = {"annotations": {DIRECT_RETURN: "true"} if app.direct else {}}
            services.append(service(one, *map(str, app.ips), spec=spec, metadata=metadata))
            for version in FAMILY:
                found = endpoints(*app.pods.elements(), name=f"{one}-{version}", of=one)
                pods = tuple(replace(pod, addresses=(str(address(version, n)),)) for n, pod in enumerate(found.endpoints, 200))
                slices.append(replace(found, address_type=f"IPv{version}", endpoints=pods))
        return [
            (stores.nodes, [node(one, {EXCLUDE_LABEL: ""} if one in self.maintenance else {}) for one in self.hosts]),
            (stores.pools, [lan]),
            (stores.advertisements, [advertisement("all")]),
            (stores.services, services),
            (stores.slices, slices),
        ]

    def publish(self) -> None:
        """The speakers learn of a change at different times."""

        def deliver(speaker) -> None:
            for store, views in self.objects(speaker.api.stores):
                store.replace(views, repr)
            speaker.context.dirty.set()

        for host in self.hosts.values():
            self.loop.call_later(self.chance.uniform(0, 0.2), deliver, host.speaker)

    def set_pods(self, app: App, host: str, count: int) -> None:
        """Scale an app on a node, and do what its kube-proxy would."""
        app.pods[host] = count
        verbs = ("add", "delete") if count else ("add",)
        nft(host, "; ".join(f"{verb} element inet proxy none{ip.version} {{ {ip} }}" for ip in app.ips for verb in verbs))
        if not count:
            run(host, "; ".join(f"conntrack --delete --proto=udp --orig-dst={ip} || true" for ip in app.ips))

    def claims(self, ip, host: Host) -> None:
        if self.owner.get(ip) is not host:
            self.note(f"the client sends {ip} to {host.name}")
            self.owner[ip] = host
            run("client", f"ip neighbour replace {ip} lladdr {mac(host)} dev eth0")


class RoutedKernelSite(KernelSite):
    """BGP advertises the IPs. The client plays the router, and sends each IP to one of the nodes that advertise it."""

    reset_after_s = 14
    rehashes = True

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._router = Router(self)

    def objects(self, stores) -> list:
        return with_bgp(super().objects(stores), stores)

    def rehash(self) -> None:
        if not self.rehashes:
            return
        for app in self.apps:
            for ip in app.ips:
                if next_hops := self._router.next_hops(ip):
                    self.claims(ip, self.chance.choice(next_hops))


def _add(device: str, numbers) -> str:
    prefixes = (f"{address(version, one)}/{24 if version == 4 else '64 nodad'}" for one in numbers for version in FAMILY)
    return "; ".join(f"ip address add {one} dev {device}" for one in prefixes)
