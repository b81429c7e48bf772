"""The lap's rules in the kernel. tests/cluster has them beside kube-proxy."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from collections.abc import AsyncIterator

import pytest
from scapy.layers import inet
from scapy.layers.l2 import Dot1Q, Ether

from lab.waiting import until
from speaker.steering.forwarding.lap import rules
from speaker.steering.forwarding.lap.ips import History
from speaker.steering.forwarding.tunnel.state import DEVICE, PORT
from tests.interop.steered import NODES, PORTS, THIRDS, Network, ask, ask_udp, count, counted, inside, mac, name, nft, run
from tests.support.marks import core
from tests.support.networks.hosts import namespaces
from tests.support.wires import at_work

pytestmark = [core, pytest.mark.needs("root")]

UDP = socket.SOCK_DGRAM
SYN = 0x02
ACK = 0x10
both_families = pytest.mark.parametrize("net", [4, 6], indirect=True)


@pytest.fixture
async def net(request: pytest.FixtureRequest) -> AsyncIterator[Network]:
    async with Network(getattr(request, "param", 4)).built() as net:
        yield net


@both_families
@pytest.mark.parametrize("has_dup", [True, False], ids=["dup", "TEE"])
async def test_connections_and_udp_flows_stay_with_their_node_through_two_moves_and_a_return(net: Network, has_dup) -> None:
    net.has_dup = has_dup
    connections = {}
    flows = {}
    for previous, owner in ("ba", "ab", "bc", "ca"):
        await net.steer(History((previous,)))
        net.move(owner)
        connections.setdefault(owner, await net.connect())
        flows.setdefault(owner, await net.connect(kind=UDP))
        assert await ask_udp(await net.connect(kind=UDP)) == owner
        for node, connection in connections.items():
            assert await ask(connection) == node
            assert await ask_udp(flows[node]) == node


@both_families
async def test_large_datagrams_and_segments_reach_their_node_again_and_again(net: Network) -> None:
    await net.steer()
    connection = await net.connect()
    flow = await net.connect(kind=UDP)
    assert await ask_udp(flow) == "a"
    net.move("c")
    full_frame = 1472 if net.version == 4 else 1452
    for size in (full_frame, 9000, full_frame, 9000):
        assert await ask_udp(flow, size) == "a"
    assert await ask(connection, padding=9000) == "a"


@both_families
async def test_a_connection_that_no_node_has_is_reset(net: Network) -> None:
    await net.steer(History(("a",)))
    connection = await net.connect()
    net.move("b")
    await net.steer(History(("a",)), nodes="a", disowned=frozenset({net.vip}))
    assert await ask(connection) == "reset"


@both_families
async def test_shares_divide_new_connections_and_keep_open_ones_when_they_change(net: Network) -> None:
    await net.steer(History(servers=THIRDS))
    connections = {node: await net.connect(port) for node, port in PORTS.items()}
    flow = await net.connect(kind=UDP)
    for history in (History(servers=THIRDS), History(THIRDS, ("b",) * 256), History()):
        await net.steer(history)
        for node in NODES:
            net.tables[node].send(net.vip.packed)
        assert {node: await ask(connection) for node, connection in connections.items()} == {node: node for node in NODES}
        assert await ask_udp(flow) == "c"


async def test_only_an_unsettled_ip_has_its_new_udp_flows_visit_other_nodes(net: Network) -> None:
    await net.steer(History(("b",)))
    count("b", "visits", f"iifname {DEVICE} ip daddr {net.vip}")
    assert await ask_udp(await net.connect(kind=UDP)) == "a"
    assert counted("b", "visits") == 0
    net.move("a")
    assert await ask_udp(await net.connect(kind=UDP)) == "a"
    assert counted("b", "visits") > 0


@both_families
@pytest.mark.parametrize("denying", [None, "a", "b"])
async def test_a_test_of_the_tunnel_passes_only_if_both_nodes_may_send(net: Network, denying) -> None:
    await net.steer()
    if denying:
        rule = f"type filter hook output priority 0; oifname {DEVICE} counter name denied drop"
        nft(denying, f"table inet test {{ counter denied {{}}; chain output {{ {rule}; }}; }}")
    net.devices["a"].ask(net.layouts["b"].mac)
    if denying:
        await until(lambda: counted(denying, "denied"))
        assert net.answers["a"].empty()
        assert net.answers["b"].empty()
    else:
        assert await asyncio.wait_for(net.answers["a"].get(), 60) == net.layouts["b"].mac
        assert await asyncio.wait_for(net.answers["b"].get(), 60) == net.layouts["a"].mac


@pytest.mark.parametrize("last_owner", "ac")
async def test_a_closed_connection_does_not_claim_a_later_one_with_its_ports(net: Network, last_owner) -> None:
    await net.steer()
    run("a", "sysctl -q net.netfilter.nf_conntrack_tcp_be_liberal=1 net.ipv4.tcp_max_tw_buckets=0")
    run("client", "sysctl -q net.ipv4.tcp_max_tw_buckets=0")
    first = await net.connect(40_000)
    assert await ask(first) == "a"
    first.shutdown(socket.SHUT_WR)
    assert not await asyncio.get_running_loop().sock_recv(first, 1)
    first.close()
    await until(lambda: "TIME_WAIT" in run("a", "conntrack --dump"))
    net.move("b")
    second = await net.connect(40_000)
    assert await ask(second) == "b"
    net.move(last_owner)
    assert await ask(second) == "b"


FLOOD = """
import socket, sys
flow = socket.socket(type=socket.SOCK_DGRAM)
for _ in range(10**8):
    flow.sendto(b"", (sys.argv[1], 81))
