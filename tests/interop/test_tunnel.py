"""The tunnel in the real kernel, behind a switch that drops foreign source addresses.

The nodes a, b and c, the switch "sw" and a router are network namespaces (steered.py). Nodes have addresses of one family.
"""

from __future__ import annotations

import asyncio
import socket

import pytest
from scapy.layers import inet, inet6
from scapy.layers.l2 import Ether

from lab.waiting import until
from metallb_py.kernel.netlink import routing
from metallb_py.kernel.netlink.routing import ReturnRoute
from metallb_py.kernel.packets.ip import FOREIGN
from speaker.decide.buckets import ALL
from speaker.decide.world import Node
from speaker.layer2.host.links import LinkWatch
from speaker.steering.forwarding.model.next_hops import Policy, RingLayout
from speaker.steering.forwarding.model.tunnel import DEVICE, PORT, TunnelEnd, TunnelState
from speaker.steering.forwarding.routing.neighbors import Neighbors
from speaker.steering.forwarding.rules import forward_rules
from speaker.steering.forwarding.tunnel import rules
from speaker.steering.forwarding.tunnel.device import VxlanDevice
from speaker.steering.forwarding.tunnel.layout import layout_of
from tests.interop.steered import HOSTS, NODES, Network, ask, ask_udp, count, counted, inside, mac, nft, run
from tests.support.builders_speaker import a_config, a_pool, a_world, an_advertisement
from tests.support.wires import Lines, at_work

pytestmark = pytest.mark.needs("root", "nft")
only_ipv4 = pytest.mark.parametrize("net", [4], indirect=True)


@pytest.fixture(params=[4, 6])
async def net(request):
    network = Network(request.param, with_tunnel=False)
    with network.stack:
        network.build()
        yield network


def prefix(net, number):
    return f"{net.address(number)}/{24 if net.version == 4 else 64}"


class End:
    """One node's real end of the tunnel. `answers` has the MAC addresses that have answered its tests."""

    def __init__(self, net, node):
        self.node = node
        self.answers = []
        self.device = VxlanDevice(self.answers.append)
        self._net = net

    async def configure(self, nodes=NODES, interfaces="eth0 br0 bond0 v20", other_pools=()):
        net = self._net
        with inside(self.node):
            watch = LinkWatch(asyncio.Event(), Lines())
            async with at_work(watch.run()):
                await until(lambda: watch.synced, "the list of interfaces")
            pools = (*other_pools, a_pool("default", str(net.vip), str(net.vip)))
            config = a_config(an_advertisement(interfaces=interfaces), pools=pools)
            known = {node: Node(node, internal_ip=net.address(HOSTS[node])) for node in nodes}
            self.world = a_world(" ".join(nodes), me=self.node, config=config, links=watch.links, node=known)
            layout = layout_of(self.world)
            self.end = TunnelEnd(await self.device.configure(layout), layout.mac)

    async def reaches(self, node):
        def is_answered():
            self.device.ask(self._net.hop(node))
            return self._net.hop(node) in self.answers

        await until(is_answered, f"{node} to answer {self.node}")

    async def forward_to(self, server):
        """Announce the IP here, and forward all connections to another node."""
        net = self._net
        neighbors = Neighbors(self.world)
        neighbors.follow_tunnel(TunnelState(self.end, open_to=frozenset(NODES)))
        next_hops = neighbors.next_hops_by_device(net.vip, RingLayout((((server,), ALL),), all_have_rules=True))
        await net.load(self.node, net.tables[self.node], forward_rules.render({net.vip: Policy(next_hops, has_shares=True)}))
        net.announce(self.node)

    def renew(self):
        with inside(self.node):
            return self.device.renew()

    async def close(self, *, remove):
        with inside(self.node):
            await self.device.close(remove=remove)


@pytest.fixture
async def ends(net):
    made = {node: End(net, node) for node in NODES}
    yield made
    for end in made.values():
        await end.close(remove=False)


async def configure(ends, **options):
    for end in ends.values():
        await end.configure(**options)


async def served(net, **options):
    return await ask(await asyncio.wait_for(net.connect(), 60), **options)


