"""The guard's rules in a real kernel: what leaves a node that gets stray packets, forwarding checks and traces.

The peer plays the gateway, the clients and another speaker. Behind the node's `pod0` are a Pod, or a virtual machine.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import ExitStack, closing
from ipaddress import ip_address, ip_interface
from typing import Final

import pytest
from msgspec.structs import replace
from scapy.layers.inet import TCP
from scapy.layers.inet6 import IPv6  # noqa: F401 - Lets Ether dissect both IP families.
from scapy.layers.l2 import Ether

from config.model import IPAddress
from lab.network.setns import inside
from lab.waiting import until
from metallb_py.kernel.netfilter.table import Table
from metallb_py.kernel.packets import syn, trace
from speaker.decide.world import Link
from speaker.health.forwarding_check.probe_sockets import ProbeSockets
from speaker.health.forwarding_check.probes import Syn
from speaker.health.forwarding_check.targets import ProbeGroup
from speaker.steering import guard_rules
from tests.support.builders_speaker import a_config, a_link, a_pool
from tests.support.networks.hosts import ip, namespaces, nft, sysctl

pytestmark = pytest.mark.needs("root", "nft")

NODE, PEER, POD = (f"guard-{os.getpid()}-{role}" for role in ("node", "peer", "pod"))
NODE_MAC: Final = bytes.fromhex("020000000011")
PEER_MAC: Final = bytes.fromhex("020000000001")
POD_MAC: Final = bytes.fromhex("020000000099")
PREFIXES: Final = {
    4: {"lan": "192.0.2.", "second": "198.51.100.", "pods": "198.18.0.", "pool": "203.0.113.", "clients": "198.19.0."},
    6: {
        "lan": "2001:db8:1::",
        "second": "2001:db8:2::",
        "pods": "2001:db8:3::",
        "pool": "2001:db8:4::",
        "clients": "2001:db8:5::",
    },
}
OPEN: Final = 80
IN_HOST_NETWORK: Final = 81
REJECTED: Final = 82
CLOSED: Final = 514
LAST: Final = 9999
ETH_P_ALL: Final = 3


class Site:
    """One IP family of it. A Service has the pool's IP 10, and 11 is unassigned."""

    def __init__(self, version: int, stack: ExitStack) -> None:
        self.version = version
        self.stack = stack
        self.vip = self.at("pool", 10)
        self.own = self.on("lan", 11)
        self.client = self.at("clients", 7)
        self.table = Table(guard_rules.KIND)
        self.links = [a_link("eth0", mac=NODE_MAC, subnets=(self.own.network,), gateways=(self.at("lan", 1),))]
        self._family = socket.AF_INET if version == 4 else socket.AF_INET6
        stack.callback(self.table.close)
        for name in (NODE, PEER):
            sysctl(name, "ipv4/conf/all/rp_filter", 0)
            sysctl(name, "ipv4/conf/default/rp_filter", 0)
        sysctl(NODE, "ipv4/ip_forward" if version == 4 else "ipv6/conf/all/forwarding", 1)
        ip(NODE, f"link add eth0 address {NODE_MAC.hex(':')} type veth peer eth0 address {PEER_MAC.hex(':')} netns {PEER}")
        ip(NODE, f"link add pod0 type veth peer eth0 address {POD_MAC.hex(':')} netns {POD}")
        ip(PEER, f"address add {self.on('lan', 1)} dev eth0; link set eth0 up")
        ip(POD, f"address add {self.on('pods', 2)} dev eth0; link set eth0 up; route add default via {self.at('pods', 1)}")
        ip(NODE, f"address add {self.on('pods', 1)} dev pod0; link set pod0 up")
        self.configure("eth0")
        family = "ip" if version == 4 else "ip6"
        rules = f"""{family} daddr {self.vip} tcp dport {{ {OPEN}, {REJECTED} }} dnat {family} to {self.at("pods", 2)}
            {family} daddr {self.vip} tcp dport {IN_HOST_NETWORK} dnat {family} to {self.own.ip}"""
        nft(NODE, f"table inet proxy {{ chain services {{ type nat hook prerouting priority -100; {rules}; }}; }}")
        nft(NODE, f"table inet deny {{ chain pods {{ type filter hook forward priority 0; tcp dport {REJECTED} reject; }}; }}")
        for name, port in ((POD, OPEN), (NODE, IN_HOST_NETWORK)):
            with inside(name):
                stack.enter_context(socket.create_server(("", port), family=self._family))

    def at(self, network: str, host: int) -> IPAddress:
        return ip_address(f"{PREFIXES[self.version][network]}{host}")

    def on(self, network: str, host: int):
        return ip_interface(f"{self.at(network, host)}/{24 if self.version == 4 else 64}")

    def configure(self, uplink: str) -> None:
        ip(NODE, f"address add {self.own} dev {uplink}; link set {uplink} up; route replace default via {self.at('lan', 1)}")
        ip(NODE, f"neighbor replace {self.at('lan', 1)} dev {uplink} lladdr {PEER_MAC.hex(':')}")
        ip(NODE, f"neighbor replace {self.at('pods', 2)} dev pod0 lladdr {POD_MAC.hex(':')}")

    async def guard(self, ips: Iterable[IPAddress] | None = None) -> None:
        config = a_config(pools=(a_pool(first=str(self.at("pool", 1)), last=str(self.at("pool", 99))),))
        rules = guard_rules.render(config, self.links, [self.own], [NODE_MAC])
        filled = replace(rules, elements=guard_rules.elements([self.vip] if ips is None else list(ips)), refilled=rules.sets)
        with inside(NODE):
            await self.table.check(rules)
            await self.table.load(filled)

    def flow(self, source: IPAddress, port: int, target: IPAddress | None = None, mac: bytes = NODE_MAC) -> syn.Flow:
        return syn.Flow(PEER_MAC, mac, source, target or self.vip, 40000, port)

    def stray(self, target: IPAddress | None = None, mac: bytes = NODE_MAC) -> bytes:
        return syn.syn_frame(self.flow(self.client, CLOSED, target, mac), 1)

    def tap(self, namespace: str, interface: str) -> socket.socket:
        with inside(namespace):
            tap = self.stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK))
            tap.bind((interface, ETH_P_ALL))
        return tap

    async def sources(self, frame: bytes, *, sent_on=(PEER, "eth0"), seen_on=(PEER, "eth0")) -> set[IPAddress]:
        """Send a frame, and return the source IPs of the TCP segments and ICMP errors that arrive because of it.

        A last packet, which the node routes on, shows that the frame is done with.
        """
        sender = self.tap(*sent_on)
        receiver = self.tap(*seen_on)
        stranger = self.at("clients", 99)
        last = frame[:12] + syn.syn_frame(self.flow(stranger, LAST, self.at("pool", 11)), 1)[12:]
        sources = set()

        def has_last() -> bool:
            sender.send(last)
            sources.update(self._read_sources(receiver))
            return stranger in sources

        sender.send(frame)
        await until(has_last, "the last packet")
        return sources - {stranger}

    def _read_sources(self, receiver: socket.socket) -> Iterable[IPAddress]:
        while True:
            try:
                frame, (_, ethertype, direction, *_) = receiver.recvfrom(2048)
            except BlockingIOError:
                return
            if direction == socket.PACKET_OUTGOING:
                continue
            if ethertype == 0x0800 and (frame[23] == 6 or frame[34] in {3, 11}):
                yield ip_address(frame[26:30])
            elif ethertype == 0x86DD and (frame[20] == 6 or (frame[20] == 58 and frame[54] in {1, 3})):
                yield ip_address(frame[22:38])

    def add_second_link(self, **facts) -> Link:
        ip(NODE, f"link add eth1 address {NODE_MAC.hex(':')} type veth peer eth1 address {PEER_MAC.hex(':')} netns {PEER}")
        ip(PEER, "link set eth1 up")
        ip(NODE, f"address add {self.on('second', 11)} dev eth1; link set eth1 up")
        return a_link("eth1", 3, mac=NODE_MAC, subnets=(self.on("second", 11).network,), **facts)


