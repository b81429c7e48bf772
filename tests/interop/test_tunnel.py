"""The tunnel in the real kernel, behind a switch that drops foreign source addresses.

The nodes a, b and c, the switch "sw" and a router are network namespaces (steered.py). Nodes have addresses of one family.
"""

from __future__ import annotations

import asyncio
import socket
import struct

import pytest
from msgspec.structs import replace
from scapy.layers import inet, inet6
from scapy.layers.l2 import Ether

from lab.waiting import until
from metallb_py.kernel.netfilter.table import Table
from metallb_py.kernel.netlink import client, routing
from metallb_py.kernel.netlink.routing import ReturnRoute
from metallb_py.kernel.packets.ip import FOREIGN
from speaker.decide.world import Node
from speaker.layer2.host.links import LinkWatch
from speaker.steering.forwarding.lap import rules as lap_rules
from speaker.steering.forwarding.lap.ips import History
from speaker.steering.forwarding.lap.rules import KINDS
from speaker.steering.forwarding.tunnel import rules
from speaker.steering.forwarding.tunnel.device import VxlanDevice
from speaker.steering.forwarding.tunnel.layout import layout_of
from speaker.steering.forwarding.tunnel.messages import Message
from speaker.steering.forwarding.tunnel.state import DEVICE, PORT, mac_of, sender_of
from tests.interop.steered import HOSTS, NODES, Network, ask, ask_udp, count, counted, inside, mac, name, nft, run
from tests.support.builders_speaker import a_config, a_pool, a_world, an_advertisement
from tests.support.networks.hosts import namespaces
from tests.support.wires import Lines, at_work

pytestmark = pytest.mark.needs("root", "nft")
IP_FREEBIND = 15
RTMGRP_LINK = 1
IFF_UP = 1
IFLA_IFNAME = 3
only_ipv4 = pytest.mark.parametrize("net", [4], indirect=True)


@pytest.fixture(params=[4, 6])
async def net(request):
    network = Network(request.param)
    with network.stack:
        network.build()
        yield network


def prefix(net, number):
    return f"{net.address(number)}/{24 if net.version == 4 else 64}"


def end_of(node):
    return mac_of(Node(node))


class End:
    """One node's real end of the tunnel. `answers` has the MAC addresses that have answered its tests."""

    def __init__(self, net, node):
        self.node = node
        self.answers = []
        self.device = VxlanDevice(self.answers.append)
        self._net = net

    async def configure(self, nodes=NODES, interfaces="eth0 br0 bond0 v20", other_pools=(), excluded=""):
        net = self._net
        with inside(self.node):
            watch = LinkWatch(asyncio.Event(), Lines())
            async with at_work(watch.run()):
                await until(lambda: watch.synced, "the list of interfaces")
            pools = (*other_pools, a_pool("default", str(net.vip), str(net.vip)))
            config = a_config(an_advertisement(interfaces=interfaces), pools=pools)
            known = {node: Node(node, internal_ip=net.address(HOSTS[node])) for node in nodes}
            links = tuple(link for link in watch.links if link.name != excluded)
            layout = layout_of(a_world(" ".join(nodes), me=self.node, config=config, links=links, node=known))
            self.index = await self.device.configure(layout)
        net.layouts[self.node] = layout
        await net.steer(nodes=self.node, ips={})  # Those rules answer the tests.

    async def reaches(self, node):
        def is_answered():
            self.device.ask(end_of(node))
            return end_of(node) in self.answers

        await until(is_answered, f"{node} to answer {self.node}")

    async def forward_to(self, server):
        """Announce the IP here, and forward all connections to another node."""
        await self._net.steer(History(servers=(server,) * 256), nodes=self.node)
        self._net.announce(self.node)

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
    assert f"maxseg size set {mtu - headers}" in nft("a", f"list table {rules.FILTER}")


async def test_a_node_with_jumbo_frames_reaches_one_without(net, ends):
    run("a", "ip link set eth0 mtu 9000")
    run("sw", "ip link set to-a mtu 9000; ip link set to-b mtu 9000")
    await configure(ends)
    await ends["a"].reaches("b")
    await ends["a"].forward_to("b")
    assert await served(net, padding=9000) == "b"


