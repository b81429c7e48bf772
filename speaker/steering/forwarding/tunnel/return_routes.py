"""Checks that this node has a *return route*: one to remote clients, through a gateway that answers ARP or NDP.

A node replies directly to the clients whose packets are forwarded to it, which it cannot do without such a route.
Example: the IPv6 default route is deleted. The next check finds that, and `lacking` becomes (6,).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from metallb_py.kernel.host import HostKernel
from metallb_py.kernel.netlink.routing import ReturnRoute
from metallb_py.kernel.packets.ip import FOREIGN

ROUTE_CHECK_S: Final = 3.0
UNRESOLVED_MAX: Final = 3
"""After this many checks in a row without its MAC address, a gateway counts as dead."""


class ReturnRoutes:
    """The state of the return route of each IP version. Call check() at `due_at`.

    `gateway_in_doubt` returns whether the kernel should ask the gateway again, instead of trusting its neighbor entry.
    """

    def __init__(self, host: HostKernel, gateway_in_doubt: Callable[[], bool]) -> None:
        self.due_at = 0.0
        self._host = host
        self._gateway_in_doubt = gateway_in_doubt
        self._failures: Counter[int] = Counter()
        """For each IP version, how many checks in a row have failed."""

    @property
    def lacking(self) -> tuple[int, ...]:
        """The IP versions that have no return route."""
        return tuple(sorted(version for version, count in self._failures.items() if count >= UNRESOLVED_MAX))

    async def check(self, versions: Iterable[int], now: float) -> None:
        """Check the routes of these IP versions, and forget the others."""
        self.due_at = now + ROUTE_CHECK_S
        failures_before = self._failures
        self._failures = Counter()
        for version in versions:
            remote_client = FOREIGN[version]
            try:
                route = await self._host.routing.return_route(remote_client, in_doubt=self._gateway_in_doubt())
            except OSError:  # That says nothing about the route.
                continue
            if route is ReturnRoute.MISSING:
                self._failures[version] = UNRESOLVED_MAX  # A missing route counts at once.
            elif route is ReturnRoute.UNRESOLVED:
                self._failures[version] = failures_before[version] + 1
