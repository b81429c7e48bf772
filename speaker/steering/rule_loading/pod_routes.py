"""Reads the routes to this node's Pods on demand, because they change with every Pod and are rarely needed."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Container
from typing import Final

from config.networks import Network
from metallb_py.kernel.host import HostKernel
from speaker.steering.rule_loading.pod_networks import pod_networks

FRESH_S: Final = 2.0
_PAUSE_FACTOR: Final = 20
"""A large table is read less often, so that reading takes at most a twentieth of the time."""


class PodRoutes:
    """A cache of this node's Pod networks, read from the routing table.

    `uplinks` returns the indexes of the interfaces that are known to lead to clients.
    """

    def __init__(self, host: HostKernel, uplinks: Callable[[], Container[int]]) -> None:
        self._host = host
        self._uplinks = uplinks
        self._now = asyncio.get_running_loop().time
        self._networks: tuple[Network, ...] = ()
        self.fresh_until = -math.inf

    async def networks(self) -> tuple[Network, ...]:
        """Return the Pods' networks. They are read again from `fresh_until` on."""
        began_at = self._now()
        if began_at >= self.fresh_until:
            routes = [route async for route in self._host.main_routes()]
            self._networks = pod_networks(routes, dict(self._host.interfaces()), self._uplinks())
            took_s = self._now() - began_at
            self.fresh_until = self._now() + max(FRESH_S, _PAUSE_FACTOR * took_s)
        return self._networks