@pytest.mark.parametrize(
    "damage",
    ["list tables", f"delete table {rules.DELIVERY}", "flush ruleset"],
    ids=["with all tables", "without delivery", "without any table"],
)
async def test_only_packets_for_our_ips_and_this_nodes_mac_address_come_out(net, ends, damage):
    await configure(ends)
    await ends["a"].reaches("b")
    nft("b", damage)
    for port in (81, 82):
        count("b", f"to_{port}", f"udp dport {port}", hook="input")
    intruder = net.open("a", socket.SOCK_DGRAM)
    header = b"\x08\0\0\0" + net.version.to_bytes(3) + b"\0"

    def inject(to_mac, address, port, ttl):
        frame = Ether(src=sender_of(end_of("a")).hex(":"), dst=to_mac) / datagram(net, address, port, ttl)
        intruder.sendto(header + bytes(frame), (str(net.address(2)), PORT))

    own = end_of("b").hex(":")
    of_device = sender_of(end_of("b")).hex(":")
    for ttl in (64, *Message):
        inject(own, net.address(2), 81, ttl)
        for wrong in (end_of("c").hex(":"), of_device, "ff:ff:ff:ff:ff:ff", "33:33:00:00:00:01", "06:00:00:00:00:02"):
            inject(wrong, net.vip, 81, ttl)
            inject(wrong, net.address(2), 81, ttl)
    inject(own, net.vip, 82, Message.KEEP)
    intruder.sendto(b"", (str(net.address(2)), 82))
    expected = 2 if damage == "list tables" else 1
    await until(lambda: counted("b", "to_82") >= expected, "the packets that were sent after the others")
    assert (counted("b", "to_81"), counted("b", "to_82")) == (0, expected)


def datagram(net, address, port, ttl):
    """Return a packet from the client."""
    addresses = {"src": str(net.address(2, remote=True)), "dst": str(address)}
    network_layer = inet.IP(ttl=ttl, **addresses) if net.version == 4 else inet6.IPv6(hlim=ttl, **addresses)
    return network_layer / inet.UDP(dport=port)


class Forgery:
    """Sends tunnel packets with a made-up client IP to node b. Nodes a and b each have a Pod, whose packets a masquerades."""

    def __init__(self, net):
        self.family = "ip" if net.version == 4 else "ip6"
        self._net = net
        count("b", "forged", "udp dport 81")
        count("b", "genuine", "udp dport 82")
        for node in "ab":
            self._add_pod(node)
        masquerade = f"type nat hook postrouting priority 100; {self.family} saddr {self._pod_ip('a', 2)} masquerade"
        nft("a", f"table inet cni {{ chain c {{ {masquerade}; }}; }}")

    def _pod_ip(self, node, number):
        return f"10.244.{HOSTS[node]}.{number}" if self._net.version == 4 else f"fd00:{HOSTS[node]}::{number}"

    def _add_pod(self, node):
        pod = f"pod-{node}"
        length = 24 if self._net.version == 4 else 64
        self._net.stack.enter_context(namespaces(name(pod)))
        run(node, f"ip link add cali0 up type veth peer name eth0 netns {name(pod)}; sysctl -q net.ipv4.conf.all.rp_filter=0")
        run(node, f"ip address add {self._pod_ip(node, 1)}/{length} dev cali0; sysctl -q net.ipv4.conf.cali0.rp_filter=0")
        run(pod, f"ip address add {self._pod_ip(node, 2)}/{length} dev eth0; ip link set eth0 up")
        run(pod, f"ip route add default via {self._pod_ip(node, 1)}")
        # Neighbor discovery must not hold a forged packet back until after the genuine one.
        gateway_mac = run(node, "ip -brief link show cali0").split()[2]
        run(pod, f"ip neighbour replace {self._pod_ip(node, 1)} lladdr {gateway_mac} dev eth0")

    def send(self, host, *, source=None, to=2, port=PORT, inner_port=81):
        net = self._net
        layer = inet.IP if net.version == 4 else inet6.IPv6
        packet = layer(src=str(net.address(2, remote=True)), dst=str(net.vip)) / inet.UDP(dport=inner_port)
        header = b"\x08\0\0\0" + net.version.to_bytes(3) + b"\0"
        sender = net.open(host, socket.SOCK_DGRAM)
        if source is not None:
            sender.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
            sender.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
            sender.bind((str(net.address(source)), 0))
        sender.sendto(header + bytes(Ether(src=mac("router"), dst=end_of("b").hex(":")) / packet), (str(net.address(to)), port))

    async def comes_out(self, host, **options):
        before = counted("b", "forged"), counted("b", "genuine")
        self.send(host, **options)
        self.send("a", source=HOSTS["a"], inner_port=82)
        await until(lambda: counted("b", "genuine") > before[1], "a node's packet that was sent after the forged one")
        return counted("b", "forged") > before[0]


