"""Tracks the BGP pools whose links are probed: those in which some Service asks for direct server return. Pure.

Other BGP pools need no forwarding. They are not probed, because some providers block a node for a foreign source IP.
Example: a dual-stack Service in the BGP pool `edge` gets the annotation. That adds ("edge", 4) and ("edge", 6).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from config.model import PoolName, ServiceKey
from speaker.decide.world import Cluster, Service, World
from speaker.forwarding.bgp.shares import routed_pool

RoutedPools: TypeAlias = frozenset[tuple[PoolName, int]]
"""BGP pools with direct server return, each with an IP version."""


def routed_pools(service: Service, cluster: Cluster) -> RoutedPools:
    """Return the pool and IP versions of a Service, if it asks for direct server return by the rules of BGP."""
    pool = routed_pool(service, cluster) if service.direct_return == "true" else None
    if not pool:
        return frozenset()
    return frozenset((pool, address.version) for address in service.addresses)


class BgpPools:
    """The routed_pools() of all Services. Only the Services that have changed are examined again."""

    def __init__(self, services: Iterable[ServiceKey]) -> None:
        self.to_probe: RoutedPools = frozenset()
        self._by_service: dict[ServiceKey, RoutedPools] = {}
        self._changed = set(services)

    def mark_changed(self, services: Iterable[ServiceKey]) -> None:
        """Have the next update() examine these Services."""
        self._changed.update(services)

    def update(self, world: World) -> None:
        """Bring `to_probe` up to date."""
        if not self._changed:
            return
        while self._changed:
            key = self._changed.pop()
            service = world.services.get(key)
            self._by_service.pop(key, None)
            if service is not None and (pools := routed_pools(service, world.cluster)):
                self._by_service[key] = pools
        self.to_probe = frozenset().union(*self._by_service.values())
