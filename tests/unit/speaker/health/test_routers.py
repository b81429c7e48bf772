"""A node probes the routers of the networks through which clients arrive."""

from ipaddress import ip_address, ip_interface

import pytest
from msgspec.structs import replace

from config.model import Peer
from speaker.decide.world import Node
from speaker.health.link import routers
from tests.support.builders_speaker import a_config, a_link, a_pool, a_world, an_advertisement

ON_FIRST = a_pool()
ON_SECOND = a_pool(first="198.51.100.100", last="198.51.100.110")
ROUTED = a_pool(first="203.0.113.0", last="203.0.113.9")
ON_FIRST_IPV6 = a_pool("six", "2001:db8::100", "2001:db8::110")


def a_peer(address):
    return Peer(address, 64512, 64513, address=ip_address(address))


def chosen(*pools, peers=(), vlan_gateways=(), second_gateways=()):
    """The first network has the Node's address and the default gateways."""
    first = a_link(gateways=(ip_address("192.0.2.1"), ip_address("2001:db8::1")))
    second = a_link("eth1", 3, link_local_gateways=tuple(map(ip_address, second_gateways)))
    own = {"192.0.2.11/24": first, "2001:db8::11/64": first, "198.51.100.11/24": second, "2001:db8:2::11/64": second}
    advertisement = replace(an_advertisement(), gateways=tuple(map(ip_interface, vlan_gateways)))
    config = replace(a_config(advertisement, pools=pools), peers=tuple(peers))
    world = a_world(config=config, node={"a": Node("a", addresses=(ip_address("192.0.2.11"),))})
    networks = routers.client_networks(world, {ip_interface(address): link for address, link in own.items()})
    return [f"{router.address} from {router.source}" for router in routers.choose(networks)]


@pytest.mark.parametrize(
    ("pools", "expected"),
    [
        ([ON_FIRST], ["192.0.2.1 from 192.0.2.11"]),
        ([ON_FIRST, ON_FIRST_IPV6], ["192.0.2.1 from 192.0.2.11"]),
        ([ON_FIRST_IPV6], ["2001:db8::1 from 2001:db8::11"]),
        ([ON_SECOND], []),
    ],
)
def test_the_gateway_is_probed_only_in_a_subnet_with_a_pool(pools, expected):
    assert chosen(*pools) == expected


def test_a_link_local_gateway_is_probed_for_an_ipv6_pool():
    pool = a_pool("six", "2001:db8:2::100", "2001:db8:2::110")
    assert chosen(pool, second_gateways=["fe80::1"]) == ["fe80::1 from 2001:db8:2::11"]


def test_the_gateway_of_a_service_vlan_is_probed():
    assert chosen(ON_SECOND, vlan_gateways=["198.51.100.1/24"]) == ["198.51.100.1 from 198.51.100.11"]


@pytest.mark.parametrize(
    ("peer", "expected"),
    [
        (a_peer("198.51.100.2"), ["198.51.100.2 from 198.51.100.11"]),
        (a_peer("192.0.2.2"), ["192.0.2.2 from 192.0.2.11"]),
        (a_peer("10.0.0.1"), ["192.0.2.1 from 192.0.2.11"]),
        (Peer("unnumbered", 64512, 64513, interface="eth2"), []),
    ],
    ids=["second network", "beside the gateway", "multihop", "unnumbered"],
)
def test_with_bgp_the_gateway_is_probed_only_for_a_multihop_peer(peer, expected):
    assert chosen(ROUTED, peers=[peer]) == expected


def test_few_routers_are_asked():
    peers = [a_peer(f"192.0.2.{host}") for host in range(2, 9)]
    assert len(chosen(ROUTED, peers=peers)) == routers.ROUTERS_MAX