FORGERIES = {
    "a host on the LAN": ("router", {}),
    "a process on the node": ("b", {}),
    "a Pod on the node": ("pod-b", {}),
    "a Pod on the node, from a peer's IP": ("pod-b", {"source": 3}),
    "a Pod on a peer, masqueraded": ("pod-a", {}),
    "a Pod on a peer, masqueraded to a second address": ("pod-a", {"to": 12}),
    "a Pod on a peer, from a third node's IP": ("pod-a", {"source": 3}),
    "a Pod on a peer, through a Service on its node": ("pod-a", {"to": 1, "port": 30001}),
    "a Pod on a peer, through a Service on the node": ("pod-a", {"port": 30002}),
}


async def test_only_what_another_node_has_sent_comes_out(net, ends):
    forgery = Forgery(net)
    run("b", f"ip address add {prefix(net, 12)} dev eth0 preferred_lft 0")
    target = f"{net.address(2)}:{PORT}" if net.version == 4 else f"[{net.address(2)}]:{PORT}"
    for node in "ab":
        rule = f"type nat hook prerouting priority -100; udp dport 3000{HOSTS[node]} dnat {forgery.family} to {target}"
        nft(node, f"table inet services {{ chain c {{ {rule}; }}; }}")
    for host, number in (("a", 2), ("a", 12), ("router", 2)):
        run(host, f"ip neighbour replace {net.address(number)} lladdr {mac('b')} dev eth0")

    async def successes():
        return [title for title, (host, options) in FORGERIES.items() if await forgery.comes_out(host, **options)]

    await configure(ends)
    assert await successes() == []
    for node in "ab":
        await ends[node].close(remove=False)
        nft(node, f"flush set {rules.FILTER} lease")
    assert await successes() == [], "without speakers"
    nft("a", f"flush chain {rules.FILTER} forward")  # IPVS bypasses that hook.
    assert await successes() == ["a Pod on a peer, from a third node's IP"]
    for node in "ab":
        nft(node, f"delete table {rules.FILTER}")
    assert await successes() == list(FORGERIES), "without the rules"


async def test_a_pod_cannot_pass_its_packets_off_as_messages_of_the_lap(net, ends):
    """Its node would send them through the tunnel, with any client's IP."""
    forgery = Forgery(net)
    await configure(ends)
    await net.steer(History(("b",)))
    net.move("a")
    with inside("pod-a"):
        pod = net.stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
        pod.bind(("eth0", 0))
    gateway_mac = run("a", "ip -brief link show cali0").split()[2]
    for message in Message:
        pod.send(bytes(Ether(src=sender_of(end_of("b")).hex(":"), dst=gateway_mac) / datagram(net, net.vip, 81, message)))
    assert not await forgery.comes_out("pod-a")
    assert counted("b", "forged") == 0


async def test_a_node_with_two_addresses_sends_from_its_internal_ip(net, ends):
    prefer_second_address(net, "a")
    await configure(ends)
    await ends["a"].reaches("b")


