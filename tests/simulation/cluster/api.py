"""The API server with its outages, and the way from a daemon's real client to it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl

import aiohttp
import msgspec
from yarl import URL

from kube.client import KubeClient, PatchKind
from metallb_kernel.timer import wait_until
from tests.simulation.cluster.plan import Document
from tests.simulation.cluster.switch import Host, Switch
from tests.simulation.cluster.world import Process, World
from tests.support.fake_api import NO_QUERY, ApiError, FakeApi, Query, Watcher
from tests.support.wire_to_api import Answer, client_over

LATENCY_S: Final = (0.001, 0.015)
"""One way, including the server's work."""


class ApiServer(FakeApi):
    """`starts` counts its restarts, which end all connections."""

    def __init__(self, world: World, switch: Switch) -> None:
        super().__init__()
        self.up = True
        self.starts = 0
        self.forbidden: list[str] = []
        """The collections that no client may list. Running watches go on."""
        self.world = world
        self._switch = switch

    def crash(self) -> None:
        self.up = False
        self.starts += 1
        self.forget_history()
        self.world.note("API server", "is killed")

    def restart(self) -> None:
        self.up = True
        self.world.note("API server", "is back")

    async def reach(self, host: Host) -> None:
        """Return when a segment has passed between a host and the control plane."""
        await self._switch.by_tcp(host, self._switch.outsiders["cp"])

    async def wait_for(self, host: Host) -> None:
        """Return when a host could make a request, for models that retry without end."""
        while True:
            await self.world.until(lambda: self.up)
            await self.reach(host)
            if self.up:
                return

    def create(self, collection: str, document: Document) -> bytes:
        self.now_s = self.world.now
        return super().create(collection, document)

    def execute(self, method: str, path: str, query: Query = NO_QUERY, body: bytes | None = None, media: str = "") -> bytes:
        if method == "GET" and path in self.forbidden:
            raise ApiError(403, f"{path} is forbidden", "Forbidden")
        return super().execute(method, path, query, body, media)

    def document(self, path: str) -> Document:
        return msgspec.json.decode(self.get(path))

    def documents(self, collection: str) -> list[Document]:
        return msgspec.json.decode(self.read(collection))["items"]

    def apply(self, collection: str, document: Document) -> None:
        """Create an object, or merge the document into the existing one."""
        path = f"{collection}/{document['metadata']['name']}"
        if path in self.objects:
            self.patch(path, document)
        else:
            self.create(collection, document)

    def set_status(self, path: str, status: Document) -> None:
        self.patch(f"{path}/status", {"status": status}, PatchKind.STRATEGIC)

    def client(self, process: Process, host: Host, is_stalled: Callable[[], object] = lambda: False) -> KubeClient:
        """Return a real client for a daemon. Its watches deliver nothing while `is_stalled` says so."""
        return client_over(_Session(self, process, host, is_stalled))


class _Session:
    """As aiohttp.ClientSession."""

    def __init__(self, server: ApiServer, process: Process, host: Host, is_stalled: Callable[[], object]) -> None:
        self.server = server
        self.process = process
        self.is_stalled = is_stalled
        self._host = host

    async def travel(self, path: str) -> None:
        chance = self.server.world.chance("API latency", self._host.name, path)
        await asyncio.sleep(chance.uniform(*LATENCY_S))
        await self.server.reach(self._host)

    async def request(self, method: str, url: URL, *, headers: Mapping[str, str], data: bytes | None, **_: Any) -> Answer:
        server = self.server
        path = url.path
        await self.travel(path)
        if not server.up:
            raise aiohttp.ConnectionTimeoutError("connection refused")
        query = dict(parse_qsl(url.raw_query_string))
        if "watch" in query:
            watcher = server.watch(path, int(query["resourceVersion"]), query)
            return Answer(200, b"", url, content=_Stream(self, path, watcher, float(query["timeoutSeconds"])))
        try:
            answer = Answer(200, server.execute(method, path, query, data, headers["Content-Type"]), url)
        except ApiError as error:
            answer = Answer(error.code, msgspec.json.encode(error.status), url)
        await self.travel(path)
        return answer


class _Stream:
    """The body of a watch."""

    def __init__(self, session: _Session, path: str, watcher: Watcher, timeout_s: float) -> None:
        self._session = session
        self._path = path
        self._watcher = watcher
        self._starts = session.server.starts
        self._ends_at = session.server.world.now + timeout_s
        session.process.at_exit.append(self.close)

    async def iter_any(self) -> AsyncIterator[bytes]:
        session = self._session
        watcher = self._watcher
        world = session.server.world
        while True:
            if not watcher.pending and not watcher.ended:
                watcher.wake.clear()
                await wait_until(watcher.wake, self._ends_at)
            lines = watcher.pending
            watcher.pending = []
            await session.travel(self._path)
            if session.is_stalled():
                await world.until(lambda: not session.is_stalled())
            if lines:
                yield b"".join(lines)
            elif self._starts != session.server.starts:
                raise aiohttp.ClientPayloadError("connection reset")
            elif watcher.ended or world.now >= self._ends_at:
                return

    def close(self) -> None:
        self._session.server.stop(self._watcher)
