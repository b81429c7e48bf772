"""Redirects of connections to a Pod's own IP, in the kernel.

The Pods are on a bridge in each node, joined by VXLAN as with Flannel.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from ipaddress import ip_address

import pytest

from lab.waiting import until
from metallb_py.kernel.netfilter import conntrack
from metallb_py.kernel.netfilter.flows import Client, Frontend, Translation
from metallb_py.kernel.netfilter.table import Table
from speaker.steering.avoidance import avoid_rules
from tests.interop.steered import HOSTS, NODES, Network, count, counted, inside, name, nft, run
from tests.support.networks.hosts import namespaces

pytestmark = pytest.mark.needs("root", "nft", "conntrack")

PODS = {"ingress": ("a", 2), "other": ("a", 3), "near": ("a", 4), "far": ("b", 2), "lost": ("c", 2)}
PORT = 8080


class Overlay:
    def __init__(self, net: Network) -> None:
        self.net = net
        self.family = "ip" if net.version == 4 else "ip6"
        self._table = Table(avoid_rules.KIND)
        self._length = 24 if net.version == 4 else 64

    def address(self, subnet: int, number: int):
        return ip_address(f"198.18.{subnet}.{number}" if self.net.version == 4 else f"2001:db8:198:{subnet}::{number}")

    def ip(self, pod: str):
        node, number = PODS[pod]
        return self.address(HOSTS[node], number)

    def build(self) -> None:
        self.net.stack.enter_context(namespaces(*map(name, PODS)))
        for node in NODES:
            self._build_node(node)
        for pod, (node, _) in PODS.items():
            run(pod, "sysctl -q net.ipv6.conf.default.accept_dad=0")
            run(node, f"ip link add {pod} master cni0 up type veth peer name eth0 netns {name(pod)}")
            gateway = self.address(HOSTS[node], 1)
            run(pod, f"ip address add {self.ip(pod)}/{self._length} dev eth0; ip link set eth0 up")
            run(pod, f"ip route add default via {gateway}")

    def _build_node(self, node: str) -> None:
        number = HOSTS[node]
        commands = [
            "sysctl -q net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1",
            f"ip link add cni0 address 02:00:00:00:01:0{number} up type bridge mcast_snooping 0",
            f"ip address add {self.address(number, 1)}/{self._length} dev cni0",
            f"ip link add tunnel up type vxlan id 1 dstport 8472 local {self.net.address(number)}",
            f"ip address add {self.address(0, number)}/{self._length} dev tunnel",
        ]
        for peer in (HOSTS[other] for other in NODES if other != node):
            commands.append(f"bridge fdb append 00:00:00:00:00:00 dev tunnel dst {self.net.address(peer)}")
            commands.append(f"ip route add {self.address(peer, 0)}/{self._length} via {self.address(0, peer)}")
        run(node, "; ".join(commands))

    async def redirect_to(self, pod: str) -> None:
        backends = {Frontend(self.ip("lost"), "tcp", PORT): ((self.ip(pod), PORT),)}
        await self.net.load("a", self._table, avoid_rules.render(backends, pairs=[(self.ip("ingress"), self.ip("lost"))]))

    def renew(self) -> None:
        with inside("a"):
            self._table.renew()

    def listen(self, pod: str, port: int = PORT) -> socket.socket:
        listener = self.net.open(pod)
        listener.bind(("", port))
        listener.listen()
        return listener

    async def connect(self, client: str, listener: socket.socket) -> tuple[socket.socket, socket.socket]:
        """Connect to the lost Pod's IP; return both ends once this listener has accepted the connection."""
        loop = asyncio.get_running_loop()
        outgoing = self.net.open(client)
        self.renew()
        await loop.sock_connect(outgoing, (str(self.ip("lost")), listener.getsockname()[1]))
        accepted, _ = await loop.sock_accept(listener)
        return outgoing, self.net.stack.enter_context(accepted)


@pytest.fixture(params=[4, 6])
async def overlay(request: pytest.FixtureRequest) -> AsyncIterator[Overlay]:
    net = Network(request.param)
    with net.stack:
        net.build()
        made = Overlay(net)
        made.build()
        yield made


