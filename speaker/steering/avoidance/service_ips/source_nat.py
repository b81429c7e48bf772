"""Checks that Pods see the same client IP through a redirect of a cluster IP as through kube-proxy's rules.

Our rules masquerade the node's own connections, but not those of its Pods. kube-proxy does the same if it has a clusterCIDR and
masqueradeAll is off. With other settings, a redirect would change the source IP that network policies match, so cluster IPs are
then left to kube-proxy.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from speaker.health.service_proxy.kube_proxy import Masquerading
from speaker.health.service_proxy.proxy_client import METRICS_PORT, ProxyClient

REFRESH_S: Final = 30.0
"""The usual time between two reads of kube-proxy's settings."""
RETRY_S: Final = 2.0
"""The time until the next read while kube-proxy does not answer, as when it is starting."""
RETRIES: Final = 60
"""The most such quick retries. A kube-proxy that has not answered by then probably never shows its settings."""
_OBJECTIONS: Final = {
    Masquerading.ALL: "kube-proxy has masqueradeAll",
    Masquerading.OUTSIDE_CLUSTER_CIDR: "",
    Masquerading.NO_CLUSTER_CIDR: "kube-proxy has no clusterCIDR",
    Masquerading.UNKNOWN: f"kube-proxy does not show its settings at localhost:{METRICS_PORT}/configz",
}


class SourceNatCheck:
    """Follows kube-proxy's source NAT settings. Keep run() running; it calls `changed` when `objection` has changed."""

    def __init__(self, proxy: ProxyClient, changed: Callable[[], None]) -> None:
        self.objection = _OBJECTIONS[Masquerading.UNKNOWN]
        """Why a redirect could give a client another source IP than kube-proxy does; empty if it cannot."""
        self._proxy = proxy
        self._changed = changed

    async def run(self) -> None:
        """Poll until cancelled. The last answer stands while kube-proxy restarts, as its rules do."""
        failures = 0
        while True:
            masquerading = await self._proxy.get_masquerading()
            is_known = masquerading is not Masquerading.UNKNOWN
            if is_known and self.objection != _OBJECTIONS[masquerading]:
                self.objection = _OBJECTIONS[masquerading]
                self._changed()
            failures = 0 if is_known else failures + 1
            may_be_starting = 0 < failures <= RETRIES
            await asyncio.sleep(RETRY_S if may_be_starting else REFRESH_S)
