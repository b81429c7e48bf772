"""The simulation's interpreter of nftables rules against the kernel: both get the same table of the lap, and the same packets.

Node a has the table. A packet's length is its number, by which the test knows what has become of it.
"""

from __future__ import annotations

import random
import socket
from collections.abc import AsyncIterator
from contextlib import suppress
from ipaddress import ip_address
from itertools import product
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from scapy.layers import inet, inet6
from scapy.layers.l2 import Ether

from config.model import IPAddress
from lab.waiting import until
from metallb_py.kernel.netfilter.flows import Flow
from metallb_py.kernel.netfilter.ruleset import Kind
from metallb_py.kernel.netfilter.table import Table
from speaker.steering.forwarding.lap import rules
from speaker.steering.forwarding.lap.ips import History
from speaker.steering.forwarding.lap.nodes import Order
from speaker.steering.forwarding.tunnel.messages import Message
from speaker.steering.forwarding.tunnel.state import DEVICE, gateway_of, sender_of
from tests.interop.steered import NODES, Network, inside, mac, nft, run
from tests.support.simulated_cluster import nftables
from tests.support.simulated_cluster.nftables import CLIENT_TTL, Copy, Packet

pytestmark = pytest.mark.needs("root", "nft", "conntrack")

ETH_P_ALL = 3
ROUNDS = 10
PACKETS_PER_ROUND = 120
OBSERVER = """table inet observer {
    set stayed { typeof meta length; flags dynamic; size 9999; }
    chain after-the-lap { type filter hook prerouting priority -150; th dport { 53, 80 } add @stayed { meta length } drop; }
}"""
"""It drops each packet, so conntrack knows only the flows that the test creates."""


