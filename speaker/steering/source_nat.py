"""Finds out whether kube-proxy lets Pods keep their source IP through a cluster IP, as the redirects of cluster IPs do."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from speaker.health.proxy_client import METRICS_PORT, ProxyClient

RETRY_S: Final = 2.0
REFRESH_S: Final = 30.0
UNKNOWN: Final = f"kube-proxy does not show its masqueradeAll setting at localhost:{METRICS_PORT}/configz"
MASQUERADES_ALL: Final = "kube-proxy has masqueradeAll"


class SourceNatCheck:
    """Follows kube-proxy's masqueradeAll setting. Keep run() running; it calls `changed` when `objection` has changed."""

    def __init__(self, proxy: ProxyClient, changed: Callable[[], None]) -> None:
        self.objection = UNKNOWN
        """Why a redirect could give a Pod another source IP than kube-proxy does; empty if it cannot."""
        self._proxy = proxy
        self._changed = changed

    async def run(self) -> None:
        """Poll until cancelled. The last answer stands while kube-proxy restarts, as its rules do."""
        while True:
            before = self.objection
            masquerades_all = await self._proxy.get_masquerade_all()
            if masquerades_all is not None:
                self.objection = MASQUERADES_ALL if masquerades_all else ""
            if self.objection != before:
                self._changed()
            await asyncio.sleep(RETRY_S if masquerades_all is None else REFRESH_S)
