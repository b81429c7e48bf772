"""The API server with its outages, and the way to it from a daemon's real client and from the models of other programs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qsl

import aiohttp
import msgspec
from yarl import URL

from metallb_py.kernel.timer import wait_until
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.racing import Racer
from metallb_py.kube.transport import UNACKNOWLEDGED_LIMIT_MS
from tests.support.fake_api import NO_QUERY, ApiError, FakeApi, Query, Watcher
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import FIRST, Document
from tests.support.simulated_cluster.stacked import Connection, StackedControlPlane
from tests.support.simulated_cluster.switch import Host, Switch
from tests.support.simulated_cluster.world import Process, World
from tests.support.wire_to_api import Answer, client_over

LATENCY_S: Final = (0.001, 0.015)
"""One way, including the server's work."""
HANG_S: Final = (30.0, 45.0)
"""How long client-go keeps a connection to a dead server."""
FIRST_BACKOFF_S: Final = 0.8
MAX_BACKOFF_S: Final = 30.0
"""Of client-go's watches. Each wait is twice the one before, and jitter makes it up to twice as long again."""
POOLED_S: Final = 15.0
"""How long aiohttp keeps an idle connection."""
SLICES: Final = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"


Travel = Callable[[], Awaitable[None]]
"""Waits while a message goes to the server, or comes from it."""


class ApiServer(FakeApi):
    """`starts` counts its restarts, which end all connections. With `stacked`, it stands for the servers on several nodes."""

    def __init__(self, world: World, switch: Switch, stacked: StackedControlPlane | None = None) -> None:
        super().__init__()
        self.up = True
        self.starts = 0
        self.forbidden: list[str] = []
        """The collections that no client may list. Running watches go on."""
        self.world = world
        self.stacked = stacked
        self._switch = switch
        if stacked is not None:
            stacked.on_endpoints = self._write_endpoints
            self._write_endpoints()

    @property
    def is_available(self) -> bool:
        return self.up and (self.stacked is None or self.stacked.is_available)

    @property
    def is_running(self) -> bool:
        """Whether it runs, even if it is paused or cut off. Otherwise all watches have ended, and must list again."""
        return self.up and (self.stacked is None or self.stacked.is_running)

    @property
    def has_leader(self) -> bool:
        """Whether a kube-controller-manager can act."""
        return self.up and (self.stacked is None or self.stacked.has_leader)

    @property
    def endpoints(self) -> tuple[Node, ...]:
        """The nodes behind the Service `kubernetes`."""
        return () if self.stacked is None else self.stacked.endpoints

    def _write_endpoints(self) -> None:
        document = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": "kubernetes", "labels": {"kubernetes.io/service-name": "kubernetes"}},
            "addressType": "IPv4",
            "ports": [{"name": "https", "protocol": "TCP", "port": 6443}],
            "endpoints": [{"addresses": [str(FIRST.address(node.name, 4))]} for node in self.endpoints],
        }
        self.apply(SLICES, document)

    def crash(self) -> None:
        self.up = False
        self.starts += 1
        self.forget_history()
        self.world.note("API server", "is killed")

    def restart(self) -> None:
        self.up = True
        self.world.note("API server", "is back")

    async def reach(self, host: Host) -> None:
        """Return when a segment has passed between a host and a control plane that is not stacked."""
        await self._switch.by_tcp(host, self._switch.outsiders["cp"])

    async def connect(self, host: Host, hang_s: float, *, by_service_ip: bool) -> Connection | None:
        """Try once to connect to a stacked control plane. The Service IP leads wherever the node's kube-proxy says."""
        servers = host.kube_proxy.api_servers if by_service_ip else ()
        return await self.stacked.connect(host, servers or self.stacked.behind_load_balancer(), hang_s)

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
        if self.stacked is None:
            return client_over(_Session(self, process, host, is_stalled))
        session = _StackedSession(self, process, host, is_stalled)
        client = client_over(session)
        session.racer = client.racer
        return client


class Informer:
    """The connection of a program that uses client-go, and retries without end."""

    def __init__(
        self, api: ApiServer, node: Node, *, by_service_ip: bool = False, hang_s: tuple[float, float] = HANG_S
    ) -> None:
        self.is_watching = True
        """False during a backoff, if keep_watching() runs."""
        self._api = api
        self._node = node
        self._by_service_ip = by_service_ip
        self._hang_s = hang_s
        self._connection: Connection | None = None

    async def wait(self) -> None:
        """Return when the program could make a request, or get the news of a watch."""
        api = self._api
        while True:
            await api.world.until(lambda: api.up and self.is_watching)
            if await self._exchange() and api.up and self.is_watching:
                return

    async def keep_watching(self, program: str) -> None:
        """Back off after an outage. The first watch that reaches the API server fails too, and only the next attempt lists."""
        api = self._api
        while True:
            await api.world.until(lambda: not api.is_running)
            self.is_watching = False
            waits_s = self._backoff_s(program)
            while not api.is_running:  # noqa: ASYNC110 - The polling is what is modeled.
                await asyncio.sleep(next(waits_s))
            await asyncio.sleep(next(waits_s))
            self.is_watching = api.is_running
            api.world.wake()

    def _backoff_s(self, program: str) -> Iterator[float]:
        chance = self._api.world.chance(f"{program} backoff", self._node.name)
        wait_s = FIRST_BACKOFF_S
        while True:
            yield wait_s * chance.uniform(1, 2)
            wait_s = min(2 * wait_s, MAX_BACKOFF_S)

    async def _exchange(self) -> bool:
        api = self._api
        if api.stacked is None:
            await api.reach(self._node)
            return True
        if self._connection is None or self._connection.has_ended:
            hang_s = api.world.chance("hang", self._node.name).uniform(*self._hang_s)
            self._connection = await api.connect(self._node, hang_s, by_service_ip=self._by_service_ip)
        return self._connection is not None and await api.stacked.exchange(self._connection)


