"""Which links the guard takes for uplinks. tests/interop/test_guard.py runs its rules."""

import re
from ipaddress import ip_address, ip_interface, ip_network

import pytest
from msgspec.structs import replace

from config.model import Peer
from speaker.steering import guard_rules
from tests.support.builders_speaker import MAC, a_config, a_link, an_advertisement

OWN = ip_interface("192.0.2.1/24")
FIRST = a_link(subnets=(OWN.network,))
SECOND = a_link("eth1", 3, subnets=(ip_network("198.51.100.0/24"),))
ROUTER = ip_address("198.51.100.1")


def with_peer(**peer):
    return replace(a_config(), peers=(Peer("router", 64512, **peer),))


@pytest.mark.parametrize(
    ("config", "second", "is_uplink"),
    [
        pytest.param(a_config(), SECOND, False, id="a network of virtual machines"),
        pytest.param(a_config(), replace(SECOND, gateways=(ROUTER,)), True, id="a default route"),
        pytest.param(a_config(an_advertisement(interfaces="eth1")), replace(SECOND, subnets=()), True, id="a service VLAN"),
        pytest.param(with_peer(address=ROUTER), SECOND, True, id="a BGP router"),
        pytest.param(with_peer(interface="eth1"), SECOND, True, id="an unnumbered BGP router"),
        pytest.param(with_peer(address=OWN.ip + 1), SECOND, False, id="a BGP router elsewhere"),
    ],
)
def test_packets_are_dropped_only_on_uplinks(config, second, is_uplink):
    rules = guard_rules.render(config, [FIRST, second], [OWN], [MAC])
    drops = [rule for rule in rules.chains["transit4"] if rule.endswith("goto closed")]
    assert set(re.findall(r"eth\d", " ".join(drops))) == ({"eth0", "eth1"} if is_uplink else {"eth0"})


def test_each_family_has_its_own_set():
    ipv4 = ip_address("192.0.2.10")
    ipv6 = ip_address("2001:db8::10")
    assert guard_rules.elements([ipv4, ipv6]) == {"ips4": [ipv4], "ips6": [ipv6]}
