"""IP conflict detection against the proxy ARP of a Linux router."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address, ip_interface

import pytest
from msgspec.structs import replace

from lab.network.setns import inside
from lab.waiting import until
from speaker.admission.conflict_detection import ConflictDetector
from speaker.decide.admission import ProbeState
from speaker.decide.health import NodeHealth
from speaker.decide.world import Node, Speakers
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.host.links import LinkWatch
from speaker.layer2.probe.prober import AddressProber
from tests.support.builders_speaker import a_config, a_pool, a_world
from tests.support.networks.hosts import ip, namespaces, neighbour, sysctl
from tests.support.wires import Lines, at_work

pytestmark = pytest.mark.needs("root")

OWN, PROXIED = "192.0.2.10", "192.0.2.20"
ROUTER_MAC = "02:00:00:00:00:01"
NODE_MACS = {"eth0": "02:00:00:00:00:10", "eth1": "02:00:00:00:00:11"}


@dataclass
class Lan:
    """The namespaces of a node with two NICs, a router and another host. The router also has a device `vpn`."""

    node: str
    router: str
    host: str

    def proxy_one(self, address: str) -> None:
        ip(self.router, f"route add {address} dev vpn; neighbour add proxy {address} dev lan")

    async def finds(self, address: str, pool: str = "", internal_ip: str = OWN, published: str = "") -> str:
        """Return the MAC address that has an IP, or nothing. The pool is by default a range of 32 IPs around it."""
        target = ip_address(address)
        first, last = pool.split("-") if pool else (str(target - 4), str(target + 27))
        with inside(self.node):
            watch = LinkWatch(asyncio.Event(), Lines())
            async with at_work(watch.run()):
                await until(lambda: sum(link.carrier for link in watch.links if link.name in NODE_MACS) == 2)
                links = tuple(link for link in watch.links if link.name in NODE_MACS)
                node = {"a": Node("a", internal_ip=ip_address(internal_ip))}
                world = a_world("a", config=a_config(pools=(a_pool(first=first, last=last),)), links=links, node=node)
                health = {"a": NodeHealth(addresses=tuple(map(ip_interface, published.split())))}
                macs = {link.name: link.mac for link in links}
                prober = partial(AddressProber, log=Lines(), budget=ArpBudget(), macs=lambda: macs, ignored=macs.values)
                detector = ConflictDetector(
                    "a", prober, lambda _: None, Lines(), annotate=lambda _: None, can_annotate=lambda: True
                )
                with closing(detector):
                    detector.sync(replace(world, cluster=replace(world.cluster, health=health)), Speakers())
                    detector.follow(target, (), "a", previous_owner=None, answering=False)
                    detector.probe(target, frozenset(macs))
                    await until(lambda: detector.state.result(target) is not ProbeState.PENDING)
                    result = detector.state.result(target)
        return "" if result is ProbeState.FREE else result.hex(":")


@pytest.fixture
def lan() -> Iterator[Lan]:
    made = Lan(*(f"lbpa{os.getpid()}{role}" for role in "nrh"))
    with namespaces(made.node, made.router, made.host):
        ip(made.router, f"link add lan address {ROUTER_MAC} up type bridge; address add 192.0.2.1/24 dev lan")
        ip(made.router, "link add vpn up type veth peer name far; link set far up")
        sysctl(made.router, "ipv4/ip_forward", 1)
        for name, mac in NODE_MACS.items():
            ip(made.node, f"link add {name} address {mac} up type veth peer name {name} netns {made.router}")
            ip(made.router, f"link set {name} master lan up")
        ip(made.host, f"link add eth0 up type veth peer name host netns {made.router}")
        ip(made.router, "link set host master lan up")
        ip(made.node, f"address add {OWN}/24 dev eth0")
        sysctl(made.node, "ipv4/conf/all/arp_ignore", 1)
        yield made


async def test_an_ip_with_a_proxy_entry_is_taken_and_its_neighbor_is_free(lan: Lan) -> None:
    lan.proxy_one(PROXIED)
    assert await lan.finds(PROXIED) == ROUTER_MAC
    assert await lan.finds("192.0.2.21") == ""


async def test_an_ip_that_a_proxy_routes_elsewhere_is_taken(lan: Lan) -> None:
    ip(lan.router, f"route add {PROXIED} dev vpn")
    sysctl(lan.router, "ipv4/conf/lan/proxy_arp", 1)
    assert await lan.finds(PROXIED) == ROUTER_MAC


async def test_a_proxied_ip_is_found_outside_the_nodes_subnet(lan: Lan) -> None:
    lan.proxy_one("198.51.100.20")
    assert await lan.finds("198.51.100.20") == ROUTER_MAC


async def test_a_proxied_ip_is_found_in_a_network_without_the_internal_ip(lan: Lan) -> None:
    lan.proxy_one(PROXIED)
    assert await lan.finds(PROXIED, internal_ip="203.0.113.10", published=f"{OWN}/24") == ROUTER_MAC


async def test_the_request_comes_from_the_subnet_of_the_ip(lan: Lan) -> None:
    lan.proxy_one(PROXIED)
    ip(lan.node, f"address flush dev eth0; address add 10.0.0.10/24 dev eth0; address add {OWN}/24 dev eth0")
    sysctl(lan.router, "ipv4/conf/all/rp_filter", 1)
    assert await lan.finds(PROXIED, internal_ip="10.0.0.10", published=f"10.0.0.10/24 {OWN}/24") == ROUTER_MAC


async def test_a_proxied_ipv6_address_is_taken(lan: Lan) -> None:
    sysctl(lan.router, "ipv6/conf/all/forwarding", 1)
    sysctl(lan.router, "ipv6/conf/all/proxy_ndp", 1)
    lan.proxy_one("2001:db8::20")
    assert await lan.finds("2001:db8::20") == ROUTER_MAC


@pytest.mark.parametrize(
    ("address", "pool"),
    [
        pytest.param(PROXIED, "", id="a range"),
        pytest.param("192.0.2.41", "192.0.2.41-192.0.2.41", id="beside a host"),
        pytest.param("192.0.2.11", "192.0.2.11-192.0.2.11", id="beside the node"),
    ],
)
async def test_a_proxy_for_all_ips_is_no_conflict(lan: Lan, address: str, pool: str) -> None:
    ip(lan.host, "address add 192.0.2.42/24 dev eth0")
    sysctl(lan.router, "ipv4/conf/lan/proxy_arp_pvlan", 1)
    assert await lan.finds(address, pool) == ""
    assert neighbour(lan.router, ip_address(OWN)) == NODE_MACS["eth0"], "the router has heard a request"


@pytest.mark.parametrize("second_ip", ["192.0.2.12/24", "10.0.0.10/24", ""])
async def test_no_request_moves_the_nodes_ip_to_its_other_nic(lan: Lan, second_ip: str) -> None:
    lan.proxy_one(PROXIED)
    if second_ip:
        ip(lan.node, f"address add {second_ip} dev eth1")
    sysctl(lan.router, "ipv4/neigh/lan/locktime", 0)
    assert await lan.finds(PROXIED) == ROUTER_MAC
    assert neighbour(lan.router, ip_address(OWN)) == NODE_MACS["eth0"]