"""


def start_udp_flood(net: Network) -> None:
    flood = subprocess.Popen(["ip", "netns", "exec", name("client"), sys.executable, "-c", FLOOD, str(net.vip)])
    net.stack.enter_context(flood)
    net.stack.callback(flood.kill)


def send_segment(net: Network, raw: socket.socket, port: int, flags: int) -> None:
    """Send an IPv4 segment to port 81. It needs a right checksum, or conntrack would call it invalid."""
    packet = inet.IP(src=str(net.address(2, remote=True)), dst=str(net.vip)) / inet.TCP(sport=port, dport=81, flags=flags)
    raw.sendto(bytes(packet)[20:], (str(net.vip), 0))


async def test_no_packet_escapes_the_rules_while_they_are_replaced(net: Network) -> None:
    """A packet may still be in the old rules when a commit takes effect. Its bucket is c's throughout."""
    count("a", "escaped", "udp dport 81", hook="input")
    count("c", "arrived", "udp dport 81", hook="input")
    await net.steer(History(servers=THIRDS))
    start_udp_flood(net)
    await until(lambda: counted("c", "arrived"), "the flood")
    for bucket in range(1, 100, 3):
        await net.steer(History(servers=(*THIRDS[:bucket], "a", *THIRDS[bucket + 1 :])), nodes="a")
    assert counted("a", "escaped") == 0
    assert nft("a", "--terse", f"list table {rules.KINDS[4]}").count("\tmap buckets-") == 2


@both_families
async def test_a_large_reply_passes_a_smaller_mtu_on_old_and_new_connections(net: Network) -> None:
    """The router sends its ICMP error to the IP's owner."""
    run("router", f"ip route add {net.address(2, remote=True)} dev eth1 mtu lock 1300")
    await net.steer()
    old = await net.connect()
    net.move("c")
    assert await ask(old, 5000) == "a"
    assert await ask(await net.connect(), 5000) == "c"


@pytest.mark.parametrize("closing", ["client", "server"])
async def test_a_half_closed_connection_carries_data_after_a_move(net: Network, closing) -> None:
    loop = asyncio.get_running_loop()
    await net.steer()
    listener = net.open("a")
    listener.bind((str(net.vip), 81))
    listener.listen()
    client = net.open("client")
    await loop.sock_connect(client, (str(net.vip), 81))
    server = net.stack.enter_context((await loop.sock_accept(listener))[0])
    receiver, sender = (client, server) if closing == "client" else (server, client)
    receiver.shutdown(socket.SHUT_WR)
    assert not await loop.sock_recv(sender, 1)
    net.move("c")
    for _ in range(50):  # That is more than a sender may have in flight, so the ACKs must arrive too.
        await loop.sock_sendall(sender, bytes(1000))
        assert len(await asyncio.wait_for(loop.sock_recv(receiver, 1000), 60)) == 1000


