"""Runs an API server inside a test: the real listener with TLS on loopback, the same code as the process.

async with running_server(tmp_path) as server:
    ... server.url, server.ca_file, server.token, server.kubeconfig

If KUBEBUILDER_ASSETS names a directory with etcd and kube-apiserver, running_server() runs these instead. Tests of the lab's
own server use own_server().
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator
from pathlib import Path

from kube.auth import Access
from lab.apiserver.imitation import Listen, Running, Served, start
from tests.ports import free_port


@functools.cache
def _listen(_state: Path) -> list[Listen]:
    """Where the server with this state listens, also after a restart."""
    return [Listen("127.0.0.1", free_port())]


@contextlib.asynccontextmanager
async def running_server(state: Path) -> AsyncIterator[Served]:
    """Run a server on a free loopback port, with its state in a directory, while the body runs."""
    running = await start(_listen(state), state)
    async with contextlib.aclosing(running):
        yield running


@contextlib.asynccontextmanager
async def own_server(state: Path) -> AsyncIterator[Running]:
    """Run the lab's own server."""
    async with contextlib.aclosing(await start([Listen("127.0.0.1", 0)], state)) as running:
        yield running


def access_to(server: Served, token: str | None = None) -> Access:
    """Return the access of a client: as the administrator, or with another token."""
    return Access(server.url, f"Bearer {token or server.token}", ca=Path(server.ca_file).read_bytes())