async def test_a_node_whose_firewall_masquerades_all_packets_sends_from_its_internal_ip(net, ends):
    """So does firewalld's `--add-masquerade`, which takes the interface's first IPv4 address."""
    run("a", f"ip address add {prefix(net, 11)} dev eth0")
    to_other_address = f"udp dport {PORT} snat {'ip' if net.version == 4 else 'ip6'} to {net.address(11)}"
    nft("a", f"table inet firewall {{ chain c {{ type nat hook postrouting priority 100; {to_other_address}; }}; }}")
    await configure(ends)
    await ends["a"].reaches("b")
    await ends["a"].forward_to("b")
    assert await served(net, padding=9000) == "b"


def prefer_second_address(net, node):
    run(node, f"ip address add {prefix(net, 11)} dev eth0; ip route add {net.address(2)} dev eth0 src {net.address(11)}")


async def test_an_upgrade_keeps_the_device_and_for_a_while_accepts_a_peer_that_sends_from_another_address(net, ends):
    forgery = Forgery(net)
    prefer_second_address(net, "a")
    any_source = "0.0.0.0" if net.version == 4 else "::"
    run(
        "b", f"ip link add {DEVICE} up type vxlan id {net.version} dstport {PORT} local {any_source} nolearning"
    )  # As 0.15.0 did.
    with inside("b"):
        index = socket.if_nametoindex(DEVICE)
    await ends["b"].configure()
    assert ends["b"].index == index
    assert f"local {net.address(2)} " in run("b", f"ip -details link show {DEVICE}")

    await ends["b"].close(remove=False)
    ends["b"] = End(net, "b")
    await ends["b"].configure()
    assert await forgery.comes_out("a", source=11)
    assert not await forgery.comes_out("pod-b")
    assert "expires" in nft("b", f"list set {rules.FILTER} upgrade")
    nft("b", f"flush set {rules.FILTER} upgrade")
    await ends["b"].configure(nodes="ab")
    assert not await forgery.comes_out("a", source=11)


async def test_a_node_may_have_its_ip_on_an_interface_that_never_announces(ends):
    await ends["a"].configure()
    await ends["b"].configure(excluded="eth0")
    await ends["a"].reaches("b")


async def test_a_node_with_its_ip_on_loopback_accepts_peers_on_each_bridge_that_a_route_to_them_uses(net, ends):
    router = net.address(11, remote=True)
    length = 24 if net.version == 4 else 64
    run("b", f"ip link add br0 address {mac('b')} up type bridge; ip link set eth0 master br0; ip address flush dev eth0")
    run("b", "ip link add br1 up type bridge; ip link add v1 master br1 up type veth peer name far; ip link set far up")
    run("b", f"ip -{net.version} route flush default; ip address add {net.address(2)} dev lo")
    run("b", f"ip address add {net.address(12, remote=True)}/{length} dev br0")
    run("a", f"ip address add {router}/{length} dev eth0; ip route add {net.address(2)} via {net.address(12, remote=True)}")
    next_hops = f"nexthop via {net.address(5)} dev br1 onlink nexthop via {router} dev br0"
    run("b", f"ip route add {net.address(1)} via {router}; ip route add {net.address(3)} {next_hops}")
    await configure(ends)
    await ends["a"].reaches("b")
    table = nft("b", f"list table {rules.FILTER}")
    assert 'iifname "br1" return' in table
    assert "fib " not in table, "0.15.0 needed no nft_fib_inet, which SELinux keeps a container from loading"


async def test_a_peer_may_arrive_on_a_second_interface_in_the_same_subnet(net, ends):
    run("sw", f"ip link add to-b2 master br0 up type veth peer name eth1 address 02:00:00:00:00:12 netns {name('b')}")
    run("b", f"ip address add {prefix(net, 12)} dev eth1; ip link set eth1 up")
    run("b", "sysctl -q net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth1.rp_filter=0")
    run("a", f"ip neighbour replace {net.address(2)} lladdr 02:00:00:00:00:12 dev eth0")
    run("b", f"ip neighbour replace {net.address(1)} lladdr {mac('a')} dev eth0")
    await configure(ends)
    await ends["a"].reaches("b")