async def test_a_firewall_that_denies_by_default_and_strict_rp_filter_keep_no_packet_from_its_node(net: Network) -> None:
    allowed = "ct state established accept; iif lo accept; oif lo accept; tcp flags syn tcp dport 80 accept"
    allowed += f"; udp dport {{ 80, {PORT} }} accept; oifname {DEVICE} accept"
    chains = (
        f"chain {hook} {{ type filter hook {hook} priority 0; policy drop; {allowed}; }};"
        for hook in ("input", "forward", "output")
    )
    firewall = f"table inet firewall {{ {' '.join(chains)} }}"
    for node in NODES:
        run(node, f"sysctl -q net.ipv4.conf.all.rp_filter=1; nft '{firewall}'")
    await net.steer()
    net.move("b")
    connection = await net.connect()
    flow = await net.connect(kind=UDP)
    assert await ask_udp(flow) == "b"
    net.move("c")
    assert await ask(connection) == "b"
    assert await ask_udp(flow) == "b"
    assert await ask(await net.connect()) == "c"


async def put_on_a_bridge(net: Network, node: str) -> None:
    """Its frames pass the IP hooks, as Kubernetes requires."""
    run(node, f"ip link add br0 address {mac(node)} up type bridge nf_call_iptables 1 nf_call_ip6tables 1 mcast_snooping 0")
    own = run(node, f"ip -{net.version} -brief address show eth0 scope global").split()[2]
    run(node, f"ip link set eth0 master br0; ip address flush eth0; ip address add {own} dev br0")
    run(node, f"ip route replace default via {net.address(4)}")
    await net.set_up_tunnel(node, "br0")


@both_families
async def test_nodes_on_bridges_keep_each_others_connections(net: Network) -> None:
    for node in "ab":
        await put_on_a_bridge(net, node)
    await net.steer()
    connection = await net.connect()
    flow = await net.connect(kind=UDP)
    assert await ask_udp(flow) == "a"
    net.move("b")
    for size in (1, 3000):
        assert await ask(connection, padding=size) == "a"
        assert await ask_udp(flow, size) == "a"
    assert await ask_udp(await net.connect(kind=UDP)) == "b"


async def test_a_bridge_passes_its_virtual_machines_frames_untouched(net: Network) -> None:
    await put_on_a_bridge(net, "b")
    net.stack.enter_context(namespaces(name("vm")))
    run("b", f"ip link add vm master br0 up type veth peer name eth0 address 02:00:00:00:00:99 netns {name('vm')}")
    run("vm", "ip link set eth0 up")
    run("router", f"ip neighbour replace {net.vip} lladdr 02:00:00:00:00:99 dev eth0")
    await net.steer(History(("a",)))
    count("vm", "untouched", "tcp dport 81 ip ttl 63")
    count("b", "questions", f"oifname {DEVICE} ip daddr {net.vip}", hook="postrouting")
    send_segment(net, net.open("client", socket.SOCK_RAW, socket.IPPROTO_TCP), 40_000, ACK)
    await until(lambda: counted("vm", "untouched") or counted("b", "questions"), "the segment")
    assert counted("b", "questions") == 0


async def test_a_frame_with_a_priority_tag_is_passed_on(net: Network) -> None:
    await net.steer(History(servers=THIRDS))
    with inside("router"):
        router = net.stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
        router.bind(("eth0", 0))
    count("c", "tagged", "udp dport 81", hook="input")
    frame = Ether(src=mac("router"), dst=mac("a")) / Dot1Q(prio=5, vlan=0)
    router.send(bytes(frame / inet.IP(src=str(net.address(2, remote=True)), dst=str(net.vip)) / inet.UDP(dport=81)))
    await until(lambda: counted("c", "tagged") == 1, "the frame")