@pytest.fixture(params=[4, 6], ids=["IPv4", "IPv6"])
async def site(request: pytest.FixtureRequest) -> AsyncIterator[Site]:
    with namespaces(NODE, PEER, POD), ExitStack() as stack:
        yield Site(request.param, stack)


async def test_a_packet_to_a_closed_port_ends_at_the_node_while_a_service_has_the_ip(site: Site) -> None:
    assert await site.sources(site.stray()) == {site.client}
    await site.guard()
    assert await site.sources(site.stray()) == set()
    assert await site.sources(site.stray(site.at("pool", 12))) == {site.client}, "the rest of the pool is spared"
    assert await site.sources(syn.syn_frame(site.flow(site.client, OPEN), 1)) == {site.vip}

    site.table.close()
    site.table = Table(guard_rules.KIND)  # The next speaker's.
    site.stack.callback(site.table.close)
    await site.guard([site.at("pool", 12)])
    assert await site.sources(site.stray(site.at("pool", 12))) == set()
    assert site.client in await site.sources(site.stray())


async def connect(site: Site, port: int) -> None:
    """Connect from the peer's own IP, so that the node also sends it redirects."""
    ip(PEER, f"route replace {site.vip} via {site.own.ip}")
    sysctl(PEER, f"ipv{site.version}/conf/eth0/accept_redirects", 0)
    with inside(PEER):
        client = socket.socket(socket.AF_INET if site.version == 4 else socket.AF_INET6)
    with client:
        client.setblocking(False)
        await asyncio.wait_for(asyncio.get_running_loop().sock_connect(client, (str(site.vip), port)), 30)