async def test_behind_port_security_and_strict_rp_filter_an_upload_is_forwarded_without_fragments(net, ends):
    family, link_local = ("ip", "0.0.0.0") if net.version == 4 else ("ip6", "fe80::/64, ::")
    foreign = f"{family} saddr != {{ {net.address(1)}, {link_local} }} counter name foreign drop"
    chain = f"type filter hook ingress device to-a priority 0; {foreign}; ether saddr != {mac('a')} counter name foreign drop"
    nft("sw", f"table netdev security {{ counter foreign {{}}; chain port {{ {chain}; }}; }}")
    run("b", "sysctl -q net.ipv4.conf.all.rp_filter=1")
    count("b", "fragments", "ip frag-off & 0x1fff != 0")
    count("b", "on_link", 'iifname "eth0" tcp dport 80')
    await configure(ends)
    await ends["a"].reaches("b")
    await ends["a"].forward_to("b")
    assert await served(net, padding=9000) == "b"
    assert await ask_udp(await net.connect(kind=socket.SOCK_DGRAM), 1350) == "b"
    assert counted("b", "fragments") == 0
    assert counted("b", "on_link") > 0
    assert "packets 0 " in nft("sw", "list counter netdev security foreign")


@pytest.mark.parametrize("mtu", [1400, 9000])
async def test_the_mss_follows_the_mtu_between_the_nodes(net, ends, mtu):
    run("a", f"ip link set eth0 mtu {mtu}")
    await ends["a"].configure()
    headers = 90 if net.version == 4 else 130
    assert f"maxseg size set {mtu - headers}" in nft("a", f"list table {rules.MSS}")


async def test_a_node_with_jumbo_frames_reaches_one_without(net, ends):
    run("a", "ip link set eth0 mtu 9000")
    run("sw", "ip link set to-a mtu 9000; ip link set to-b mtu 9000")
    await configure(ends)
    await ends["a"].reaches("b")
    await ends["a"].forward_to("b")
    assert await served(net, padding=9000) == "b"


async def test_only_packets_for_our_ips_and_this_nodes_mac_address_come_out(net, ends):
    await configure(ends)
    await ends["a"].reaches("b")
    for port in (81, 82):
        count("b", f"to_{port}", f"udp dport {port}")
    intruder = net.open("router", socket.SOCK_DGRAM)
    layer = inet.IP if net.version == 4 else inet6.IPv6

    def inject(to_mac, address, port):
        packet = layer(src=str(net.address(2, remote=True)), dst=str(address)) / inet.UDP(dport=port)
        header = b"\x08\0\0\0" + net.version.to_bytes(3) + b"\0"
        intruder.sendto(header + bytes(Ether(src=mac("router"), dst=to_mac) / packet), (str(net.address(2)), PORT))

    def inject_strays():
        inject(net.hop("b").hex(":"), net.address(2), 81)
        for wrong in (net.hop("c").hex(":"), "ff:ff:ff:ff:ff:ff", "33:33:00:00:00:01", "06:00:00:00:00:02"):
            inject(wrong, net.vip, 81)

    inject_strays()
    inject(net.hop("b").hex(":"), net.vip, 82)
    await until(lambda: counted("b", "to_82"), "the packet that may pass")
    nft("b", f"delete table {rules.DELIVERY}")  # As a firewall's `flush ruleset` does.
    inject_strays()
    intruder.sendto(b"", (str(net.address(2)), 82))
    await until(lambda: counted("b", "to_82") == 2, "a packet that was sent after the others")
    assert counted("b", "to_81") == 0


@only_ipv4
async def test_the_tunnel_outlasts_its_speaker_and_is_removed_in_an_uninstall(net, ends):
    await configure(ends)
    await ends["b"].close(remove=False)
    await ends["a"].reaches("b")
    await ends["a"].forward_to("b")
    assert await served(net) == "b"

    index = ends["b"].end.index
    ends["b"] = End(net, "b")
    await ends["b"].configure()
    assert (ends["b"].end.index, await served(net)) == (index, "b")
    await ends["b"].close(remove=True)
    assert "metallb-py" not in run("b", "ip link; nft list tables")


@only_ipv4
@pytest.mark.parametrize("damage", [f"ip link delete {DEVICE}", f"ip link set {DEVICE} down", "nft flush ruleset"])
async def test_what_another_program_removes_is_noticed_and_restored(net, ends, damage):
    await configure(ends)
    assert ends["b"].renew()
    run("b", damage)
    await until(lambda: not ends["b"].renew(), "the damage to be noticed")
    await ends["b"].configure()
    await ends["b"].reaches("a")
    await ends["a"].forward_to("b")
    assert await served(net) == "b"


