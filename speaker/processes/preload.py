"""Has the bgp container load ExaBGP while the speaker still loads itself, so that the first routes go out sooner.

main.py uses this around the second part of its imports. It is only a hint: if anything fails, ExaBGP loads when its first
session is due.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from metallb_py.kube.auth import Credentials, CredentialsError
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from metallb_py.kube.resources import resource_of
from speaker.processes.spawner import PRELOAD

TIMEOUT_S: Final = 2.0
_FROM_WATCH_CACHE: Final = "0"


@contextlib.contextmanager
def loading_exabgp(starter: Path | None, credentials: Credentials, namespace: str) -> Iterator[None]:
    """Let the spawner that listens at `starter` load ExaBGP while the body runs, if the cluster uses BGP."""
    if starter is None or not asyncio.run(_has_bgp_peers(credentials, namespace)):
        yield
        return
    _request_preload(starter)
    yield
    _request_preload(starter)  # The bgp container starts after the speaker's, and may have missed the first request.


async def _has_bgp_peers(credentials: Credentials, namespace: str) -> bool:
    """Return whether a BGPPeer is known to exist. A cluster without one must not pay for ExaBGP's memory."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            client = await KubeClient.connect(credentials)
            try:
                peers = await client.list_all(resource_of("BGPPeer"), namespace=namespace, at_least=_FROM_WATCH_CACHE)
            finally:
                await client.close()
    except CredentialsError, KubeError, TimeoutError:  # The speaker's watches will report it.
        return False
    return bool(peers.items)


def _request_preload(starter: Path) -> None:
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as connection,
        contextlib.suppress(OSError),
    ):
        connection.connect(str(starter))
        connection.send(PRELOAD)