async def test_a_connection_to_a_closed_port_is_refused_at_the_syn_that_is_repeated_after_three_seconds(site: Site) -> None:
    await site.guard()
    began_at = time.monotonic()
    with pytest.raises(ConnectionRefusedError):
        await connect(site, CLOSED)
    assert guard_rules.REFUSE_AFTER_MS / 1000 < time.monotonic() - began_at < 7


async def test_a_connection_opens_if_the_proxy_gets_its_rule_after_the_first_syn(site: Site) -> None:
    await site.guard()
    connecting = asyncio.create_task(connect(site, CLOSED))
    await until(lambda: "expires" in nft(NODE, f"list set {guard_rules.KIND} known-syns"), "the first SYN")
    family = "ip" if site.version == 4 else "ip6"
    pod = site.at("pods", 2) if site.version == 4 else f"[{site.at('pods', 2)}]"
    nft(NODE, f"add rule inet proxy services {family} daddr {site.vip} tcp dport {CLOSED} dnat {family} to {pod}:{OPEN}")
    await connecting


async def test_only_a_syn_is_refused_and_the_reset_comes_from_the_external_ip(site: Site) -> None:
    await site.guard()
    nft(NODE, f"add element {guard_rules.KIND} known-syns {{ 1 timeout 1h }}")
    for flags in ("A", "SA", "FA", "R"):
        segment = Ether(site.stray())
        segment[TCP].flags = flags
        del segment[TCP].chksum
        assert await site.sources(bytes(segment)) == set()
    assert await site.sources(site.stray()) == {site.vip}


async def test_a_syn_that_the_proxy_drops_is_not_refused(site: Site) -> None:
    """kube-proxy does that for a client outside the source ranges, and for a `Local` Service until it has a Pod here."""
    await site.guard()
    nft(NODE, f"add element {guard_rules.KIND} known-syns {{ 1 timeout 1h }}")
    nft(NODE, f"add rule inet deny pods tcp dport {CLOSED} drop")
    assert await site.sources(site.stray()) == set()