async def test_a_node_that_has_left_is_no_peer_any_more(net, ends):
    await ends["a"].configure()
    await ends["a"].configure(nodes="ab")
    assert run("a", f"bridge fdb show dev {DEVICE}").split()[:3] == [net.hop("b").hex(":"), "dst", str(net.address(2))]
    assert net.hop("c").hex(":") not in run("a", "bridge fdb show")


@only_ipv4
async def test_a_port_that_is_in_use_is_named(net, ends):
    net.open("a", socket.SOCK_DGRAM).bind(("", PORT))
    with pytest.raises(OSError, match=f"Address already in use; it needs UDP port {PORT}"):
        await ends["a"].configure()


async def test_packets_come_out_on_a_service_link_without_an_address(net, ends):
    for node in "ab":
        run(node, "ip link add v20 up type veth peer name far; ip link set far up")
    count("b", "on_link", 'iifname "v20" tcp dport 80')
    await ends["a"].configure()
    await ends["b"].configure(interfaces="v20")
    await ends["a"].forward_to("b")
    assert await served(net) == "b"
    assert counted("b", "on_link") > 0


@only_ipv4
async def test_each_pool_comes_out_on_the_link_of_its_subnet(net, ends):
    other = a_pool("other", "192.0.2.90", "192.0.2.91")
    run("b", "ip link add v20 up type veth peer name far; ip link set far up; ip address add 192.0.2.98/30 dev v20")
    run("b", "ip address flush dev eth0; ip address add 192.0.2.2/27 dev eth0; ip route replace default via 192.0.2.4")
    count("b", "on_link", 'iifname "v20" tcp dport 80')
    await configure(ends, other_pools=(other,))
    await ends["a"].forward_to("b")
    assert await served(net) == "b"
    assert counted("b", "on_link") > 0


def move_address(net, node, to):
    own = prefix(net, HOSTS[node])
    run(node, f"ip address flush dev eth0; ip address add {own} dev {to}; ip route replace default via {net.address(4)}")


@only_ipv4
@pytest.mark.kernel("bond")
async def test_nodes_with_a_bond_and_a_bridge_forward_to_each_other(net, ends):
    run("a", "ip link add bond0 type bond mode active-backup; ip link set eth0 down; ip link set eth0 master bond0")
    run("a", "ip link set bond0 up")
    run("b", f"ip link add br0 address {mac('b')} up type bridge; ip link set eth0 master br0")
    for node, link in (("a", "bond0"), ("b", "br0")):
        move_address(net, node, link)
    await configure(ends)
    await ends["a"].forward_to("b")
    assert await served(net) == "b"
    await ends["a"].forward_to("c")
    nft("a", f"delete table {forward_rules.KIND}")
    await ends["b"].forward_to("a")
    assert await served(net) == "a"


@only_ipv4
@pytest.mark.kernel("vlan")
async def test_frames_are_forwarded_that_are_tagged_on_the_port_of_a_vlan_aware_bridge(net, ends):
    run(
        "a",
        f"ip link add br0 address {mac('a')} up type bridge vlan_filtering 1; ip link set eth0 master br0;"
        "bridge vlan add dev eth0 vid 20; bridge vlan add dev br0 vid 20 pvid untagged self",
    )
    move_address(net, "a", "br0")
    run("sw", "ip link set to-a nomaster; ip link add tagged link to-a master br0 up type vlan id 20")
    await configure(ends)
    await ends["a"].forward_to("b")
    assert await served(net) == "b"


async def test_the_return_route_needs_a_default_route_and_a_gateway_that_answers(net):
    async def route_is(expected):
        with inside("a"):
            return await routing.return_route(FOREIGN[net.version]) is expected

    await until(lambda: route_is(ReturnRoute.USABLE), "the kernel to resolve the gateway")
    run("a", f"ip route replace default via {net.address(5)}")
    for _ in range(2):
        assert await route_is(ReturnRoute.UNRESOLVED)
    run("router", f"ip address add {prefix(net, 5)} dev eth0")
    await until(lambda: route_is(ReturnRoute.USABLE), "the gateway to answer")
    for change in ("delete default", "add blackhole default", "replace unreachable default", "replace prohibit default"):
        run("a", f"ip -{net.version} route {change}")
        assert await route_is(ReturnRoute.MISSING)