async def test_a_syn_flood_costs_no_connection_and_only_a_few_copies(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "SYN_STEPS_PER_S", 2)
    await net.steer()
    old = await net.connect()
    net.move("b")
    count("b", "served", "tcp dport 81", hook="input")
    count("c", "copies", "tcp dport 81")
    raw = net.open("client", socket.SOCK_RAW, socket.IPPROTO_TCP)
    for port in range(1000, 1200):
        send_segment(net, raw, port, SYN)
    assert await ask(await net.connect()) == "b"
    assert await ask(old) == "a"
    await until(lambda: counted("b", "served") == 200, "each SYN")
    assert 0 < counted("c", "copies") < 100


@pytest.mark.parametrize(
    ("previous", "stray_ports"),
    [
        pytest.param((), range(1000, 31_000), id="a repeated packet"),
        pytest.param(("a",), [1000, 1001] * 15_000, id="a hint, even if the flood repeats its packets"),
    ],
)
async def test_stray_acks_beyond_the_limit_do_not_stop_a_moved_connection(net: Network, previous, stray_ports, monkeypatch):
    monkeypatch.setattr(rules, "STEPS_PER_S", 2)
    await net.steer(History(previous))
    connection = await net.connect()
    net.move("b")
    raw = net.open("client", socket.SOCK_RAW, socket.IPPROTO_TCP)
    nft("b", "add rule inet proxy c tcp dport 81 drop")  # Otherwise conntrack would come to know them.
    count("b", "strays", "tcp dport 81 ip ttl 63")
    count("c", "searches", "tcp dport 81")

    async def flood() -> None:
        for port in stray_ports:
            send_segment(net, raw, port, ACK)
            await asyncio.sleep(0.002)

    async with at_work(flood()):
        await until(lambda: counted("b", "strays") > counted("c", "searches") + 5, "the flood to exceed the limit")
        assert await ask(connection) == "a"


@both_families
async def test_shares_serve_fragments_and_a_smaller_mtu(net: Network) -> None:
    await net.steer(History(servers=THIRDS))
    run("router", f"ip route add {net.address(2, remote=True)} dev eth1 mtu lock 1300")
    for node, port in PORTS.items():
        assert await ask(await net.connect(port), 5000) == node
    assert await ask_udp(await net.connect(kind=UDP), 3000) == "c"


async def test_tcp_fragments_follow_the_first_and_affinity_keeps_a_client_on_one_node(net: Network) -> None:
    await net.steer(History(servers=THIRDS))
    run("client", "sysctl -q net.ipv4.ip_no_pmtu_disc=1")
    run("router", f"ip route add {net.vip} dev eth0 mtu lock 600")
    count("a", "fragments", "ip frag-off & 0x1fff != 0")
    assert await ask(await net.connect(PORTS["b"]), padding=1400) == "b"
    assert counted("a", "fragments") >= 2
    await net.steer(History(servers=THIRDS, by_client=True))
    assert {await ask(await net.connect(port + 256)) for port in PORTS.values()} == {"c"}


@both_families
@pytest.mark.parametrize("second_choice", "ac")
async def test_a_new_connection_stays_at_the_second_hop_if_the_nodes_disagree(net: Network, second_choice) -> None:
    for node, server in (("a", "b"), ("b", second_choice), ("c", "b")):
        await net.steer(History(servers=(server,) * 256), nodes=node)
    assert await ask(await net.connect()) == second_choice
    assert await ask_udp(await net.connect(kind=UDP)) == second_choice


@both_families
async def test_after_its_lease_a_node_asks_nobody_but_still_answers(net: Network) -> None:
    await net.steer()
    on_a = await net.connect()
    net.move("b")
    on_b = await net.connect()
    nft("a", f"flush set {rules.KINDS[net.version]} lease")
    assert await ask(on_a) == "a"
    net.move("a")
    assert await ask(on_b) == "reset"