async def test_without_refusals_a_repeated_syn_is_dropped(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    render = guard_rules.render
    monkeypatch.setattr(guard_rules, "render", lambda *inputs: guard_rules.without_refusals(render(*inputs)))
    await site.guard()
    nft(NODE, f"add element {guard_rules.KIND} known-syns {{ 1 timeout 1h }}")
    assert await site.sources(site.stray()) == set()


async def test_refusals_are_rate_limited(site: Site) -> None:
    await site.guard()
    numbers = range(1, 2001)
    nft(NODE, f"add element {guard_rules.KIND} known-syns {{ {', '.join(f'{number} timeout 1h' for number in numbers)} }}")
    nft(NODE, "table inet test { chain c { type filter hook output priority 0; tcp flags rst counter; }; }")
    sender = site.tap(PEER, "eth0")
    began_at = time.monotonic()
    for number in numbers:
        sender.send(syn.syn_frame(site.flow(site.client, CLOSED), number))
    resets = int(nft(NODE, "list table inet test").split("packets ")[1].split()[0])
    assert 0 < resets <= guard_rules.REFUSALS_PER_S * (1 + time.monotonic() - began_at)


async def test_the_rules_end_with_their_lease(site: Site) -> None:
    await site.guard()
    nft(NODE, f"flush set {guard_rules.KIND} lease")
    assert await site.sources(site.stray()) == {site.client}


@pytest.mark.parametrize("is_uplink", [True, False])
async def test_a_packet_from_a_second_link_is_dropped_only_if_that_is_an_uplink(site: Site, *, is_uplink: bool) -> None:
    site.links.append(site.add_second_link(gateways=(site.at("second", 1),) if is_uplink else ()))
    await site.guard()
    assert await site.sources(site.stray(), sent_on=(PEER, "eth1")) == (set() if is_uplink else {site.client})


async def test_a_node_still_routes_to_the_segment_of_the_pool(site: Site) -> None:
    link = site.add_second_link()
    site.links.append(replace(link, subnets=(site.on("pool", 98).network,)))
    ip(NODE, f"address add {site.on('pool', 98)} dev eth1")
    for host in (10, 11):
        ip(NODE, f"neighbor add {site.at('pool', host)} dev eth1 lladdr {PEER_MAC.hex(':')}")
    await site.guard()
    assert await site.sources(site.stray(), seen_on=(PEER, "eth1")) == {site.client}


async def test_an_ip_that_is_routed_into_a_pod_is_spared(site: Site) -> None:
    ip(NODE, f"route add {site.on('pool', 0).network} via {site.at('pods', 2)}")
    await site.guard()
    assert site.client in await site.sources(site.stray(), seen_on=(POD, "eth0"))


async def test_an_endpoint_with_the_ip_of_another_service_is_spared(site: Site) -> None:
    family = "ip" if site.version == 4 else "ip6"
    other = site.at("pool", 12)
    nft(NODE, f"add rule inet proxy services {family} daddr {site.vip} tcp dport {CLOSED} dnat {family} to {other}")
    await site.guard([site.vip, other])
    assert await site.sources(site.stray()) == {site.client}


async def test_a_bridge_passes_its_virtual_machines_frames_and_guards_its_own(site: Site) -> None:
    ip(NODE, f"link add br0 address {NODE_MAC.hex(':')} type bridge nf_call_iptables 1 nf_call_ip6tables 1 mcast_snooping 0")
    ip(NODE, "address flush dev eth0; link set eth0 master br0; link set pod0 master br0")
    site.configure("br0")
    site.links = [replace(site.links[0], name="br0")]
    await site.guard()
    assert await site.sources(site.stray()) == set()
    assert site.client in await site.sources(site.stray(mac=POD_MAC), seen_on=(POD, "eth0"))


@pytest.mark.parametrize(
    ("port", "without", "guarded"),
    [(OPEN, "vip", "node"), (IN_HOST_NETWORK, "vip", "node"), (REJECTED, "vip", None), (CLOSED, "peer", None)],
)
async def test_a_check_is_answered_from_the_nodes_ip_or_not_at_all(site: Site, port: int, without: str, guarded: str) -> None:
    addresses = {"vip": {site.vip}, "node": {site.own.ip}, "peer": {site.at("lan", 1)}, None: set()}
    flow = site.flow(site.at("lan", 1), port)
    assert await site.sources(syn.syn_frame(flow, syn.CHECK_SEQUENCE)) == addresses[without]
    await site.guard([])  # The node has not heard of the Service yet.
    assert await site.sources(syn.syn_frame(replace(flow, source_port=40001), syn.CHECK_SEQUENCE)) == addresses[guarded]


async def test_a_check_of_an_older_speaker_is_answered_as_before(site: Site) -> None:
    await site.guard()
    assert await site.sources(syn.syn_frame(site.flow(site.at("lan", 1), OPEN), 12345)) == {site.vip}


@pytest.mark.parametrize("port", [OPEN, IN_HOST_NETWORK])
@pytest.mark.parametrize("is_guarded", [False, True])
async def test_a_trace_gets_no_answer(site: Site, port: int, *, is_guarded: bool) -> None:
    if is_guarded:
        await site.guard()
    flow = replace(site.flow(site.at("lan", 1), port), source_port=trace.SOURCE_PORT)
    assert await site.sources(trace.frame(flow, trace.TCP)) == (set() if is_guarded else {site.vip})


async def test_a_client_with_the_source_port_of_traces_is_served(site: Site) -> None:
    await site.guard()
    flow = replace(site.flow(site.at("lan", 1), IN_HOST_NETWORK), source_port=trace.SOURCE_PORT)
    assert await site.sources(syn.syn_frame(flow, 1)) == {site.vip}


async def test_checks_pass_a_stateful_firewall_and_only_for_a_served_port(site: Site) -> None:
    """The firewall is a bridge in front of the peer, as a hypervisor's is."""
    rule = "meta l4proto tcp ct state invalid drop"
    ip(PEER, "address flush dev eth0; link set eth0 address 02:00:00:00:00:02")
    ip(PEER, "link add wall type bridge nf_call_iptables 1 nf_call_ip6tables 1 mcast_snooping 0")
    ip(PEER, f"link add port type veth peer speaker address {PEER_MAC.hex(':')}")
    ip(PEER, "link set eth0 master wall; link set port master wall up; link set wall up")
    nft(PEER, f"table inet wall {{ chain passing {{ type filter hook forward priority 0; {rule}; }}; }}")
    speaker = f"{PEER}-speaker"
    site.stack.enter_context(namespaces(speaker))
    ip(PEER, f"link set speaker netns {speaker}")
    ip(speaker, f"address add {site.on('lan', 1)} dev speaker; link set speaker up")
    await site.guard()
    group = ProbeGroup("", a_link("speaker", mac=PEER_MAC), site.at("lan", 1), {"node": site.own.ip}, frozenset())
    closed, served = (Syn(group, "node", NODE_MAC, "default/web", site.vip, port) for port in (CLOSED, OPEN))
    answered = {}

    async def is_answered() -> bool:
        with inside(speaker):
            sockets.send([closed, served])
            await asyncio.sleep(0.1)
            answered.update(sockets.collect().answered)
        return served in answered

    with closing(ProbeSockets()) as sockets:
        await until(is_answered, "an answer to a check")
    assert answered == {served: NODE_MAC}
