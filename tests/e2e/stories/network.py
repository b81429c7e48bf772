"""The lab's network for a story: the second network, the clients' source IPs and routes, and the routers."""

from __future__ import annotations

import itertools
from collections.abc import Collection
from ipaddress import ip_address, ip_network
from typing import Final

from lab.cluster.handle import Cluster
from lab.network.topology import CLIENT, ROUTERS, SECOND_PORT, SWITCH
from lab.routers import fabric
from lab.routers.model import Router
from tests.support.losses import objects
from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.plan import FIRST, SECOND, Network
from tests.support.simulated_cluster.story import Layout

SOURCES: Final = {4: ip_network("10.77.0.0/24"), 6: ip_network("2001:db8:77::/64")}
GATEWAY: Final = "r1"
"""The nodes' default router. All replies cross it, on the first network."""
_PREFIX_LENGTHS: Final = {4: 24, 6: 64}
_HOSTS: Final = range(1, 252)
SOURCE_IPS: Final = [str(subnet[host]) for subnet in SOURCES.values() for host in _HOSTS]
_source_numbers: Final = itertools.cycle(_HOSTS)


def source_for(ip: str) -> str:
    """Return the next source IP in the family of an IP."""
    return str(SOURCES[ip_address(ip).version][next(_source_numbers)])


def run(lab: Cluster, machine: str, *commands: str) -> None:
    lab.execute(machine, "sh", "-e", stdin="\n".join(commands), check=True)


def build(lab: Cluster, layout: Layout) -> None:
    if layout.second_network:
        _add_second_network(lab, [CLIENT, "r2", *layout.second_network])
    _route_replies(lab)
    for mode in plan.modes_of(layout):
        _route_requests(lab, layout, mode)
    lab.set_routers(_routers(layout))


def _add_second_network(lab: Cluster, hosts: Collection[str]) -> None:
    link = SECOND.interface
    run(lab, SWITCH, "ip link add second up type bridge mcast_snooping 0")
    for host in hosts:
        netns = lab.topology.netns(host)
        run(lab, SWITCH, f"ip link add {SECOND_PORT}{host} up master second type veth peer name {link} netns {netns}")
        additions = [f"ip address add {_with_prefix(SECOND, host, version)} dev {link}" for version in SOURCES]
        run(lab, host, f"ip link set {link} up", *additions)


def _with_prefix(network: Network, host: str, version: int) -> str:
    return f"{network.address(host, version)}/{_PREFIX_LENGTHS[version]}"


def _route_replies(lab: Cluster) -> None:
    run(lab, CLIENT, "echo 2 > /proc/sys/net/ipv4/conf/all/arp_announce")  # ARP requests come from the interface's own IP.
    for version, sources in SOURCES.items():
        run(lab, CLIENT, f"echo 1 > /proc/sys/net/ipv{version}/ip_nonlocal_bind", f"ip route add local {sources} dev lo")
        for node in lab.nodes:
            run(lab, node, f"ip route add default via {FIRST.address(GATEWAY, version)}")
        for router in ROUTERS:
            run(lab, router, f"ip route add {sources} via {FIRST.address(CLIENT, version)}")
    for router in ROUTERS:
        lab.hash_by_headers(router)


def _route_requests(lab: Cluster, layout: Layout, mode: str) -> None:
    network = plan.network_of(mode, layout)
    peer = plan.MODES[mode].peer
    routes = []
    for prefix in {*plan.pool_ranges(mode), *plan.pool_ranges(mode, renumbered=True)}:
        route = f"ip route add {prefix} dev {network.interface}"
        if peer is not None:
            route += f" via {network.address(peer.router, ip_network(prefix).version)}"
        routes.append(route)
    run(lab, CLIENT, *routes)


def _routers(layout: Layout) -> list[Router]:
    """Return both routers, or none if the story has no BGP."""
    neighbors = {name: [] for name in ROUTERS}
    for mode in plan.modes_of(layout):
        peer = plan.MODES[mode].peer
        if peer is None:
            continue
        network = plan.network_of(mode, layout)
        for node in layout.node_names if network is FIRST else layout.second_network:
            address = str(network.address(node, peer.ip_version))
            neighbors[peer.router].append(objects.neighbor(node, address, peer))
    if not any(neighbors.values()):
        return []
    routers = []
    for name, kind in zip(ROUTERS, fabric.KINDS, strict=True):
        router_id = str(FIRST.address(name, 4))
        routers.append(Router(kind=kind, asn=fabric.ROUTER_AS, router_id=router_id, neighbors=tuple(neighbors[name]), paths=8))
    return routers