@only_ipv4
async def test_the_tunnel_outlasts_its_speaker_and_is_removed_in_an_uninstall(net, ends):
    await configure(ends)
    await ends["b"].close(remove=False)
    await ends["a"].reaches("b")
    await ends["a"].forward_to("b")
    assert await served(net) == "b"

    index = ends["b"].index
    ends["b"] = End(net, "b")
    await ends["b"].configure()
    assert (ends["b"].index, await served(net)) == (index, "b")
    await ends["b"].close(remove=True)
    nft("b", f"delete table {KINDS[4]}")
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


@only_ipv4
@pytest.mark.parametrize(
    ("steps", "order"),
    [
        pytest.param("speaker flannel.1", ["flannel.1", DEVICE], id="a boot"),
        pytest.param("flannel.1 speaker", ["flannel.1", DEVICE], id="the Pod network starts first"),
        pytest.param("speaker flannel.1 -flannel.1 flannel.1", ["flannel.1", DEVICE], id="its device is created again"),
        pytest.param("flannel.1 speaker other", ["flannel.1", DEVICE, "other"], id="a further device"),
        pytest.param("speaker flannel.1 other speaker", ["flannel.1", DEVICE, "other"], id="a restart"),
    ],
)
async def test_the_port_opens_after_that_of_the_pod_network_and_closes_for_no_other(net, ends, steps, order):
    """The kernel offers VXLAN ports to a NIC in the order in which their devices come up."""
    with inside("b"):
        notifications = net.stack.enter_context(client.connect(groups=RTMGRP_LINK))
    has_speaker = False
    for number, step in enumerate(steps.split()):
        if step == "speaker":
            await ends["b"].close(remove=False)
            ends["b"] = End(net, "b")
            await ends["b"].configure()
            has_speaker = True
        elif step.startswith("-"):
            run("b", f"ip link delete {step[1:]}")
        else:
            run("b", f"ip link add {step} up type vxlan id 1 dstport {8472 + number}")
        if has_speaker and not ends["b"].renew():
            await ends["b"].configure()
    assert ends["b"].renew()
    assert order_of_coming_up(notifications) == order
    await ends["a"].configure()
    await ends["a"].reaches("b")


def order_of_coming_up(notifications):
    names = {}
    while True:
        try:
            message = notifications.recv(1 << 16)
        except BlockingIOError:
            return list(names.values())
        index, flags = struct.unpack_from("=iI", message, 20)
        if flags & IFF_UP:
            names.setdefault(index, client.read_attributes(message[32:])[IFLA_IFNAME].rstrip(b"\0").decode())
        else:
            names.pop(index, None)


async def test_a_node_that_has_left_is_no_peer_any_more(net, ends):
    await ends["a"].configure()
    await ends["a"].configure(nodes="ab")
    assert str(net.address(3)) not in nft("a", f"list set {rules.FILTER} peers{net.version}")
    assert run("a", f"bridge fdb show dev {DEVICE}").split()[:3] == [end_of("b").hex(":"), "dst", str(net.address(2))]
    assert end_of("c").hex(":") not in run("a", "bridge fdb show")


@only_ipv4
async def test_half_a_test_does_not_keep_a_node_from_answering_once_the_pools_have_changed(net, ends):
    async def carry(node, versions):
        layout = replace(net.layouts[node], versions=frozenset(versions))
        with inside(node):
            await ends[node].device.configure(layout)
        return layout

    await configure(ends)
    await carry("a", {4, 6})
    count("a", "ended", f"iifname {DEVICE} ip ttl {Message.TEST_ENDED}")
    ends["a"].device.ask(end_of("b"))
    await until(lambda: counted("a", "ended"))
    for node in "bc":  # Meanwhile a reads that answer.
        await ends[node].configure()
    assert not ends["a"].answers

    for node in "ab":
        await net.load(node, Table(lap_rules.KINDS[6]), lap_rules.render(lap_rules.ONLY_ANSWERS, await carry(node, {6}), 6))
    await ends["a"].reaches("b")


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
    await ends["a"].configure()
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
