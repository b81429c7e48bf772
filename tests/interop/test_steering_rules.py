"""Traffic steering's rules in the kernel: a client and three nodes on a bridge. tests/cluster has them beside kube-proxy."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import struct
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import ip_address

import pytest
from pyroute2 import netns

from config.model import InterfaceName, IPAddress
from lab.waiting import until
from memberlist.effects import Cause, Joined, Left, Member
from memberlist.messages import State
from speaker.steering import conntrack, ruleset, support
from speaker.steering.hosts import Hosts
from speaker.steering.ruleset import Chains, Frontend, Hop
from speaker.steering.table import Table
from tests.interop.cable import ip, namespaces

pytestmark = pytest.mark.needs("root")

HOSTS = {"a": 1, "b": 2, "c": 3, "client": 4}
FAMILY = {4: socket.AF_INET, 6: socket.AF_INET6}


class Network:
    """The client's packets for `vip` arrive at node a."""

    def __init__(self, version: int) -> None:
        self.version = version
        self.vip = self.address(99)
        self.errors: list[str] = []
        self.tables = {node: Table(version, self.errors.append) for node in "abc"}
        self.sockets = ExitStack()

    def address(self, number: int) -> IPAddress:
        return ip_address(f"192.0.2.{number}" if self.version == 4 else f"2001:db8::{number}")

    def hop(self, node: str) -> Hop:
        return Hop(InterfaceName("eth0"), self.address(HOSTS[node]), frozenset([bytes([2, 0, 0, 0, 0, HOSTS[node]])]))

    async def load(self, node: str, chains: Chains) -> None:
        with inside(node):
            self.tables[node].load(chains)
        await self.tables[node].loaded()
        assert not self.errors

    def udp(self, host: str, port: int = 0) -> socket.socket:
        with inside(host):
            made = self.sockets.enter_context(socket.socket(FAMILY[self.version], socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
        made.bind(("", port))
        return made

    def arrives(self, sender: socket.socket, receiver: socket.socket) -> str:
        """Send a datagram to the IP; return the source address of one that has arrived."""
        sender.sendto(b"x", (str(self.vip), 53))
        with suppress(BlockingIOError):
            return str(receiver.recvfrom(1)[1][0])
        return ""


def name(host: str) -> str:
    return f"lbst{os.getpid()}{host}"


@contextmanager
def inside(host: str) -> Iterator[None]:
    netns.pushns(name(host))
    try:
        yield
    finally:
        netns.popns()


def nft(host: str, *words: str) -> str:
    return ip("netns", "exec", name(host), "nft", *words)


@pytest.fixture(params=[4, 6])
async def net(request: pytest.FixtureRequest) -> AsyncIterator[Network]:
    net = Network(request.param)
    with namespaces(*map(name, (*HOSTS, "sw"))), net.sockets:
        ip("-n", name("sw"), "link", "add", "br0", "up", "type", "bridge")
        for host, number in HOSTS.items():
            peer = f"peer name eth0 address 02:00:00:00:00:0{number} netns {name(host)}"
            ip("-n", name("sw"), *f"link add name to-{host} master br0 up type veth {peer}".split())
            settings = ("ipv4.ip_forward=1", "ipv6.conf.all.forwarding=1", "ipv6.conf.eth0.accept_dad=0")
            ip("netns", "exec", name(host), "sysctl", *(f"net.{one}" for one in settings))
            ip("-n", name(host), "address", "add", f"{net.address(number)}/{24 if net.version == 4 else 64}", "dev", "eth0")
            ip("-n", name(host), "link", "set", "eth0", "up")
        ip("-n", name("client"), "neighbour", "add", str(net.vip), "lladdr", "02:00:00:00:00:01", "dev", "eth0")
        yield net
        for table in net.tables.values():
            table.close()
            table.reap()


@pytest.mark.parametrize(("previous", "arrivals"), [({"a": "b", "b": "a"}, 2), ({"a": "b", "b": "c", "c": "a"}, 4)])
async def test_a_packet_that_no_node_knows_does_not_loop(net: Network, previous: dict[str, str], arrivals: int) -> None:
    for node, other in previous.items():
        await net.load(node, ruleset.previous_owners(net.version, {net.vip: (net.hop(other),)}, loose=True))
        for chain, priority in (("arrived", -300), ("stayed", 0)):
            hook = f"type filter hook prerouting priority {priority}; tcp dport 80 counter name {chain}"
            nft(node, f"table inet test {{ counter {chain} {{}}; chain {chain} {{ {hook}; }}; }}")

    def counted(counter: str) -> int:
        listed = (json.loads(nft(node, "--json", f"list counter inet test {counter}")) for node in previous)
        return sum(one["nftables"][1]["counter"]["packets"] for one in listed)

    with inside("client"), socket.socket(FAMILY[net.version], socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
        raw.sendto(struct.pack("!HHIIBBHI", 40000, 80, 1, 1, 5 << 4, 0x11, 1000, 0), (str(net.vip), 0))  # FIN, ACK
    await until(lambda: counted("stayed") == 1, "a node to keep the packet")
    assert counted("arrived") == arrivals


def kube_proxy(net: Network, endpoint: IPAddress) -> None:
    family = ruleset.FAMILY[net.version]
    rule = f"{family} daddr {net.vip} dnat to {endpoint}"
    nft("a", f"table {family} proxy {{ chain services {{ type nat hook prerouting priority -100; {rule}; }}; }}")


async def test_udp_flows_reach_all_live_endpoints_masqueraded_and_old_flows_after_their_deletion(net: Network) -> None:
    dead, live = net.udp("b", 53), [net.udp("b", 5353), net.udp("c", 53), net.udp("c", 5353)]
    frontend, old = Frontend(net.vip, "udp", 53), net.udp("client")
    kube_proxy(net, net.address(2))
    await until(lambda: bool(net.arrives(old, dead)), "the flow to reach its first endpoint")

    backends = ((net.address(2), 5353), (net.address(3), 53), (net.address(3), 5353))
    await net.load("a", ruleset.live_endpoints(net.version, {frontend: backends}))
    for one in live:
        await until(lambda: net.arrives(net.udp("client"), one) == str(net.address(1)), "a new flow to arrive")  # noqa: B023

    await net.load("a", ruleset.live_endpoints(net.version, {frontend: ((net.address(3), 54),)}))
    with inside("a"):
        await conntrack.delete_udp_flows([(frontend, net.address(2))])
    last = net.udp("c", 54)
    await until(lambda: bool(net.arrives(old, last)), "the old flow to move")


async def test_rules_stop_matching_without_renewal_and_go_with_their_process(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ruleset, "LEASE_S", 1)
    kube_proxy(net, net.address(2))
    usual = net.udp("b", 53)
    await net.load("a", ruleset.live_endpoints(net.version, {Frontend(net.vip, "udp", 53): ((net.address(3), 53),)}))
    await until(lambda: bool(net.arrives(net.udp("client"), usual)), "the rules to stop matching")
    assert ruleset.NAME in nft("a", "list tables")
    await net.load("a", {})
    await until(lambda: ruleset.NAME not in nft("a", "list tables"), "the table to go")


async def test_only_packets_since_the_rule_was_added_count_as_clients(net: Network) -> None:
    others = ruleset.previous_owners(net.version, {net.vip: (net.hop("b"),)}, loose=True)
    counting = {**others, **ruleset.clients(net.version, [InterfaceName("eth0")], [net.vip])}
    await net.load("a", counting)
    net.udp("client").sendto(b"x", (str(net.vip), 53))
    await until(lambda: "packets 1 " in nft("a", "list counters"), "the packet to arrive")
    await net.load("a", counting)
    assert net.tables["a"].client_packets == 1
    await net.load("a", others)
    await net.load("a", counting)
    assert net.tables["a"].client_packets == 0


async def test_a_node_that_was_cut_off_forgets_the_others_silence_when_the_first_one_is_back(net: Network) -> None:
    hosts = Hosts(lambda: None)
    b, c = (Member(node, net.address(HOSTS[node]), 7946, b"", State.DEAD, 1) for node in "bc")
    ip("-n", name("sw"), "link", "set", "to-a", "nomaster")
    with inside("a"):
        async with asyncio.TaskGroup() as group:
            probing = group.create_task(hosts.run())
            for member in (b, c):
                hosts.on_event(Left(member, Cause.FAILED, "a"))
            await until(lambda: len(hosts.silent_since) == 2, "the hosts to be silent")
            hosts.on_event(Joined(b))
            assert not hosts.silent_since
            probing.cancel()


async def test_the_support_check_passes_and_leaves_nothing_or_names_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    with namespaces(name("a")), inside("a"):
        assert await support.kernel_obstacle(4) == await support.kernel_obstacle(6) == ""
        assert not nft("a", "list ruleset")
        assert await support.proxy_obstacle() == support.NO_KUBE_PROXY
        ip("link", "add", support.CALICO_EBPF_LINK, "type", "veth")
        assert "Calico" in await support.proxy_obstacle()
        monkeypatch.setattr("speaker.steering.table.ENVIRONMENT", {"PATH": "/nonexistent"})
        assert "cannot run nft" in await support.kernel_obstacle(4)
