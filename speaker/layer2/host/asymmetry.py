"""Finds where remote clients fail because the route back to them uses another interface."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.host import HostKernel
from metallb_py.kernel.netlink import gateways
from metallb_py.kernel.netlink.model import Action
from metallb_py.kernel.packets.ip import FOREIGN
from metallb_py.kernel.timer import wait_until
from metallb_py.status.host import AsymmetricRange
from speaker.decide.world import Link, World
from speaker.layer2 import vlans

FRESH_S: Final = 15.0
"""For how long /status repeats the asymmetric routes that were found. A search may read the whole routing table."""
WAIT_S: Final = 1.0
"""For how long /status waits for a search. lbctl waits 2 s at least, and a million routes take longer."""


class AsymmetricRoutes:
    """Searches on demand for L2Advertisements whose replies leave by another interface.

    Keep run() running. `latest` is the result of the last search. Only /status shows it, so nothing polls.
    """

    def __init__(self, world: Callable[[], World], host: HostKernel) -> None:
        self.latest: list[AsymmetricRange] = []
        self._world = world
        self._host = host
        self._searched_inputs: tuple[object, ...] = ()
        self._searched_at = -math.inf
        self._search_requested = asyncio.Event()
        self._search_ended = asyncio.Event()

    async def refresh(self) -> None:
        """Request a new check for asymmetric routes, and wait for up to WAIT_S.

        A longer check goes on, and updates `latest` when it ends.
        """
        self._search_ended.clear()
        self._search_requested.set()
        await wait_until(self._search_ended, asyncio.get_running_loop().time() + WAIT_S)

    async def run(self) -> None:
        """Check for asymmetric routes whenever refresh() asks, one check at a time, until cancelled."""
        while True:
            await self._search_requested.wait()
            await self._search()
            self._search_requested.clear()
            self._search_ended.set()

    async def _search(self) -> None:
        world = self._world()
        inputs = (world.cluster.config, world.cluster.nodes.get(world.me), world.links)
        now = asyncio.get_running_loop().time
        if inputs == self._searched_inputs and now() < self._searched_at + FRESH_S:
            return
        with suppress(OSError):
            self.latest = await find(world, self._host)
            self._searched_inputs = inputs
            self._searched_at = now()


async def find(world: World, host: HostKernel) -> list[AsymmetricRange]:
    """Describe, for /status, the L2Advertisements without a gateway whose replies leave by another interface.

    It needs no capability, and sends nothing.
    """
    asymmetric: list[AsymmetricRange] = []
    advertisements = vlans.own_advertisements(world)
    for version, client in FOREIGN.items():
        route_to_client = await host.routing.look_up(client)
        if route_to_client is None:
            continue
        outgoing_index, _ = route_to_client
        has_user_route: dict[tuple[Link, ...], bool] = {}  # Each answer costs a dump of all routes.
        for advertisement in advertisements:
            has_gateway = any(ip.version == version for ip in advertisement.gateways)
            if has_gateway:
                continue
            for span in vlans.ranges_of(advertisement, version, world):
                links = vlans.expected_links(advertisement, span.first, world)
                is_symmetric = any(link.index == outgoing_index for link in links)
                if not links or is_symmetric:
                    continue
                if links not in has_user_route:
                    has_user_route[links] = await _routed_by_the_user(links, span.first, world, host)
                if not has_user_route[links]:
                    interface_names = dict(host.interfaces())
                    leaves_by = interface_names.get(outgoing_index, "")
                    entry = AsymmetricRange(
                        advertisement=advertisement.name,
                        first=str(span.first),
                        last=str(span.last),
                        interface=links[0].name,
                        leaves_by=leaves_by,
                    )
                    asymmetric.append(entry)
    return asymmetric


async def _routed_by_the_user(links: tuple[Link, ...], address: IPAddress, world: World, host: HostKernel) -> bool:
    """Return whether a static route or policy routing sends a Pod's replies to some client subnet through these interfaces."""
    ips_of_nodes = node_ips(world)
    policy_tables = await _tables_for_replies(links, address, host)
    indexes = {link.index for link in links}
    is_routed = False
    async for route in host.routes_through(indexes, address.version):
        is_host_route = route.network.prefixlen == route.network.max_prefixlen
        leads_to_node = route.gateway in ips_of_nodes  # Such as a CNI's route to the Pods of another node.
        if is_host_route or leads_to_node:
            continue
        if route.table == gateways.RT_TABLE_MAIN:
            # A second default route in the main table is never used.
            is_routed |= route.network.prefixlen > 0
        else:
            is_routed |= route.table in policy_tables
    return is_routed


async def _tables_for_replies(links: tuple[Link, ...], address: IPAddress, host: HostKernel) -> set[int]:
    """Return the tables to which a routing rule may send a Pod's replies.

    A rule on the VLAN's source IPs does not count, because a reply gets the external IP only after routing.
    """
    vlan_networks = [ip_network(address)]
    for link in links:
        vlan_networks += link.subnets_of(address.version)
    tables: set[int] = set()
    async for rule in host.routing.rules():
        if rule.version != address.version or rule.action != Action.LOOKUP:
            continue
        matches_vlan_source = rule.source is not None and any(map(rule.source.overlaps, vlan_networks))
        if not matches_vlan_source:
            tables.add(rule.target)
    return tables


def node_ips(world: World) -> set[IPAddress]:
    """Return the IPs of all nodes."""
    ips: set[IPAddress] = set()
    for health in world.cluster.health.values():
        ips.update(published.ip for published in health.addresses)
    for node in world.cluster.nodes.values():
        ips.update(node.addresses)
    return ips