@pytest.mark.parametrize("replacement", ["near", "far"])
async def test_only_the_client_and_the_port_are_redirected_and_the_source_stays(overlay: Overlay, replacement: str) -> None:
    await overlay.redirect_to(replacement)
    _, accepted = await overlay.connect("ingress", overlay.listen(replacement))
    assert accepted.getpeername()[0] == str(overlay.ip("ingress"))

    at_lost_pod = overlay.listen("lost")
    for client in ("other", "a", "far"):
        await overlay.connect(client, at_lost_pod)
    await overlay.connect("ingress", overlay.listen("lost", PORT + 1))


async def test_a_network_policy_judges_the_replacement(overlay: Overlay) -> None:
    """CNIs enforce policies in the forward hook."""
    denial = f"{overlay.family} daddr {overlay.ip('far')} tcp dport {PORT} counter name denied drop"
    nft("a", f"table inet test {{ counter denied {{}}; chain rules {{ type filter hook forward priority 0; {denial}; }}; }}")
    count("a", "to-lost", f"{overlay.family} daddr {overlay.ip('lost')}", hook="forward")
    await overlay.redirect_to("far")
    overlay.net.open("ingress").connect_ex((str(overlay.ip("lost")), PORT))
    await until(lambda: counted("a", "denied"), "the policy to drop the connection")
    assert counted("a", "to-lost") == 0


async def test_deleting_the_clients_flows_resets_its_open_connections_and_no_others(overlay: Overlay) -> None:
    loop = asyncio.get_running_loop()
    at_lost_pod = overlay.listen("lost")
    pooled, pooled_server = await overlay.connect("ingress", at_lost_pod)
    await overlay.connect("other", at_lost_pod)
    await overlay.redirect_to("far")
    pooled.send(b"x")
    assert await loop.sock_recv(pooled_server, 1) == b"x"

    run("c", "ip link set eth0 down")
    with inside("a"):
        await conntrack.delete_flows([(Client(overlay.ip("ingress"), "tcp", PORT), overlay.ip("lost"))])
    assert f"src={overlay.ip('other')} " in run("a", "conntrack --dump --proto=tcp")
    overlay.renew()
    pooled.send(b"x")
    with pytest.raises(ConnectionResetError):
        await loop.sock_recv(pooled, 1)


async def test_a_redirected_connection_is_reset_when_its_replacement_is_lost_in_turn(overlay: Overlay) -> None:
    await overlay.redirect_to("far")
    pooled, _ = await overlay.connect("ingress", overlay.listen("far"))
    overlay.listen("lost")  # Its node is back.
    await overlay.redirect_to("lost")

    run("b", "ip link set eth0 down")
    with inside("a"):
        await conntrack.delete_flows([(Client(overlay.ip("ingress"), "tcp", PORT), overlay.ip("far"))])
    pooled.send(b"x")
    with pytest.raises(ConnectionResetError):
        await asyncio.get_running_loop().sock_recv(pooled, 1)


async def test_the_flows_of_a_redirect_are_found_and_deleted_while_an_older_connection_survives(overlay: Overlay) -> None:
    loop = asyncio.get_running_loop()
    await overlay.redirect_to("lost")
    older, older_server = await overlay.connect("ingress", overlay.listen("lost"))
    await overlay.redirect_to("far")
    redirected, _ = await overlay.connect("ingress", overlay.listen("far"))
    await overlay.redirect_to("lost")

    with inside("a"):
        assert await conntrack.translations() == {Translation(str(overlay.ip("lost")), PORT, str(overlay.ip("far")))}
        await conntrack.delete_flows([(Frontend(overlay.ip("lost"), "tcp", PORT), overlay.ip("far"))])
    older.send(b"x")
    assert await loop.sock_recv(older_server, 1) == b"x"
    redirected.send(b"x")
    with pytest.raises(ConnectionResetError):
        await loop.sock_recv(redirected, 1)
