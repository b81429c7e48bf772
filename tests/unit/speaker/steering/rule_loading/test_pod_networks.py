"""Which clients a node's routes show to be Pods."""

from ipaddress import ip_address, ip_network

import pytest

from metallb_py.kernel.netlink.model import Route
from speaker.steering.rule_loading.pod_networks import NetworkSet, pod_networks

LAN = "0.0.0.0/0 eth0, 192.168.1.0/24 eth0"


def networks(table, uplinks=()):
    entries = [entry.split() for entry in table.split(", ")]
    indexes = {name: index for index, (_, name) in enumerate(entries)}
    routes = [Route(254, ip_network(network), indexes[name]) for network, name in entries]
    names = {index: name for name, index in indexes.items()}
    return " ".join(map(str, pod_networks(routes, names, [indexes[name] for name in uplinks])))


@pytest.mark.parametrize(
    ("table", "expected"),
    [
        pytest.param(f"{LAN}, 10.244.1.0/24 cni0, 10.244.2.0/24 flannel.1", "10.244.1.0/24", id="Flannel"),
        pytest.param(f"{LAN}, fd00:1::/64 cni0, fd00:1::/128 flannel-v6.1", "fd00:1::/64", id="Flannel with IPv6"),
        pytest.param(
            f"{LAN}, 192.168.57.3 cali0a, 192.168.57.9 cali0b, 192.168.58.0/26 tunl0, fe80::/64 cali0a, fd00::3 cali0a",
            "192.168.57.3/32 192.168.57.9/32 fd00::3/128",
            id="Calico",
        ),
        pytest.param(f"{LAN}, 10.0.1.0/24 cilium_host, 10.0.1.9 cilium_host", "10.0.1.0/24", id="Cilium"),
        pytest.param(f"{LAN}, 10.1.0.0/24 eth1, 10.2.0.0/24 br0, 10.3.0.0/24 wg0", "", id="other networks"),
        pytest.param("0.0.0.0/0 cni0, 192.168.1.0/24 cni0", "", id="Pods on the bridge of the LAN"),
        pytest.param(f"{LAN}, 192.168.0.0/16 weave", "", id="a LAN within the Pod network"),
        pytest.param(f"{LAN}, 10.0.0.0/8 eth0, 10.0.0.0/24 cni0", "10.0.0.0/24", id="Pods within a routed network"),
    ],
)
def test_pods_are_behind_the_interfaces_of_the_cni(table, expected):
    assert networks(table) == expected


def test_an_interface_that_a_pool_is_announced_on_leads_to_clients():
    assert networks(f"{LAN}, 10.1.0.0/24 cni0, 10.2.0.0/24 cni1", uplinks=["cni0"]) == "10.2.0.0/24"


@pytest.mark.parametrize(
    ("address", "is_in"),
    [("10.0.1.255", True), ("10.0.2.0", False), ("10.0.3.3", True), ("fd00::1", True), ("::10.0.1.1", False)],
)
def test_an_ip_is_found_in_networks_of_any_length(address, is_in):
    all_networks = NetworkSet(map(ip_network, ("10.0.1.0/24", "10.0.3.3", "fd00::/64")))
    assert (ip_address(address) in all_networks) == is_in
