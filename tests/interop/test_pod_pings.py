"""The pings of old Pod IPs and of their bridges, through a VXLAN tunnel between real kernels."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_address
from typing import NamedTuple

import pytest

from lab.network.setns import inside
from lab.waiting import wait_for
from speaker.health.pod_pings import PodPingSocket, ping_one_hop
from tests.support.networks.hosts import ip, namespaces, sysctl

pytestmark = pytest.mark.needs("root")

POD = {4: "198.18.2.7", 6: "2001:db8:198:2::7"}
BRIDGE = {4: "198.18.2.1", 6: "2001:db8:198:2::1"}
ROUTER = {4: "203.0.113.1", 6: "2001:db8:113::1"}


class Site(NamedTuple):
    node: str
    peer: str
    pod: str
    router: str


@pytest.fixture
def site() -> Iterator[Site]:
    """A node with a default route, and a tunnel to a peer that has a Pod."""
    node, peer, pod, router = names = Site(*(f"pings-{os.getpid()}-{role}" for role in Site._fields))
    with namespaces(*names):
        for name in (peer, router):
            sysctl(name, "ipv4/ip_forward", 1)
            sysctl(name, "ipv6/conf/all/forwarding", 1)
        ip(node, f"link add eth0 type veth peer eth0 netns {peer}; link add uplink type veth peer eth0 netns {router}")
        ip(peer, f"link add cni0 type veth peer eth0 netns {pod}")
        configure(node, "eth0", "192.0.2.1/24")
        configure(peer, "eth0", "192.0.2.2/24")
        configure(node, "uplink", "203.0.113.2/24", "2001:db8:113::2/64")
        configure(router, "eth0", f"{ROUTER[4]}/24", f"{ROUTER[6]}/64")
        configure(peer, "cni0", "198.18.2.1/24", "2001:db8:198:2::1/64")
        configure(pod, "eth0", f"{POD[4]}/24", f"{POD[6]}/64")
        ip(node, f"route add default via {ROUTER[4]}; route add default via {ROUTER[6]}")
        ip(pod, "route add default via 198.18.2.1; route add default via 2001:db8:198:2::1")
        for name, own, other in ((node, 1, 2), (peer, 2, 1)):
            ip(name, f"link add tunnel type vxlan id 1 remote 192.0.2.{other} dstport 8472")
            configure(name, "tunnel", f"198.18.{own}.0/32", f"2001:db8:198:{own}::100/128")
            ip(name, f"route add 198.18.{other}.0/24 via 198.18.{other}.0 dev tunnel onlink")
            ip(name, f"route add 2001:db8:198:{other}::/64 via 2001:db8:198:{other}::100 dev tunnel onlink")
        yield names


def configure(namespace: str, link: str, *addresses: str) -> None:
    commands = [f"address add {address} dev {link}" for address in addresses]
    ip(namespace, ";".join([*commands, f"link set {link} up"]))


@pytest.mark.parametrize("version", [4, 6])
def test_a_missing_route_is_silence(site: Site, version: int) -> None:
    ip(site.node, "link delete tunnel; link delete uplink")
    with inside(site.node), closing(PodPingSocket(ip_address(POD[version]))) as ping:
        assert not ping.answered()


@pytest.mark.parametrize("version", [4, 6])
def test_a_ping_of_one_hop_reaches_a_bridge_through_the_tunnel_but_is_not_routed_on(site: Site, version: int) -> None:
    with inside(site.node), closing(ping_one_hop(ip_address(POD[version]))) as to_pod:
        with closing(ping_one_hop(ip_address(BRIDGE[version]))) as to_bridge:
            wait_for(to_bridge.answered, "the bridge's reply")
        assert not to_pod.answered()
    with inside(site.node), closing(PodPingSocket(ip_address(POD[version]))) as to_pod:
        wait_for(to_pod.answered, "the Pod's reply")