class Comparison:
    """Gives both a random table, and then random packets."""

    def __init__(self, net: Network, chance: random.Random) -> None:
        self.net = net
        self.chance = chance
        self.ips = [net.address(number) for number in range(90, 96)]
        client = net.address(2, remote=True)
        frontends = product(self.ips, ("tcp", "udp"), (53, 80))
        flows = (Flow(protocol, "", client, chance.randrange(1024, 65536), ip, port) for ip, protocol, port in frontends)
        self.packets = [Packet(flow) for flow in flows]
        self.known = chance.sample(self.packets, len(self.packets) // 3)
        self.senders = {host: self._packet_socket(host, DEVICE) for host in "bc"}
        self.senders["router"] = self._packet_socket("router", "eth0")
        self.tap = self._packet_socket("a", DEVICE, ETH_P_ALL)
        self.copies: dict[int, Copy] = {}
        nft("a", OBSERVER)
        for node in "bc":
            nft(node, "table inet sink { chain arriving { type filter hook prerouting priority -500; drop; }; }")
        run("a", "sysctl -q net.netfilter.nf_conntrack_tcp_be_liberal=1 net.netfilter.nf_conntrack_udp_timeout=600")
        run("a", "; ".join(_create_entry(packet.flow) for packet in self.known))

    def _packet_socket(self, host: str, interface: str, protocol: int = 0) -> socket.socket:
        with inside(host):
            made = self.net.stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK))
            made.bind((interface, protocol))
        return made

    def _random_lap(self) -> rules.Lap:
        chance = self.chance

        def peers() -> tuple[str, ...]:
            return tuple(chance.sample("bc", chance.choice((0, 1, 2, 2, 2))))

        def by_bucket() -> tuple[str, ...]:
            return tuple(chance.choices(NODES, k=256))

        def history() -> History:
            previous = chance.choice(((), (chance.choice(NODES),), by_bucket()))
            return History(previous, chance.choice(((), by_bucket())), by_client=chance.random() < 0.3)

        order = Order(peers(), peers(), frozenset(peers()), frozenset(peers()), frozenset(peers()))
        return rules.Lap({ip: history() for ip in self.ips[1:]}, order, disowned=frozenset(chance.sample(self.ips, 1)))

    async def load(self, expired_lease: str | None) -> nftables.Table:
        """Give the kernel a new table, and return the simulation's."""
        net = self.net
        kind = rules.KINDS[net.version]
        lap = self._random_lap()
        content = rules.render(lap, net.layouts["a"], net.version)
        # The simulation's clock stands still, so nothing may expire in the kernel either.
        heard = content.sets["heard"].replace(f"timeout {rules.HEARD_S}s", "timeout 600s")
        await net.load_lap("a", replace(content, sets={**content.sets, "heard": heard}))
        nft("a", f"flush map {kind} found; flush set {kind} heard; flush set {kind} unsettled; flush set inet observer stayed")
        if expired_lease:
            nft("a", f"flush set {kind} {expired_lease}")

        if expired_lease == "lease":
            kind = replace(kind, lease_s=0)
        if expired_lease == "short_lease":
            content = replace(content, leases={"short_lease": 0})
        model = nftables.Table(kind, SimpleNamespace(now=0), self.chance)
        model.commit(content)
        for ip in self.chance.sample(self.ips, 3):
            net.tables["a"].send(ip.packed)
            model.update("unsettled", int(ip))
        return model

    async def compare(self, model: nftables.Table) -> None:
        """After each packet, wait for what the simulation expects. In the end, nothing else may have happened."""
        self.copies = {}
        expected: dict[int, tuple[bool, Copy | None]] = {}
        descriptions = {}
        for length in range(100, 100 + PACKETS_PER_ROUND):
            packet, frame, sender = self._random_packet(length)
            descriptions[length] = f"{packet.flow} {packet.flag} TTL {packet.ttl} from {sender}, known: {packet.is_known}"
            stays = model.run("hook prerouting", packet) is nftables.ACCEPT
            expected[length] = (stays, packet.copy)
            self.senders[sender].send(frame)
            if any(expected[length]):
                await until(lambda: self._has_reached(length, expected[length]), descriptions[length])  # noqa: B023
        for length, outcome in expected.items():
            assert self._outcome(length) == outcome, descriptions[length]

    def _random_packet(self, length: int) -> tuple[Packet, bytes, str]:
        """Return a packet that has arrived in the simulation, its frame, and the host that is to send that."""
        packet = self.chance.choice(self.packets)
        flow = packet.flow
        packet.reset(self.chance.choice(("syn", "ack", "ack")) if flow.protocol == "tcp" else "")
        if self.chance.random() < 0.4:
            sender = "router"
            ethernet = Ether(src=mac("router"), dst=mac("a"))
            packet.ttl = self.chance.choice((CLIENT_TTL, CLIENT_TTL, CLIENT_TTL, self.chance.choice(list(Message))))
        else:
            sender = self.chance.choice("bc")
            ethernet = Ether(src=sender_of(self.net.layouts[sender].mac).hex(":"), dst=self.net.layouts["a"].mac.hex(":"))
            packet.ttl = self.chance.choice(list(Message))
        is_tunneled = sender != "router"
        is_test = is_tunneled and packet.ttl <= Message.TEST
        interface = DEVICE if is_tunneled and packet.ttl <= Message.HINT else "eth0"
        packet.arrive(interface, bytes.fromhex(ethernet.src.replace(":", "")), is_known=packet in self.known and not is_test)

        addresses = {"src": str(flow.client), "dst": str(flow.address)}
        ttl = int(packet.ttl)
        headers = inet.IP(ttl=ttl, **addresses) if packet.version == 4 else inet6.IPv6(hlim=ttl, **addresses)
        ports = {"sport": flow.client_port, "dport": flow.port}
        headers /= inet.TCP(flags=packet.flag[0].upper(), **ports) if packet.flag else inet.UDP(**ports)
        return packet, bytes(ethernet / headers / bytes(length - len(headers))), sender

    def _has_reached(self, length: int, expected: tuple[bool, Copy | None]) -> bool:
        """Return whether the kernel has done as much as expected, or something else."""
        outcome = self._outcome(length)
        return sum(map(bool, outcome)) >= sum(map(bool, expected))

    def _outcome(self, length: int) -> tuple[bool, Copy | None]:
        """Return whether the kernel has let a packet stay, and the copy that it has sent."""
        version = self.net.version
        with suppress(BlockingIOError):
            while True:
                frame = self.tap.recv(2048)
                if frame[:6] in self.net.layouts["a"].peers and frame[14] >> 4 == version and self._is_ours(frame):
                    ttl = frame[22 if version == 4 else 21]
                    self.copies[len(frame) - 14] = Copy(gateway_of(frame[:6], version), ttl)
        with inside("a"):
            stayed = Table(Kind("inet", 0, 0, "", "observer")).contains("stayed", length)
        return stayed, self.copies.get(length)

    def _is_ours(self, frame: bytes) -> bool:
        destination: IPAddress = ip_address(frame[30:34] if self.net.version == 4 else frame[38:54])
        return destination in self.ips


def _create_entry(flow: Flow) -> str:
    ends = f"--src={flow.client} --dst={flow.address} --sport={flow.client_port} --dport={flow.port}"
    state = "--state=ESTABLISHED --status=SEEN_REPLY,ASSURED" if flow.protocol == "tcp" else ""
    return f"conntrack --create --proto={flow.protocol} {ends} {state} --timeout=600"


@pytest.fixture(params=[4, 6])
async def net(request: pytest.FixtureRequest) -> AsyncIterator[Network]:
    async with Network(request.param).built() as net:
        for node in NODES:
            await net.set_up_tunnel(node)
        yield net


async def test_the_simulation_and_the_kernel_do_the_same_with_each_packet(net: Network) -> None:
    comparison = Comparison(net, random.Random(net.version))  # noqa: S311
    for expired_lease in (*[None] * ROUNDS, "short_lease", "short_lease", "short_lease", "lease"):
        await comparison.compare(await comparison.load(expired_lease))
