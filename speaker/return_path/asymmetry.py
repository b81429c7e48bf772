"""Finds where remote clients fail because the route back to them uses another interface."""

from __future__ import annotations

from ipaddress import ip_network

from config.model import IPAddress
from metallb_kernel.host import HostKernel
from metallb_kernel.netlink import gateways
from metallb_kernel.netlink.model import Action
from metallb_kernel.packets.ip import FOREIGN
from speaker.decide.world import Link, World
from speaker.layer2.host.reverse_path import rp_filter
from speaker.return_path import paths


async def find(world: World, host: HostKernel) -> list[dict[str, object]]:
    """Describe such L2Advertisements without a gateway for /status. It needs no capability, and sends nothing."""
    found: list[dict[str, object]] = []
    advertisements = paths.own_advertisements(world)
    for version, client in FOREIGN.items():
        if (route := await host.routing.look_up(client)) is None:
            continue
        routed: dict[tuple[Link, ...], bool] = {}
        for advertisement in advertisements:
            has_gateway = any(ip.version == version for ip in advertisement.gateways)
            for span in () if has_gateway else paths.ranges_of(advertisement, version, world):
                links = paths.expected_links(advertisement, span.first, world)
                if not links or any(link.index == route[0] for link in links):
                    continue
                if links not in routed:
                    routed[links] = await _routed_by_the_user(links, span.first, world, host)
                if not routed[links]:
                    leaves_by = dict(host.interfaces()).get(route[0], "")
                    found.append(paths.describe(advertisement, span, interface=links[0].name, leaves_by=leaves_by))
    return found


async def _routed_by_the_user(links: tuple[Link, ...], address: IPAddress, world: World, host: HostKernel) -> bool:
    """Return whether a static route or policy routing sends a Pod's replies to some client subnet through these interfaces.

    A rule on the VLAN's source IPs does not, because a reply gets the external IP only after routing.
    """
    vlan = [ip_network(address), *(subnet for link in links for subnet in link.subnets if subnet.version == address.version)]
    nodes = _node_ips(world)
    lookups = [rule async for rule in host.routing.rules() if (rule.version, rule.action) == (address.version, Action.LOOKUP)]
    tables = {rule.target for rule in lookups if rule.source is None or not any(map(rule.source.overlaps, vlan))}
    found = False
    async for route in host.routes_through({link.index for link in links}, address.version):
        if route.network.prefixlen < route.network.max_prefixlen and route.gateway not in nodes:
            # A second default route in the main table is never used.
            found |= route.network.prefixlen > 0 if route.table == gateways.RT_TABLE_MAIN else route.table in tables
    return found


async def drops_requests_for_other_nodes(path: paths.Path, world: World, host: HostKernel) -> bool:
    """Return whether strict rp_filter drops requests that leave by the path's own interface.

    The kernel's lookup of such a client resembles that of the Pod, so it jumps over the path's table too.
    """
    if path.gateway.version != 4 or rp_filter(path.link.name, host.read_sysctl) != 1:
        return False
    if (default := await host.routing.look_up(FOREIGN[4])) and default[0] == path.link.index:
        return False
    next_hops = {route.gateway async for route in host.routes_through({path.link.index}, 4)}
    return not next_hops.isdisjoint(_node_ips(world))


def _node_ips(world: World) -> set[IPAddress]:
    published = {own.ip for health in world.cluster.health.values() for own in health.addresses}
    return published.union(*(node.addresses for node in world.cluster.nodes.values()))
