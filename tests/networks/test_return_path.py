"""Replies leave by the interface on which their connection came in, with the real kernel. See dmz.py."""

from functools import partial
from pathlib import Path

import pytest

from lab.waiting import until
from tests.support.networks import dmz
from tests.support.networks.dmz import VLANS, connects, speaker
from tests.support.networks.hosts import ip, nft, sysctl
from tests.support.networks.rack import CLIENT, MAC1, NODE, SWITCH

pytestmark = pytest.mark.needs("root", "nft")
IPS = [f"{net}20" for nets in VLANS.values() for net in nets]
BOTH = {nic: ",".join(f"{net}1" for net in nets) for nic, nets in VLANS.items()}
HOST_NETWORK_PORT = 81
with_and_without_address = pytest.mark.parametrize("numbered", [True, False], ids=["with address", "without address"])


@pytest.fixture(autouse=True)
def _soon(monkeypatch):
    monkeypatch.setattr("speaker.return_path.runner.INTERVAL_S", 0.05)


async def all_connect(*addresses, **options):
    for address in addresses or IPS:
        await until(lambda address=address: connects(address, **options), f"a connection to {address}")


def node_state():
    routing = "".join(ip(NODE, "rule; route show table all type unicast", family) for family in ("-4", "-6"))
    neighbors = ip(NODE, ";".join(f"neighbor show nud all to {net}1" for nets in VLANS.values() for net in nets))
    sysctls = {one: one.read_text() for one in Path("/proc/sys/net/ipv4/conf").glob("*/*")}
    return (
        [line for line in routing.replace(" linkdown", "").splitlines() if "fe80" not in line],
        neighbors,
        sysctls,
        nft(NODE, "list ruleset"),
    )


@with_and_without_address
async def test_two_vlans_reply_through_their_gateways(numbered):
    dmz.build(numbered=numbered)
    assert not any(map(connects, IPS))
    async with speaker(BOTH):
        await all_connect()
        await all_connect(port=HOST_NETWORK_PORT)


@with_and_without_address
@pytest.mark.parametrize("size", [10, 1400], ids=["port unreachable", "packet too big"])
async def test_icmp_errors_leave_through_the_gateways(numbered, size):
    dmz.build(numbered=numbered)
    async with speaker(BOTH):
        await all_connect()
        for address in IPS:
            await until(partial(dmz.gets_icmp_error, address, size), f"an ICMP error from {address}")


@with_and_without_address
async def test_the_nodes_own_ips_keep_their_path(numbered):
    dmz.build(numbered=numbered)
    async with speaker(BOTH):
        await all_connect()
        await all_connect("192.168.20.11", "2001:db8:20::11", port=22)
        assert not connects("198.51.100.11", port=22), "its replies take the default route, so the firewall drops them"


@with_and_without_address
async def test_removing_an_annotation_affects_only_its_own_vlan(numbered):
    dmz.build(numbered=numbered)
    annotations = dict(BOTH)
    async with speaker(annotations):
        await all_connect()
        del annotations["eth2"]
        await until(lambda: not any(map(connects, IPS[2:])), "the second VLAN to lose its path")
        await all_connect(*IPS[:2])


@with_and_without_address
async def test_removing_the_annotations_one_by_one_restores_the_node(numbered):
    dmz.build(numbered=numbered)
    sysctl(NODE, "ipv4/conf/eth2/src_valid_mark", 1)  # The administrator's own setting must stay.
    before = node_state()
    annotations = dict(BOTH)
    async with speaker(annotations) as paths:
        await all_connect()
        del annotations["eth2"]
        await until(lambda: not any(map(connects, IPS[2:])), "the second VLAN to lose its path")
        del annotations["eth1"]
        await until(lambda: node_state()[0] == before[0], "the rules to go")
        assert node_state() == before
        assert paths.report().problems == []


@with_and_without_address
async def test_replies_use_the_gateway_except_within_the_vlan(numbered):
    dmz.build(numbered=numbered)
    async with speaker(BOTH, interfaces=""):
        ip(CLIENT, "address add 192.168.20.3/32 dev eth0")
        ip(SWITCH, "route add 192.168.20.3 via 192.0.2.3")
        await all_connect(IPS[0], source="192.168.20.3")

        nft(SWITCH, "add rule inet firewall forward drop")
        ip(SWITCH, f"link add inside link port1 netns {CLIENT} type macvlan")
        sysctl(CLIENT, "ipv4/conf/all/rp_filter", 0)
        neighbors = [f"neighbor add {one} dev inside lladdr {MAC1}" for one in IPS[:2]]
        ip(CLIENT, ";".join([dmz.addresses("inside", *VLANS["eth1"], 200), *neighbors]))
        await all_connect(*IPS[:2])


