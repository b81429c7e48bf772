"""The health checks that need only this node's interfaces and its Node object."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from config.model import InterfaceAddress, InterfaceName
from config.networks import Network
from speaker.decide import interfaces
from speaker.decide.health import ADDRESSES_MAX, OFF_LINK, Check, Fault
from speaker.decide.penalties import has_pool
from speaker.decide.world import Link, World
from speaker.layer2.vlans import own_advertisements

_DOCKER: Final = re.compile(r"br-[0-9a-f]{12}|docker.*")
"""Docker's bridges lead to no client, have carrier only while a container runs, and take their subnets from private ranges."""


def _uplinks(world: World) -> list[Link]:
    return [link for link in world.links if not _DOCKER.fullmatch(link.name)]


def _usable_uplinks(world: World) -> list[Link]:
    return [link for link in _uplinks(world) if interfaces.unusable_reason(link) is None]


def own_addresses(
    world: World, addresses: Mapping[InterfaceName, Sequence[InterfaceAddress]]
) -> Mapping[InterfaceAddress, Link]:
    """Return one address in each subnet with its interface; if there are too many, subnets with a pool come first."""
    candidates = []
    for link in _usable_uplinks(world):
        link_addresses = addresses.get(link.name, ())
        candidates += [(address, link) for address in link_addresses if address.network in link.subnets]
    best: dict[Network, tuple[InterfaceAddress, Link]] = {}
    for address, link in sorted(candidates, key=_drawbacks):
        best.setdefault(address.network, (address, link))

    def pools_first(network: Network) -> tuple[bool, str]:
        return not has_pool(network, world.cluster.config), str(network)

    networks = sorted(best, key=pools_first)
    return dict(best[network] for network in networks[:ADDRESSES_MAX])


def _drawbacks(candidate: tuple[InterfaceAddress, Link]) -> tuple[bool, bool]:
    """Rank the interfaces in a subnet: first by carrier, then by whether the kernel routes the subnet through them."""
    address, link = candidate
    return not link.carrier, address.network in link.routed_elsewhere


def macs(world: World, probed: Iterable[InterfaceAddress], own: Mapping[InterfaceAddress, Link]) -> Mapping[bytes, bytes]:
    """Return the MAC addresses to publish for this node's IPv4 addresses; none if all its uplinks have the same."""
    own_macs = {link.mac for link in _usable_uplinks(world)}
    if len(own_macs) <= 1:
        return {}
    # Only ARP is answered on interfaces other than the one that has the address.
    return {address.packed: own[address].mac for address in probed if address.version == 4}


class LocalChecks:
    """Checks this node's interfaces and its Node object for faults.

    It remembers the subnets of dead interfaces, from which the kernel or a network manager removes the addresses.
    """

    def __init__(self) -> None:
        self._subnets: Mapping[InterfaceName, frozenset[Network]] = {}
        self._was_ready = False

    def failing(self, world: World, *, ready: bool = True) -> frozenset[Fault]:
        """Return the checks that fail now.

        A Node that is not `ready` fails only until this speaker has first seen it Ready, because it may still lack its CNI.
        A later NotReady is no fault, since a node forwards without its kubelet.
        """
        subnets = {}
        live_subnets: set[Network] = set()
        dead_subnets: set[Network] = set()
        links = _uplinks(world)
        for link in links:
            subnets[link.name] = frozenset(link.subnets)
            if link.is_live:
                # A second interface in a subnet is no substitute while the kernel routes the replies through the dead one.
                live_subnets.update(subnet for subnet in link.subnets if subnet not in link.routed_elsewhere)
            else:
                subnets[link.name] |= self._subnets.get(link.name, frozenset())
                dead_subnets |= subnets[link.name]
        self._subnets = subnets
        lost_subnets = dead_subnets - live_subnets
        config = world.cluster.config
        faults = {Fault(Check.NO_CARRIER, str(subnet)) for subnet in lost_subnets if has_pool(subnet, config, live_subnets)}
        node = world.cluster.nodes.get(world.me)
        self._was_ready |= node is not None and ready
        if node is not None and node.draining:  # A Node that shuts down is NotReady too, but it still forwards.
            faults.add(Fault(Check.NODE_DRAINING))
        elif node is not None and not self._was_ready:
            faults.add(Fault(Check.NODE_NOT_READY))
        return frozenset(faults).union(_unusable_advertisements(world))


def _unusable_advertisements(world: World) -> Iterator[Fault]:
    """Yield a fault for each L2Advertisement and IP family for which this node has no working interface."""
    config = world.cluster.config
    for advertisement in own_advertisements(world):
        names = advertisement.interfaces or None
        links = world.links if advertisement.interfaces else _uplinks(world)
        live = [link for link in links if link.is_live]
        repaired = [replace(link, up=True, carrier=True) for link in links if not link.is_live]
        pools = [config.pools[name] for name in advertisement.pools & config.pools.keys()]
        versions = {span.first.version for pool in pools for span in pool.ranges}
        for version in versions:
            if not interfaces.select(live, names, version).usable:
                # Asked for IPv4, because a dead interface has lost the link-local address that IPv6 requires.
                only_lacks_carrier = interfaces.select(repaired, names, 4).usable
                check = Check.NO_CARRIER if only_lacks_carrier else Check.NO_INTERFACE
                yield Fault(check, OFF_LINK[version], advertisement.name)