class _Session:
    """As aiohttp.ClientSession."""

    def __init__(self, server: ApiServer, process: Process, host: Host, is_stalled: Callable[[], object]) -> None:
        self.server = server
        self.process = process
        self.is_stalled = is_stalled
        self._host = host

    async def request(self, method: str, url: URL, *, headers: Mapping[str, str], data: bytes | None, **_: Any) -> Answer:
        return await self._answer(method, url, headers, data, partial(self._travel, url.path))

    async def _travel(self, path: str) -> None:
        await self._latency(path)
        await self.server.reach(self._host)

    async def _latency(self, path: str) -> None:
        chance = self.server.world.chance("API latency", self._host.name, path)
        await asyncio.sleep(chance.uniform(*LATENCY_S))

    async def _answer(self, method: str, url: URL, headers: Mapping[str, str], data: bytes | None, travel: Travel) -> Answer:
        server = self.server
        path = url.path
        await travel()
        if not server.up:
            raise aiohttp.ConnectionTimeoutError("connection refused")
        query = dict(parse_qsl(url.raw_query_string))
        if "watch" in query:
            watcher = server.watch(path, int(query["resourceVersion"]), query)
            return Answer(200, b"", url, content=_Stream(self, travel, watcher, float(query["timeoutSeconds"])))
        try:
            answer = Answer(200, server.execute(method, path, query, data, headers["Content-Type"]), url)
        except ApiError as error:
            answer = Answer(error.code, msgspec.json.encode(error.status), url)
        await travel()
        return answer


class _StackedSession(_Session):
    """Each watch has a connection of its own. Other requests share a pool for each TLS context, as in aiohttp."""

    racer: Racer

    def __init__(self, server: ApiServer, process: Process, host: Host, is_stalled: Callable[[], object]) -> None:
        super().__init__(server, process, host, is_stalled)
        self._stacked = server.stacked
        self._idle: dict[Connection, object] = {}
        """With the TLS context of each."""
        self._idle_since: dict[Connection, float] = {}

    async def request(self, method: str, url: URL, *, headers: Mapping[str, str], data: bytes | None, **more: Any) -> Answer:
        connection = self._take_idle(more["ssl"]) or await self.racer.connect(self._connect, self._stacked.close)
        try:
            answer = await self._answer(method, url, headers, data, partial(self._travel_on, connection, url.path))
        except BaseException:
            self._stacked.close(connection)
            raise
        if isinstance(answer.content, _Stream):
            answer.content.on_close = partial(self._stacked.close, connection)
            connection.on_end.append(answer.content.interrupt)
        else:
            self._idle[connection] = more["ssl"]
            self._idle_since[connection] = self.server.world.now
        return answer

    def _take_idle(self, context: object) -> Connection | None:
        for connection in list(self._idle):
            its_context = self._idle.pop(connection)
            idle_s = self.server.world.now - self._idle_since.pop(connection)
            if its_context is context and idle_s < POOLED_S and not connection.has_ended:
                return connection
            self._stacked.close(connection)
        return None

    async def _connect(self) -> Connection:
        is_on_node = isinstance(self._host, Node)
        connection = await self.server.connect(self._host, UNACKNOWLEDGED_LIMIT_MS / 1000, by_service_ip=is_on_node)
        if connection is None:
            raise aiohttp.ConnectionTimeoutError("no answer")
        return connection

    async def _travel_on(self, connection: Connection, path: str) -> None:
        await self._latency(path)
        if not await self._stacked.exchange(connection):
            raise aiohttp.ClientOSError("the connection has ended")


class _Stream:
    """The body of a watch."""

    def __init__(self, session: _Session, travel: Travel, watcher: Watcher, timeout_s: float) -> None:
        self.on_close: Callable[[], None] = lambda: None
        self._session = session
        self._travel = travel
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
            await self._travel()
            if session.is_stalled():
                await world.until(lambda: not session.is_stalled())
            if lines:
                yield b"".join(lines)
            elif self._starts != session.server.starts:
                raise aiohttp.ClientPayloadError("connection reset")
            elif watcher.ended or world.now >= self._ends_at:
                return

    def interrupt(self) -> None:
        """Let the reader notice that its connection has ended."""
        self._watcher.ended = True
        self._watcher.wake.set()

    def close(self) -> None:
        self._session.server.stop(self._watcher)
        self.on_close()
