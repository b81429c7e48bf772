"""Remembers where the other nodes are, and so which interface leads to them. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from config.model import IPAddress, NodeName
from speaker.decide.health import NodeHealth, Steers
from speaker.decide.plan import Decision
from speaker.decide.world import Link, World
from speaker.steering import routes
from speaker.steering.moves import Holders
from speaker.steering.routes import Policy

POLICIES_MAX = 256


class Neighbors:
    """It keeps the last health report of a node whose speaker is gone."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._last_health: dict[NodeName, NodeHealth] = {}
        self._policies: dict[tuple[object, ...], Policy | None] = {}

    def update(self, world: World) -> None:
        """Follow the world."""
        before, self._world = self._world, world
        if world.cluster is not before.cluster or world.links is not before.links:
            kept = {node: one for node, one in self._last_health.items() if node in world.cluster.nodes}
            self._last_health, self._policies = kept | dict(world.cluster.health), {}

    def addresses(self, node: NodeName) -> list[IPAddress]:
        """Return a node's addresses."""
        known, health = self._world.cluster.nodes.get(node), self._last_health.get(node, NodeHealth())
        return [*(known.addresses if known else ()), *(one.ip for one in health.addresses)]

    def steers(self, node: NodeName) -> bool:
        """Return whether a node's speaker can pass packets on."""
        return self._last_health.get(node, NodeHealth()).steers is not Steers.NO

    def policy(self, address: IPAddress, holders: Holders, *, shared: bool, udp: bool) -> Policy | None:
        """Return what to do with an IP's packets; None if there is nowhere to pass them. IPs that are alike get one object."""
        links = routes.links_for(address, self._world.links)
        flags = (address.version, shared, udp, holders.by_client, frozenset(holders.joining), holders.without_udp)
        key = (flags, tuple(one.index for one in links), *holders.rings.items())
        if key not in self._policies:
            if len(self._policies) >= POLICIES_MAX:
                self._policies.clear()
            self._policies[key] = self._policy(address.version, links, holders, shared=shared, udp=udp)
        return self._policies[key]

    def gap(self, decisions: Iterable[Decision]) -> str:
        """Return why the connections to one of this node's IPs would not survive its move; empty if they would."""
        for one in decisions:
            for address in one.announce.addresses if one.announce is not None and len(one.ranking) > 1 else ():
                links = routes.links_for(address, self._world.links)
                if not any(self._on_link(link, address.version, one.ranking[1]) for link in links):
                    return f"{one.ranking[1]} would take {address} over, but has no IPv{address.version} address on its network"
        return ""

    def _policy(self, version: int, links: Iterable[Link], holders: Holders, *, shared: bool, udp: bool) -> Policy | None:
        world, found = self._world, []
        for link in links:
            on_link = partial(self._on_link, link, version)
            if some := routes.routes(
                world.me, holders.rings, on_link, holders.joining, shared=shared, without_udp=holders.without_udp
            ):
                found.append((routes.device(link, world.links), some))
        reports = world.cluster.health.values() if shared else ()
        nodes = frozenset(one.ip for health in reports for one in health.addresses if one.version == version)
        return Policy(tuple(found), shared, holders.by_client, udp, nodes) if found else None

    def _on_link(self, link: Link, version: int, node: NodeName) -> IPAddress | None:
        """Return the one of a node's addresses that is on a link. A router would send the packet back here."""
        addresses = [one for one in self.addresses(node) if one.version == version]
        return next((one for subnet in link.subnets for one in addresses if one in subnet), None)
