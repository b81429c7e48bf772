"""What endpoint avoidance and connection forwarding share on one node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container

from metallb_py.kernel.host import HostKernel
from speaker.health.service_proxy.proxy_client import ProxyClient
from speaker.steering.rule_loading.pod_routes import PodRoutes
from speaker.steering.rule_loading.proxy_support import ProxySupport


class StartupChecks:
    """A barrier: `done` is set when every registered check has had its first result, whether good or bad."""

    def __init__(self) -> None:
        self.done = asyncio.Event()
        self._pending: set[str] = set()

    def register(self, name: str) -> Callable[[], None]:
        """Add a check, and return the function that marks it as done. Calling that function again has no effect."""
        self._pending.add(name)

        def mark_done() -> None:
            self._pending.discard(name)
            if not self._pending:
                self.done.set()

        return mark_done


class Environment:
    """This node's kernel, Service proxy and Pod networks, as the code that loads nftables rules sees them.

    Args:
        host: Access to nftables, conntrack, routes and sysctls.
        proxy_client: Asks kube-proxy for its health and settings.
        uplinks: Returns the indexes of the interfaces that are known to lead to clients.
        changed: Called when something has changed that the rules, or the reports about them, depend on.
    """

    def __init__(
        self, host: HostKernel, proxy_client: ProxyClient, uplinks: Callable[[], Container[int]], changed: Callable[[], None]
    ) -> None:
        self.host = host
        self.proxy_client = proxy_client
        self.changed = changed
        self.checks = StartupChecks()
        self.proxy = ProxySupport(proxy_client, changed, self.checks.register("the Service proxy"))
        self.pod_routes = PodRoutes(host, uplinks)
