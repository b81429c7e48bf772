"""Queries the local kube-proxy over HTTP."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Final

from config.model import IPAddress
from metallb_py.kernel import local_http
from metallb_py.kernel.local_http import Response
from metallb_py.kernel.timer import timeout_without_stalls
from speaker.health.service_proxy import kube_proxy
from speaker.health.service_proxy.kube_proxy import FirstSync, Masquerading, Result

HEALTHZ_PORT: Final = 10256
METRICS_PORT: Final = 10249
HEALTHZ_TIMEOUT_S: Final = 2.0
_METRICS_PATH: Final = "/metrics"

type HttpGet = Callable[[str, int, str], Awaitable[Response | Result]]
"""Requests a path from a host and port on this node."""


async def http_get(host: str, port: int, path: str) -> Response | Result:
    """Return the response, or why there is none.

    From /metrics, only kube-proxy's sync metrics are kept. k3s and MicroK8s serve megabytes of the API server's there too.
    """
    line_prefix = kube_proxy.SYNC_METRICS if path == _METRICS_PATH else b""
    loop = asyncio.get_running_loop()
    connected = False
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as connection:
            async with timeout_without_stalls(HEALTHZ_TIMEOUT_S):
                await loop.sock_connect(connection, (host, port))
                connected = True
                reader, writer = await asyncio.open_connection(sock=connection)
                with closing(writer):
                    return await local_http.get(reader, writer, path, b"Connection: close\r\n", line_prefix=line_prefix)
    except TimeoutError:
        return Result.TIMEOUT if connected else Result.FILTERED
    except OSError:
        return Result.REFUSED


class ProxyClient:
    """The requests that a speaker makes to the Service proxy of its node."""

    def __init__(self, get: HttpGet = http_get) -> None:
        self._get = get

    async def get_healthz(self) -> Result:
        """Return the state of the proxy."""
        response = await self._get_locally(HEALTHZ_PORT, "/healthz")
        if isinstance(response, Result):
            return response
        return kube_proxy.parse(*response)

    async def get_first_sync(self, health: Result) -> FirstSync | None:
        """Return how far the proxy has started, given the result of get_healthz(); None if it hangs or cannot be reached."""
        if health in {Result.REFUSED, Result.NOT_SYNCED}:
            return FirstSync.NOT_STARTED
        if health in {Result.TIMEOUT, Result.FILTERED}:
            return None
        response = await self._get_locally(METRICS_PORT, _METRICS_PATH)
        if isinstance(response, Result):
            return FirstSync.UNKNOWN
        return kube_proxy.parse_metrics(response.body, health)

    async def get_masquerading(self) -> Masquerading:
        """Return which clients of a cluster IP the proxy masquerades."""
        response = await self._get_locally(METRICS_PORT, "/configz")
        if isinstance(response, Result):
            return Masquerading.UNKNOWN
        return kube_proxy.parse_config(response.body)

    async def get_service_health(self, address: IPAddress, port: int) -> Response | Result:
        """Return the response on a Service's healthCheckNodePort, at one of the node's addresses."""
        return await self._get(str(address), port, "/healthz")

    async def _get_locally(self, port: int, path: str) -> Response | Result:
        """Send an HTTP GET to 127.0.0.1, and to ::1 if that is refused.

        k3s and RKE2 listen on ::1 if the node's first IP is IPv6.
        """
        by_ipv4 = await self._get("127.0.0.1", port, path)
        if by_ipv4 is not Result.REFUSED:
            return by_ipv4
        by_ipv6 = await self._get("::1", port, path)
        return by_ipv4 if by_ipv6 is Result.FILTERED else by_ipv6
