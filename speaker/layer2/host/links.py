"""Keeps this node's network interfaces and their addresses as frozen values. link_reader.py reads them.

The reconcile loop reads `LinkWatch.links` and BGP reads `LinkWatch.addresses`; a change sets `dirty`.
speaker/decide/interfaces.py decides which links may announce.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from config.model import InterfaceAddress, InterfaceName, IPAddress
from config.networks import Network
from metallb_py.kernel.netlink import gateways
from metallb_py.kernel.netlink.addresses import Addresses
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.world import Link
from speaker.layer2.host.link_reader import LinkReader, LinkSource
from speaker.layer2.host.reverse_path import source_address

ROUTE_CHECK_S = 5.0
"""How often to look up the route of a subnet that is on several interfaces."""


def _with_addresses(link: Link, addresses: Sequence[InterfaceAddress]) -> Link:
    return replace(
        link,
        link_locals=tuple(sorted(ip.packed for ip in addresses if ip.version == 6 and ip.is_link_local)),
        subnets=tuple(dict.fromkeys(ip.network for ip in addresses if not _is_host_address(ip) and not ip.is_link_local)),
    )


def _with_gateway(link: Link, gateway: IPAddress) -> Link:
    if not gateway.is_link_local:
        return replace(link, gateways=(*link.gateways, gateway))
    if gateway.version == 6:
        return replace(link, link_local_gateways=(*link.link_local_gateways, gateway))
    return link


def _is_host_address(address: InterfaceAddress) -> bool:
    return address.network.prefixlen == address.max_prefixlen


class LinkWatch:
    """This node's current network interfaces and addresses. run() keeps them up to date from `source`, by default netlink."""

    def __init__(self, dirty: asyncio.Event, log: Logger, source: LinkSource | None = None) -> None:
        self._source = source or LinkReader()
        self._dirty = dirty
        self._log = log
        self._by_index: Mapping[int, Link] = {}
        self._addresses: Addresses | None = None
        self.deprecated: frozenset[InterfaceAddress] = frozenset()
        """The addresses whose preferred lifetime has ended."""
        self.api_ips: frozenset[IPAddress] = frozenset()
        """The API server's IPs that this node holds."""
        self._gateways: gateways.Gateways | None = frozenset()
        """The default gateways; None while they are being read for the first time."""
        self._bare: Mapping[int, Link] | None = None
        """The links without the fields derived from their addresses."""
        self.synced = False
        self.generation = 0
        """Increases whenever a link or an address changes."""
        self.changed = asyncio.Event()
        """Set together with `dirty`, for tasks that wait for link changes only."""

    @property
    def links(self) -> tuple[Link, ...]:
        """All links, in index order."""
        return tuple(self._by_index[index] for index in sorted(self._by_index))

    @property
    def addresses(self) -> Mapping[InterfaceName, tuple[InterfaceAddress, ...]]:
        """The addresses of every link by its name, including links without any."""
        return {link.name: (self._addresses or {}).get(index, ()) for index, link in self._by_index.items()}

    @property
    def vrfs(self) -> Mapping[InterfaceName, InterfaceName]:
        """The VRF of each link that is in one."""
        links = self._by_index
        return {link.name: links[link.vrf].name for link in links.values() if link.vrf in links}

    async def run(self) -> None:
        """Keep the links, addresses and gateways up to date until cancelled."""
        if not self.synced:
            self._gateways = None
        async with asyncio.TaskGroup() as group:
            group.create_task(self._source.run(self, self._log), name="read links")
            while True:
                await asyncio.sleep(ROUTE_CHECK_S)
                if _shared_subnets(self._by_index):
                    self._publish()

    def set_links(self, links: Mapping[int, Link]) -> None:
        """Store the current links, and publish the result."""
        self._bare = links
        self._publish()

    def set_addresses(
        self, addresses: Addresses, deprecated: frozenset[InterfaceAddress], api_ips: frozenset[IPAddress]
    ) -> None:
        """Store the links' current addresses, and publish them if they have changed."""
        if (addresses, deprecated, api_ips) == (self._addresses, self.deprecated, self.api_ips):
            return
        self._addresses = addresses
        self.deprecated = deprecated
        self.api_ips = api_ips
        self._publish(changed=True)

    def set_gateways(self, found: gateways.Gateways) -> None:
        """Store the current default gateways, and publish the result."""
        self._gateways = found
        self._publish()

    def _publish(self, *, changed: bool = False) -> None:
        if self._bare is None or self._addresses is None or self._gateways is None:
            return
        links = {  # Links without ARP, such as kube-ipvs0, never announce: their addresses need no scan.
            index: _with_addresses(link, () if link.noarp else self._addresses.get(index, ()))
            for index, link in self._bare.items()
        }
        _mark_routes(links, self._addresses)
        self._gateways = _without_own(self._gateways, self._addresses)
        for index, gateway in sorted(self._gateways, key=str):
            if index in links:
                links[index] = _with_gateway(links[index], gateway)
        if changed or not self.synced or links != self._by_index:
            self._by_index, self.synced = links, True
            self.generation += 1
            self.changed.set()
            self._dirty.set()


def _without_own(default_gateways: gateways.Gateways, addresses: Addresses) -> gateways.Gateways:
    """Drop the routes through a link's own address, which only say that everything is on-link."""
    return frozenset((index, ip) for index, ip in default_gateways if all(own.ip != ip for own in addresses.get(index, ())))


def _shared_subnets(links: Mapping[int, Link]) -> list[Network]:
    counts = Counter(subnet for link in links.values() for subnet in link.subnets)
    return [subnet for subnet, count in counts.items() if count > 1]


def _mark_routes(links: dict[int, Link], addresses: Addresses) -> None:
    """Where several links have addresses in one subnet, mark those that the kernel's route does not use."""
    for subnet in _shared_subnets(links):
        link_index_of = {address.ip: index for index, on_link in addresses.items() for address in on_link if address in subnet}
        source = source_address(subnet, link_index_of)
        for index, link in links.items():
            if source is not None and subnet in link.subnets and link_index_of.get(source, index) != index:
                links[index] = replace(link, routed_elsewhere=(*link.routed_elsewhere, subnet))
