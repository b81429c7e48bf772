"""IPs that are unreachable over layer 2, for all clients or for some."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_interface, ip_network

import msgspec

from config.model import BgpAdvertisement, Config, InterfaceName, L2Advertisement, PoolName
from config.values import show_range
from controller.decide.ipam.unusable import NO_PROBLEM_IPS, ProblemIPs, find_problem_ips, problems
from controller.decide.plan import Change, Decision, Outcome, Planner
from controller.decide.reason import Reason
from controller.decide.world import Nodes, Service
from tests.support.builders import NAMESPACE, a_config, a_pool, a_service, a_world, addresses
from tests.support.controller.planners import plan

MAIN = PoolName("main")


def announced(*ranges: str, interfaces: str = "", bgp: bool = False, layer2: bool = True) -> Config:
    """One pool, and how it is announced."""
    pools, names = frozenset({MAIN}), frozenset(InterfaceName(one) for one in interfaces.split())
    return msgspec.structs.replace(
        a_config(a_pool("main", ",".join(ranges))),
        l2_advertisements=(L2Advertisement("ad", pools, interfaces=names),) if layer2 else (),
        bgp_advertisements=(BgpAdvertisement("ad", pools),) if bgp else (),
    )


def on(*networks: str, networks_complete: bool = True) -> Nodes:
    """Nodes with these networks, given as interface=network."""
    pairs = (one.split("=") for one in networks)
    return Nodes(
        networks=frozenset((InterfaceName(name), ip_network(one)) for name, one in pairs), networks_complete=networks_complete
    )


LAN = on("eth0=192.168.20.0/24")


def limits(config: Config, nodes: Nodes) -> ProblemIPs:
    return find_problem_ips(config, nodes).get(MAIN, NO_PROBLEM_IPS)


def planned(service: Service, config: Config, nodes: Nodes = LAN) -> Decision:
    return plan(replace(a_world(service, config=config), nodes=nodes))[service.key]


def test_network_and_broadcast_addresses_are_skipped() -> None:
    found = limits(announced("192.168.20.0/24"), LAN)
    assert {str(one): why for one, why in found.unusable.items()} == {
        "192.168.20.0": Reason.NETWORK_ADDRESS,
        "192.168.20.255": Reason.BROADCAST_ADDRESS,
    }
    assert planned(a_service(), announced("192.168.20.0/24")).recorded.addresses == addresses("192.168.20.1")


def test_pool_with_only_a_broadcast_address_is_refused() -> None:
    decision = planned(a_service(), announced("192.168.20.255/32"))
    assert decision.outcome is Outcome.REFUSED
    assert "192.168.20.255: it is the broadcast address of the nodes' subnet" in decision.detail
    asked = planned(a_service(wants="192.168.20.255"), announced("192.168.20.255/32"))
    assert asked.reason is Reason.BROADCAST_ADDRESS


def test_bgp_only_pools_ignore_subnet_edges() -> None:
    assert limits(announced("192.168.20.0/24", "10.0.0.0/24", bgp=True, layer2=False), LAN) == NO_PROBLEM_IPS


def test_edge_that_is_a_host_address_in_another_subnet_is_usable() -> None:
    assert limits(announced("192.168.20.255/32"), on("eth0=192.168.20.0/24", "eth1=192.168.0.0/16")) == NO_PROBLEM_IPS
    assert limits(announced("192.0.2.0/31"), on("eth0=192.0.2.0/31")) == NO_PROBLEM_IPS


def test_only_the_interfaces_of_the_advertisement_count() -> None:
    nodes = on("eth0=192.168.20.0/24", "ens1=10.0.0.0/24")
    found = limits(announced("192.168.20.255/32", interfaces="ens*"), nodes)
    assert not found.unusable
    assert [show_range(one) for one in found.outside] == ["192.168.20.255/32"]


def test_an_interface_without_a_subnet_does_not_put_the_pool_outside_the_nodes_subnets() -> None:
    assert limits(announced("192.168.20.0/24", interfaces="lo"), LAN) == NO_PROBLEM_IPS
    assert [show_range(one) for one in limits(announced("198.51.100.0/24", interfaces="lo"), LAN).outside] == [
        "198.51.100.0/24"
    ]


def test_a_pool_without_an_l2_advertisement_gets_no_warning_because_of_another_pool() -> None:
    elsewhere = L2Advertisement("ad", frozenset({"other"}), interfaces=frozenset({InterfaceName("lo")}))
    config = msgspec.structs.replace(announced("198.51.100.0/24"), l2_advertisements=(elsewhere,))
    assert limits(config, LAN) == NO_PROBLEM_IPS


def test_ip_outside_node_subnets_is_assigned_with_a_warning() -> None:
    config = announced("192.168.20.250-192.168.21.4", "198.51.100.0/24", "2001:db8::/120")
    found = limits(config, LAN)
    assert [(str(one.first), str(one.last)) for one in found.outside] == [
        ("192.168.21.0", "192.168.21.4"),
        ("198.51.100.0", "198.51.100.255"),
        ("2001:db8::", "2001:db8::ff"),
    ]
    decision = planned(a_service(holds="198.51.100.7", pool="main"), config)
    assert decision.outcome is Outcome.KEPT
    assert decision.problem_event is None, "the pool's Event says it once for all"
    assert decision.condition is not None
    assert decision.condition.assigned
    assert "198.51.100.7 may not be reachable: it is outside the nodes' subnets" in decision.condition.message
    assert planned(a_service(holds="192.168.20.251", pool="main"), config).condition is None


def test_bgp_pool_needs_no_node_subnet() -> None:
    assert limits(announced("198.51.100.0/24", bgp=True), LAN) == NO_PROBLEM_IPS


def test_no_subnet_warning_until_all_speakers_report() -> None:
    config = announced("198.51.100.0/24", "192.168.20.255/32")
    assert limits(config, on("eth0=192.168.20.0/24", networks_complete=False)).outside == ()
    assert limits(config, Nodes()) == NO_PROBLEM_IPS


def test_a_pool_has_one_warning_for_each_kind_of_address() -> None:
    codes = [one.code for one in problems(find_problem_ips(announced("192.168.20.0-192.168.21.255"), LAN), NAMESPACE)]
    assert codes == ["network-address", "broadcast-address", "outside-networks"]


def test_only_relevant_advertisement_changes_trigger_a_replan() -> None:
    made, web = Planner(), a_service()
    made.handle(Change(services={web.key: web}, config=announced("192.168.20.255/32", layer2=False), nodes=LAN))
    assert made.decisions[web.key].recorded.addresses == addresses("192.168.20.255")
    (told,) = made.handle(Change(config=announced("192.168.20.255/32")))
    assert told.recorded.addresses == addresses("192.168.20.255")
    assert told.problem_event is not None
    assert told.problem_event.reason == "BroadcastAddress"
    assert made.handle(Change(config=announced("192.168.20.255/32", interfaces="eth0"))) == []


def test_scales_to_thousands_of_subnets() -> None:
    """Each node has its own subnet: a pairwise comparison would take minutes."""
    nodes = on(*(f"br0=10.{number >> 8}.{number & 255}.0/24" for number in range(5000)))
    found = limits(announced("10.0.0.0/8"), nodes)
    assert len(found.unusable) == 10_000
    assert [str(one.first) for one in found.outside] == ["10.19.136.0"]


def test_the_subnet_of_an_advertisements_gateway_needs_no_node_address() -> None:
    advertisement = L2Advertisement("ad", frozenset({MAIN}), gateways=(ip_interface("198.51.100.1/24"),))
    config = msgspec.structs.replace(announced("198.51.100.16/28", "203.0.113.16/28"), l2_advertisements=(advertisement,))
    assert [str(one.first) for one in limits(config, LAN).outside] == ["203.0.113.16"]
