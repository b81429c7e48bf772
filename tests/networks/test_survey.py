"""What the speaker reads of the real kernel's routes and bridges, and that lbctl's verdict agrees with the packets."""

import asyncio
import socket
from ipaddress import ip_address
from pathlib import Path

import pytest

from lab.network.setns import inside
from lbctl.analysis.nodes import routing
from metallb_py.kernel.netlink import survey
from metallb_py.status.host import InterfaceStatus
from metallb_py.status.speaker import SpeakerStatus
from tests.support.lbctl.clusters import of_daemons
from tests.support.networks.hosts import ip, nft, sysctl
from tests.support.networks.rack import CLIENT, CLIENT4, CLIENT6, NODE, POD, SWITCH, VIP4, VIP6, add_node_ips
from tests.support.status_documents import as_document

pytestmark = pytest.mark.needs("root", "nft")
ENDPOINT = ip_address("198.18.0.1")
KUBE_PROXY = f"""table ip kube-proxy {{
  chain arriving {{ type nat hook prerouting priority -100; ip daddr {VIP4} dnat to {ENDPOINT}; }}
  chain leaving {{ type nat hook postrouting priority 100; ct status dnat masquerade; }}
}}"""


def as_lbctl_sees_it(interface):
    subnets = ["192.0.2.0/24", "2001:db8::/64"]
    interfaces = {interface: InterfaceStatus(mac="", carrier=True, rp_filter=0, subnets=subnets, routed_elsewhere=[])}
    status = as_document(SpeakerStatus(node="n1", routing=asyncio.run(survey.read()), interfaces=interfaces))
    return routing.by_node(of_daemons((status,)))["n1"]


def plug_in():
    ip(SWITCH, "link set port1 up master core")
    ip(NODE, "link set lo up; link set eth1 up")


@pytest.mark.parametrize(
    ("family", "subnet", "vip", "client"), [("-4", "192.0.2.0/24", VIP4, CLIENT4), ("-6", "2001:db8::/64", VIP6, CLIENT6)]
)
def test_a_vpns_table_counts_only_while_a_rule_selects_it(family, subnet, vip, client):
    plug_in()
    add_node_ips("eth1")
    ip(NODE, f"tuntap add vpn mode tun; link set vpn up; route add {subnet} dev vpn table 52")
    assert routing.diverted_subnet(as_lbctl_sees_it("eth1"), vip) is None

    ip(NODE, "rule add priority 5270 lookup 52", family)
    node = as_lbctl_sees_it("eth1")
    assert f"routes {subnet} through vpn" in routing.diverted_subnet(node, vip).text
    assert node.is_vpn("vpn")
    assert node.route_to(client).interface == "vpn"

    ip(NODE, f"rule add priority 2500 to {subnet} lookup main", family)
    assert routing.diverted_subnet(as_lbctl_sees_it("eth1"), vip) is None


def test_each_address_gets_the_route_that_the_kernel_takes():
    plug_in()
    add_node_ips("eth1")
    ip(
        NODE,
        """link add other up type veth peer name end; link set end up
        route add 198.51.100.0/24 via 192.0.2.1; route add 198.51.100.96/27 dev other; route add blackhole 198.51.100.128/26
        route add 198.51.100.7 dev other; route add unreachable 203.0.113.0/25; route add prohibit 203.0.113.128/26""",
    )
    node = as_lbctl_sees_it("eth1")
    expected = {
        "198.51.100.1": "eth1",
        "198.51.100.7": "other",
        "198.51.100.100": "other",
        "198.51.100.130": "",
        "203.0.113.1": "",
        "203.0.113.129": "",
        "203.0.113.250": "",
    }
    assert {address: node.route_to(ip_address(address)).interface for address in expected} == expected


def test_too_many_routes_are_not_reported():
    plug_in()
    ip(NODE, ";".join(f"route add 198.18.{number // 256}.{number % 256} dev eth1" for number in range(survey.ENTRIES_MAX)))
    add_node_ips("eth1")
    assert asyncio.run(survey.read()) is None


def test_other_tasks_run_while_many_routes_are_read():
    plug_in()
    ip(NODE, ";".join(f"route add 198.18.0.{number} dev eth1" for number in range(250)))

    async def count_turns():
        reading = asyncio.create_task(survey.read())
        turns = 0
        while not reading.done():
            turns += 1
            await asyncio.sleep(0)
        assert len(reading.result().routes) >= 250
        return turns

    assert asyncio.run(count_turns()) >= 10


def is_refused(timeout_s):
    """Nothing listens at the endpoint, so a refusal shows that the SYN got there and back."""
    with inside(CLIENT):
        client = socket.socket()
    with client:
        client.settimeout(timeout_s)
        try:
            client.connect((str(VIP4), 80))
        except ConnectionRefusedError:
            return True
        except TimeoutError:
            pass
    return False


@pytest.mark.parametrize(("for_all", "for_bridge"), [(0, 0), (1, 0), (0, 1)])
def test_a_bridge_is_blamed_exactly_if_it_drops_packets_for_another_node(for_all, for_bridge):
    if not Path("/proc/sys/net/bridge").exists():
        pytest.skip("br_netfilter is not loaded")
    sysctl(SWITCH, "bridge/bridge-nf-call-iptables", 0)
    sysctl(NODE, "bridge/bridge-nf-call-iptables", for_all)
    sysctl(NODE, "ipv4/ip_forward", 1)
    plug_in()
    ip(SWITCH, f"link add n2 up master core type veth peer name eth0 netns {POD}")
    ip(POD, f"link set lo up; link set eth0 up; address add 192.0.2.12/24 dev eth0; address add {ENDPOINT} dev lo")
    ip(NODE, f"link add br0 up type bridge nf_call_iptables {for_bridge}; link set eth1 master br0")
    add_node_ips("br0")
    ip(NODE, "route add 198.18.0.0/24 via 192.0.2.12")
    ip(CLIENT, f"route add {VIP4} via 192.0.2.11")
    nft(NODE, KUBE_PROXY)

    drops = bool(for_all or for_bridge)
    assert is_refused(1.5 if drops else 120) != drops
    verdicts = routing.bridge_drops(as_lbctl_sees_it("br0"), ["br0"], {ENDPOINT: "n2"})
    assert [(finding.code, finding.advisory) for finding in verdicts] == [("LB133", False)] * drops
