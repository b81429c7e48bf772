"""A client and many nodes on one bridge, as network namespaces. Each node has the tunnel, the lap's rules and all IPs."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
from collections.abc import Sequence
from contextlib import AsyncExitStack
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final

from config.model import AddressRange, InterfaceName, NodeName
from lab.network import namespaces
from lab.network.setns import inside
from lab.paths import LabError
from metallb_py.kernel.netfilter.table import Table
from speaker.decide.world import Link, Node
from speaker.steering.forwarding.lap import rules
from speaker.steering.forwarding.lap.ips import History
from speaker.steering.forwarding.lap.nodes import Order
from speaker.steering.forwarding.tunnel.device import VxlanDevice
from speaker.steering.forwarding.tunnel.layout import Layout, TunnelExit
from speaker.steering.forwarding.tunnel.state import mac_of

LAN: Final = IPv4Network("192.0.2.0/24")
POOL: Final = IPv4Network("203.0.113.0/28")
PORT: Final = 80
_CLIENT: Final = "client"
_SWITCH: Final = "switch"
_LINK: Final = InterfaceName("eth0")


def _namespace(host: str) -> str:
    return f"lap{os.getpid()}-{host}"


def _ip(host: str, *commands: str) -> None:
    with inside(_namespace(host)):
        subprocess.run(("ip", "-batch", "-"), input="\n".join(commands), text=True, check=True)


class Connection:
    """A client's TCP connection. It opens with its first question."""

    def __init__(self, client: socket.socket, address: IPv4Address) -> None:
        self._socket = client
        self._address = address
        self._is_open = False

    async def ask(self) -> str:
        """Return the name of the node that serves it. Raise OSError if it is reset."""
        loop = asyncio.get_running_loop()
        if not self._is_open:
            await loop.sock_connect(self._socket, (str(self._address), PORT))
            self._is_open = True
        await loop.sock_sendall(self._socket, b"?")
        return (await loop.sock_recv(self._socket, 64)).decode()


class _Server(asyncio.Protocol):
    """Answers everything with its node's name."""

    def __init__(self, node: NodeName, stack: AsyncExitStack) -> None:
        self._node = node
        self._stack = stack

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.WriteTransport)
        self._transport = transport
        self._stack.callback(transport.abort)

    def data_received(self, data: bytes) -> None:
        self._transport.write(self._node.encode())


class Network:
    """Call build() first; `stack` removes everything. The IPs move from the node `previous` to the `hub`."""

    wire: socket.socket
    """Sends frames from the client's interface."""

    def __init__(self, stack: AsyncExitStack, size: int) -> None:
        self._stack = stack
        self._nodes = tuple(NodeName(f"n{number}") for number in range(size))
        self._ips: dict[str, IPv4Address] = {host: LAN[1 + number] for number, host in enumerate((_CLIENT, *self._nodes))}
        self._layouts: dict[NodeName, Layout] = {}
        self._tables: dict[NodeName, Table] = {}
        self.hub = self._nodes[0]
        self.others = self._nodes[1:]
        self.previous = self._nodes[-1]
        self.to_hub = self._mac(self.hub) + self._mac(_CLIENT)

    def _mac(self, host: str) -> bytes:
        return b"\x02\x00" + self._ips[host].packed

    async def build(self) -> None:
        """Create the hosts, and start the servers."""
        if os.geteuid() != 0:
            raise LabError("this benchmark needs root")
        for host in (_SWITCH, *self._ips):
            namespaces.create(_namespace(host))
            self._stack.callback(namespaces.remove, _namespace(host))
        ports = []
        for host in self._ips:
            peer = f"{_LINK} address {self._mac(host).hex(':')} netns {_namespace(host)}"
            ports.append(f"link add to-{host} master br0 up type veth peer {peer}")
        _ip(_SWITCH, "link add br0 up type bridge", *ports)
        for host, address in self._ips.items():
            _ip(host, "link set lo up", f"address add {address}/{LAN.prefixlen} dev {_LINK}", f"link set {_LINK} up")
        self._open_wire()
        for node in self._nodes:
            await self._set_up(node)
        for node in (self.hub, self.previous):
            await self._serve(node)

    def _open_wire(self) -> None:
        with inside(_namespace(_CLIENT)):
            Path("/proc/sys/net/ipv4/ip_forward").write_text("0", encoding="ascii")  # Replies to the flood end here.
            self.wire = self._stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
            self.wire.bind((_LINK, 0))

    async def _set_up(self, node: NodeName) -> None:
        _ip(node, f"route add local {POOL} dev lo", f"route add default via {self._ips[_CLIENT]}")
        macs = {other: mac_of(Node(other)) for other in self._nodes if other != node}
        device = VxlanDevice(lambda _: None)
        self._stack.push_async_callback(device.close, remove=False)
        self._tables[node] = Table(rules.KINDS[4])
        self._stack.callback(self._tables[node].close)
        with inside(_namespace(node)):  # No other task runs yet, so this may wait.
            link = Link(socket.if_nametoindex(_LINK), _LINK, self._mac(node))
            peers = {mac: self._ips[other] for other, mac in macs.items()}
            arrivals = (TunnelExit(AddressRange(POOL[0], POOL[-1]), link),)
            layout = Layout(self._ips[node], mac_of(Node(node)), peers, arrivals, macs=macs, entries=(link,))
            self._layouts[node] = layout
            await device.configure(layout)
            answering = rules.render(rules.ONLY_ANSWERS, layout, 4)
            await self._tables[node].check(answering)
            await self._tables[node].load(answering)

    async def _serve(self, node: NodeName) -> None:
        with inside(_namespace(node)):
            listener = socket.create_server(("", PORT))
            sink = self._stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        sink.bind(("", PORT))
        server = await asyncio.get_running_loop().create_server(lambda: _Server(node, self._stack), sock=listener)
        self._stack.callback(server.close)

    async def steer(self, address: IPv4Address, history: History, asked_for_udp: Sequence[NodeName]) -> None:
        """Give the hub the rules for an IP. The other nodes only answer it."""
        everyone = frozenset(self.others)
        lap = rules.Lap({address: history}, Order(self.others, tuple(asked_for_udp), everyone, everyone, everyone))
        with inside(_namespace(self.hub)):  # The servers, which may run meanwhile, open no sockets of their own.
            await self._tables[self.hub].load(rules.render(lap, self._layouts[self.hub], 4))
        self.renew()

    def renew(self) -> None:
        """Renew the leases of the lap's rules. Call it every few seconds."""
        for table in self._tables.values():
            table.renew()

    def unsettle(self, address: IPv4Address) -> None:
        """Tell the hub's rules that an IP has moved."""
        self._tables[self.hub].send(address.packed)

    def route(self, address: IPv4Address, node: NodeName) -> None:
        """Let the client send an IP's packets to a node."""
        _ip(_CLIENT, f"route replace {address} via {self._ips[node]}")

    def connection(self, address: IPv4Address) -> Connection:
        """Return a new connection of the client."""
        return Connection(self._stack.enter_context(namespaces.tcp_socket(_namespace(_CLIENT))), address)
