"""Finds out whether this node's Service proxy lets packets reach nftables. kube-proxy does, and an eBPF proxy does not."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from metallb_py.status.steering import BYPASSED, NO_KUBE_PROXY
from speaker.health.forwarding_check.traces import Reach
from speaker.health.service_proxy.kube_proxy import DOWN_S, Result
from speaker.health.service_proxy.proxy_client import ProxyClient

PROXY_POLL_S: Final = 2.0

UNSEEN: Final = (
    "no trace has shown yet that packets for Services reach nftables; "
    "that takes a Service, node health and a second node in the subnet"
)


class ProxySupport:
    """Whether the speaker's rules can work beside this node's Service proxy.

    Pass it the results of node health with polled() and traced(), or keep poll() running.
    It calls `changed` after each result, and `check_done` once it knows whether there is a kube-proxy.
    """

    def __init__(self, client: ProxyClient, changed: Callable[[], None], check_done: Callable[[], None]) -> None:
        self.is_starting = True
        """Whether kube-proxy may still be starting, so that its silence deserves no warning."""
        self._client = client
        self._changed = changed
        self._check_done = check_done
        self._now = asyncio.get_running_loop().time
        self._reach = Reach.UNSEEN
        self._has_proxy = False
        self._answered_at = float("-inf")

    @property
    def problem(self) -> str:
        """Why traffic steering cannot work with this node's Service proxy; empty if it can.

        Until a test packet has shown where packets go, a proxy that answers health checks is presumed to be compatible.
        """
        if self._reach is Reach.BYPASSED:
            return BYPASSED
        return "" if self._has_proxy else NO_KUBE_PROXY

    @property
    def presumption(self) -> str:
        """Why it is unconfirmed that Service packets reach nftables on this node; empty once a test packet has shown it."""
        return UNSEEN if self._reach is Reach.UNSEEN else ""

    def traced(self, reach: Reach) -> None:
        """Record whether test packets have shown that new flows reach nftables, which an eBPF proxy would bypass."""
        if reach is not self._reach:
            self._reach = reach
            self._changed()

    def polled(self, result: Result, starting: bool) -> None:  # noqa: FBT001 - a callback
        """Update whether this node has a kube-proxy, from a health check.

        A short outage is ignored, because kube-proxy's rules keep working while it restarts.
        """
        answers = result in {Result.SYNCED, Result.BOTH_SYNCED, Result.NOT_SYNCED, Result.STALE}
        if answers:
            self._answered_at = self._now()
        # On a booting node kube-proxy may only be slow. That node can win an IP, and then needs its forwarding rules.
        is_slow = result is Result.TIMEOUT and (self.is_starting or self._has_proxy)
        # A full conntrack table or listen queue drops the health check, although kube-proxy is still there.
        is_dropped = result is Result.FILTERED and self._has_proxy
        seen_lately = self._now() - self._answered_at < DOWN_S
        self._has_proxy = is_slow or is_dropped or seen_lately
        self.is_starting = starting
        self._check_done()
        self._changed()

    async def poll(self) -> None:
        """Poll kube-proxy's health until cancelled. Used when node health, which normally polls it, is off."""
        while True:
            self.polled(await self._client.get_healthz(), starting=False)
            await asyncio.sleep(PROXY_POLL_S)