@both_families
@pytest.mark.parametrize("history", [History(("c",)), History(servers=THIRDS)], ids=["moved", "shares"])
async def test_after_the_short_lease_new_flows_go_only_to_nodes_whose_tests_arrive(net: Network, history) -> None:
    await net.steer(history, asked="ac")
    net.move("a")
    nft("a", f"flush set {rules.KINDS[net.version]} short_lease")
    count("c", "visits", "th dport 80")

    async def visits_c() -> bool:
        before = counted("c", "visits")
        node = await ask_udp(await net.connect(kind=UDP))
        has_visited = counted("c", "visits") > before
        assert node == ("c" if has_visited and history.servers else "a")
        return has_visited

    async def visits_c_after_a_test() -> bool:
        net.devices["c"].ask(net.layouts["a"].mac)
        return await visits_c()

    assert not await visits_c()
    assert await ask(await net.connect(PORTS["c"])) == "a"
    await until(visits_c_after_a_test, "a new flow to visit c")


async def test_a_node_without_room_in_conntrack_passes_tests_and_keeps_its_connections(net: Network) -> None:
    """The table's size is the same for all namespaces, so a rule drops what would need a new entry."""
    await net.steer()
    connection = await net.connect()
    assert await ask(connection) == "a"
    needs_entry = f"udp dport {PORT} accept; ct status confirmed accept; ct state new drop"
    nft("a", f"table inet full {{ chain arriving {{ type filter hook prerouting priority -199; {needs_entry}; }}; }}")
    net.devices["b"].ask(net.layouts["a"].mac)
    assert await asyncio.wait_for(net.answers["b"].get(), 60) == net.layouts["a"].mac
    net.move("b")
    assert await ask(connection) == "a"


async def test_a_failed_attempt_on_an_earlier_owner_does_not_claim_the_connection(net: Network) -> None:
    """The SYN-ACKs of b are lost. conntrack's verdict depends on the sequence numbers, so there are many connections."""
    await net.steer()
    net.move("b")
    nft(
        "b",
        "table inet lossy { chain leaving { type filter hook postrouting priority 0; tcp flags syn,ack / syn,ack drop; }; }",
    )
    run("b", "sysctl -q net.ipv4.tcp_syncookies=2")  # Otherwise all namespaces would choose similar sequence numbers.
    attempts = asyncio.gather(*(net.connect() for _ in range(20)))
    await until(lambda: run("b", "conntrack --dump").count("SYN_RECV") == 20, "the attempts")
    net.move("a")
    connections = await attempts
    net.move("b")
    assert [await ask(connection) for connection in connections] == ["a"] * 20


@pytest.mark.parametrize(
    "setting",
    [
        "ip route add unreachable default metric 4278198272",
        "ip route add blackhole 240.0.0.0/4",
        # A return path marks the clients' packets, and routes by that mark.
        (
            "ip rule add fwmark 7 to 192.0.2.1 prohibit; nft 'table ip m {"
            " chain c { type filter hook prerouting priority -305; meta mark set 7; };"
            " chain d { type filter hook prerouting priority 0; meta mark set 0; }; }'"
        ),
    ],
    ids=["last resort", "bogons", "mark"],
)
async def test_the_hubs_own_routes_do_not_divert_a_packet(net: Network, setting: str) -> None:
    await net.steer()
    connection = await net.connect()
    run("b", setting)
    net.move("b")
    assert await ask(connection) == "a"


async def test_a_node_can_connect_from_an_ip_whose_shares_are_elsewhere(net: Network) -> None:
    await net.steer(History(servers=("b",) * 256))
    remote = net.address(2, remote=True)
    net.serve("c", "client", remote)
    outgoing = net.open("a")
    outgoing.bind((str(net.vip), 0))
    await asyncio.wait_for(asyncio.get_running_loop().sock_connect(outgoing, (str(remote), 80)), 60)
    assert await ask(outgoing) == "c"


@both_families
async def test_a_node_without_the_laps_table_routes_no_message_on(net: Network) -> None:
    await net.steer(nodes="a")
    await net.set_up_tunnel("b")
    rule = f"type filter hook forward priority -500; iifname {DEVICE} counter name routed"
    nft("b", f"table inet test {{ counter routed {{}}; chain routed {{ {rule}; }}; }}")
    count("b", "sent", f"iifname {DEVICE}", hook="postrouting")
    net.devices["a"].ask(net.layouts["b"].mac)
    await until(lambda: counted("b", "routed"))
    assert counted("b", "sent") == 0