async def test_deleted_rules_are_restored_and_gateway_mac_is_tracked():
    dmz.build(numbered=False)
    sysctl(NODE, "ipv4/conf/all/src_valid_mark", 1)  # As WireGuard sets it.
    async with speaker(BOTH, "--return-path-mark-shift=8", "--return-path-priority=300", "--return-path-table=900"):
        await all_connect()
        for family in ("-4", "-6"):
            ip(NODE, "rule delete priority 300; rule delete priority 301; rule delete priority 302", family)
        ip(NODE, "route flush table all via 198.51.100.1")
        nft(NODE, "delete table inet metallb-py-replies")
        assert not connects(IPS[0])
        await all_connect()
        sysctl(SWITCH, "ipv4/conf/port1/arp_notify", 1)
        sysctl(SWITCH, "ipv6/conf/port1/ndisc_notify", 1)
        neighbors = [f"neighbor replace {one} dev port1 lladdr {MAC1}" for one in IPS[:2]]
        ip(SWITCH, ";".join(["link set port1 address 02:00:00:00:00:99", *neighbors]))
        await all_connect()


@pytest.mark.parametrize("annotations", [BOTH, {}], ids=["uninstall", "annotation removed meanwhile"])
async def test_paths_outlast_a_replaced_speaker_and_the_next_one_cleans_up(annotations):
    dmz.build(numbered=False)
    before = node_state()
    async with speaker(BOTH, replaced=True):
        await all_connect()
    await all_connect()
    assert "NOARP" in ip(NODE, "neighbor show nud all to 198.51.100.1")
    async with speaker(annotations, replaced=not annotations):
        assert "NOARP" not in ip(NODE, "neighbor show nud all to 198.51.100.1")
    assert node_state() == before


async def test_paths_end_with_their_lease_if_no_speaker_follows():
    dmz.build(numbered=False)
    async with speaker(BOTH, replaced=True):
        await all_connect()
    assert "expires 3h9m" in nft(NODE, "list set inet metallb-py-replies marking")
    nft(NODE, "flush set inet metallb-py-replies marking")
    assert not connects(IPS[0])
    async with speaker(BOTH):
        await all_connect()


async def test_a_silent_gateway_is_reported_once_and_leaves_the_traffic_as_it_is():
    dmz.build(numbered=True)
    ip(NODE, "route add 192.0.2.0/24 via 198.51.100.1")
    async with speaker({"eth1": "198.51.100.2"}) as paths:
        await until(lambda: paths.report().problems, "the report")
        await all_connect(IPS[0])
        ip(SWITCH, "address add 198.51.100.2/24 dev port1")
        await until(lambda: not paths.report().problems, "the gateway to answer")
        assert paths.warnings == [("eth1", 'node "a" does not reply through 198.51.100.2: the gateway does not answer on eth1')]


async def test_a_rejected_gateway_affects_only_its_own_vlan():
    dmz.build(numbered=True)
    async with speaker(annotations := BOTH | {"eth1": "198.51.100.255/24"}) as paths:
        (problem,) = await until(lambda: paths.report().problems, "the report")
        assert (problem.advertisement, problem.problem) == ("eth1", "Nexthop has invalid gateway")
        await all_connect(*IPS[2:])
        annotations.update(BOTH)
        await all_connect()
        await until(lambda: not paths.report().problems, "the problem to clear")


async def test_without_the_annotation_a_vlan_is_reported_unless_the_user_routes_its_replies():
    dmz.build(numbered=True)
    ip(NODE, "route add default via 198.19.0.1 metric 200")
    async with speaker({}, interfaces="") as paths:

        async def reports(expected):
            return {(one.first, one.leaves_by) for one in await paths.asymmetric()} == expected

        await until(lambda: reports({(one, "eth0") for one in IPS}), "both VLANs")
        ip(NODE, "route add default via 198.51.100.1 table 20; route add default via fe80::1 dev eth1 table 20")
        for family in ("-4", "-6"):
            ip(NODE, "rule add fwmark 20 table 20", family)
        ip(NODE, "route add 192.0.2.0/24 via 198.19.0.1")
        await until(lambda: reports({(IPS[3], "eth0")}), "only the last family")


@with_and_without_address
async def test_a_node_without_a_default_route_reports_a_packet_that_is_too_big(numbered):
    dmz.build(numbered=numbered)
    ip(NODE, "route delete 0.0.0.0/0; route delete ::/0")
    before = node_state()
    async with speaker(BOTH):
        for address in IPS:
            await until(lambda address=address: dmz.gets_icmp_error(address, 1400), f"an ICMP error from {address}")
    assert node_state() == before


@pytest.mark.kernel("vlan")
async def test_replies_leave_by_an_802_1q_interface():
    dmz.build(numbered=False, tag=".20")
    ip(NODE, "route add 2001:db8::/32 via 2001:db8:20::1")  # With it, Linux 6.1 rejects an IPv6 gateway that is `onlink`.
    async with speaker({"eth1": BOTH["eth1"]}):
        await all_connect(*IPS[:2])
        assert not connects(IPS[2])
