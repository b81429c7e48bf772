"""Queries the local kube-proxy over HTTP. An HTTP client would cost more CPU than all other checks together."""

from __future__ import annotations

import asyncio
import socket
from typing import Final

from speaker.health import kube_proxy
from speaker.health.kube_proxy import Result

HEALTHZ_PORT: Final = 10256
METRICS_PORT: Final = 10249
HEALTHZ_TIMEOUT_S: Final = 2.0


async def get(host: str, port: int, path: str = "/healthz") -> bytes | Result:
    """Return the start of the response, or why there is none."""
    loop, connected = asyncio.get_running_loop(), False
    try:
        with socket.socket(
            socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK
        ) as connection:
            connection.connect_ex((host, port))  # Sending waits for the connection, or fails with its error.
            async with asyncio.timeout(HEALTHZ_TIMEOUT_S):
                await loop.sock_sendall(connection, f"GET {path} HTTP/1.0\r\n\r\n".encode())
                connected = True
                return await loop.sock_recv(connection, 4096)
    except TimeoutError:
        return Result.TIMEOUT if connected else Result.FILTERED
    except OSError:
        return Result.REFUSED


async def _get_locally(port: int, path: str = "/healthz") -> bytes | Result:
    """k3s and RKE2 listen on ::1 if the node's first IP is IPv6."""
    response = await get("127.0.0.1", port, path)
    return other if response is Result.REFUSED and (other := await get("::1", port, path)) is not Result.FILTERED else response


async def get_healthz() -> Result:
    """Return the state of the local Service proxy."""
    response = await _get_locally(HEALTHZ_PORT)
    return response if isinstance(response, Result) else kube_proxy.parse(response)


async def is_kube_proxy() -> bool:
    """Return whether kube-proxy itself runs here. Cilium may answer on its health port, as do versions without `nodeEligible`."""
    if isinstance(health := await _get_locally(HEALTHZ_PORT), Result):
        return False
    if b'"nodeEligible"' in health:
        return True
    mode = await _get_locally(METRICS_PORT, "/proxyMode")
    return isinstance(mode, bytes) and mode.rstrip().endswith((b"iptables", b"ipvs", b"nftables"))
