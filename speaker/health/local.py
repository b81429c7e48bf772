"""The health checks that need only this node's interfaces and its Node object."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from config.model import InterfaceAddress, InterfaceName
from config.networks import Network
from speaker.decide import election, interfaces
from speaker.decide.health import ADDRESSES_MAX, OFF_LINK, Check, Fault
from speaker.decide.penalties import has_pool
from speaker.decide.world import Link, World

_DOCKER: Final = re.compile(r"br-[0-9a-f]{12}|docker.*")
"""Docker's bridges lead to no client, have carrier only while a container runs, and take their subnets from private ranges."""


def _uplinks(world: World) -> list[Link]:
    return [link for link in world.links if not _DOCKER.fullmatch(link.name)]


def is_live(link: Link) -> bool:
    """Return whether an interface is up and has carrier."""
    return link.up and link.carrier


def own_addresses(
    world: World, addresses: Mapping[InterfaceName, Sequence[InterfaceAddress]]
) -> Mapping[InterfaceAddress, Link]:
    """Return one address in each subnet with its interface; if there are too many, subnets with a pool come first."""
    found = [
        (address, link)
        for link in _uplinks(world)
        if link.subnets and interfaces.unusable_reason(link) is None
        for address in addresses.get(link.name, ())
        if address.network in link.subnets
    ]
    best: dict[Network, tuple[InterfaceAddress, Link]] = {}
    for address, link in sorted(found, key=lambda one: (not one[1].carrier, one[0].network in one[1].routed_elsewhere)):
        best.setdefault(address.network, (address, link))
    order = sorted(best, key=lambda network: (not has_pool(network, world.cluster.config), str(network)))
    return dict(best[network] for network in order[:ADDRESSES_MAX])


def macs(world: World, probed: Iterable[InterfaceAddress], own: Mapping[InterfaceAddress, Link]) -> Mapping[bytes, bytes]:
    """Return NodeHealth.macs."""
    several = len({link.mac for link in _uplinks(world) if interfaces.unusable_reason(link) is None}) > 1
    return {address.packed: own[address].mac for address in probed if several and address.version == 4}


class LocalChecks:
    """Remembers the subnets of dead interfaces, from which the kernel or a network manager removes the addresses."""

    def __init__(self) -> None:
        self._subnets: Mapping[InterfaceName, frozenset[Network]] = {}
        self._was_ready = False

    def failing(self, world: World, *, ready: bool = True) -> frozenset[Fault]:
        """Return the checks that fail now.

        A Node that is not `ready` may still lack its CNI. Once it has been, NotReady says little: it forwards without a kubelet.
        """
        links = _uplinks(world)
        self._subnets = {
            link.name: frozenset(link.subnets).union(() if is_live(link) else self._subnets.get(link.name, ()))
            for link in links
        }
        # A second interface in a subnet is no substitute while the kernel routes the replies through the dead one.
        live = {one for link in links if is_live(link) for one in link.subnets if one not in link.routed_elsewhere}
        dead = {one for link in links if not is_live(link) for one in self._subnets[link.name]} - live
        faults = {Fault(Check.NO_CARRIER, str(network)) for network in dead if has_pool(network, world.cluster.config, live)}
        node = world.cluster.nodes.get(world.me)
        self._was_ready |= node is not None and ready
        if node is not None and not self._was_ready:
            faults.add(Fault(Check.NODE_NOT_READY))
        if node is not None and node.draining:
            faults.add(Fault(Check.NODE_DRAINING))
        return frozenset(faults).union(_unusable_advertisements(world))


def _unusable_advertisements(world: World) -> Iterator[Fault]:
    config, reach = world.cluster.config, election.cluster_index(world.cluster).selected_nodes
    for one in config.l2_advertisements:
        if world.me not in reach[one.name]:
            continue
        names, links = one.interfaces or None, world.links if one.interfaces else _uplinks(world)
        live = [link for link in links if is_live(link)]
        repaired = [replace(link, up=True, carrier=True) for link in links if not is_live(link)]
        for version in {span.first.version for pool in one.pools & config.pools.keys() for span in config.pools[pool].ranges}:
            if not interfaces.select(live, names, version).usable:
                check = Check.NO_CARRIER if interfaces.select(repaired, names, 4).usable else Check.NO_INTERFACE
                yield Fault(check, OFF_LINK[version], one.name)
