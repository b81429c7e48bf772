"""HTTP transport to the API server over persistent connections; KubeClient adds the API verbs.

It uses aiohttp (docs/development/decisions/0006 explains why not the official client). Every wait has its own timeout, because
aiohttp drops its timers with a broken connection, which would leave a task waiting forever. Every failure is a KubeError.

A request is repeated once after a 401, with new credentials. The daemons decide about other retries themselves, because a
request may no longer be needed; lbctl leaves that to `retry_for_s`.

A hung API server, or a proxy in front of a dead one, keeps its connections open. So after a timeout no existing connection is
used again, and a stream that falls silent ends the other streams too. Whoever knows sooner that a server is dead
calls reconnect().
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from asyncio import sslproto
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from types import MappingProxyType
from typing import Any, Final, Self
from urllib.parse import quote, urlencode

import aiohttp
import msgspec
from aiohttp.connector import Connection
from multidict import CIMultiDict
from yarl import URL

from metallb_py.kube.auth import Access, Credentials, CredentialsError, load_client_certificate
from metallb_py.kube.batching import ChunkRate, wait_for_batch
from metallb_py.kube.errors import Abandoned, Unauthorized, Unreachable, error_from_response
from metallb_py.kube.racing import Racer
from metallb_py.kube.retry import repeat_after_s

CONNECT_LIMIT_S: Final = 20.0
"""Timeout for connecting, including the TLS handshake.

On a busy host, a short one would fail every attempt and add load. SYN_RETRIES detects an unreachable server sooner.
"""
SYN_RETRIES: Final = 1
"""SYN retransmissions: an unanswered connection attempt fails after 2 or 3 s."""
CALL_LIMIT_S: Final = 15.0
HEAD_LIMIT_S: Final = 30.0
"""Timeout for the response headers of a stream."""
_IDLE_OPTION_NAME: Final = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # The latter on macOS.
_IDLE: Final[int] = getattr(socket, _IDLE_OPTION_NAME)
KEEPALIVE: Final = MappingProxyType({_IDLE: 15, socket.TCP_KEEPINTVL: 5, socket.TCP_KEEPCNT: 3})
"""A vanished peer is noticed after 30 s."""
UNACKNOWLEDGED_LIMIT_MS: Final = 30_000
"""The same for a connection with a request in flight, where the kernel sends no keepalives."""
WS_CLOSE_S: Final = 0.2
"""Timeout for the WebSocket close handshake, which a kubelet may delay until the Pod closes."""
READ_AHEAD: Final = 1 << 21
"""Read buffer size before backpressure applies; one object can be 1.5 MiB."""
JSON: Final = "application/json"

sslproto.SSLProtocol.max_size = 1 << 15
"""The read buffer of each TLS connection, an eighth of Python's default: a daemon has about fifteen watch connections."""


class Request(msgspec.Struct, frozen=True):
    """A request to the server."""

    method: str
    path: str
    query: Sequence[tuple[str, str]] = ()
    content: bytes | None = None
    content_type: str = JSON
    follows_redirects: bool = True
    """False where the response comes from a Pod, which must not send us elsewhere with our credentials."""
    accept: str = JSON


class _Reply(msgspec.Struct, frozen=True):
    """A response whose headers have arrived, the credentials used, and its deadline in event loop time."""

    response: aiohttp.ClientResponse
    access: Access
    deadline: float


class _Connector(aiohttp.TCPConnector):
    """Connects through a Racer, which makes several attempts side by side while an API server is known to be dead."""

    def __init__(self, racer: Racer) -> None:
        super().__init__(socket_factory=_socket)
        self._racer = racer

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:
        """Return a pooled or a new connection."""
        attempt = partial(super().connect, *args, **kwargs)
        return await self._racer.connect(attempt, Connection.close)


class Transport:
    """The connections to one API server. KubeClient adds the verbs."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        context: ssl.SSLContext,
        credentials: Credentials,
        retry_for_s: float = 0.0,
        racer: Racer | None = None,
    ) -> None:
        self.racer = racer or Racer()
        """The session makes its connections through this."""
        self._session = session
        self._context = context
        self._tls_problem = ""
        """Why the context lacks the newest certificates; empty if it has them."""
        self._credentials = credentials
        self._access = credentials.access
        self._retry_for_s = retry_for_s
        self._needs_new_connections = False
        self._stream_timeouts: dict[asyncio.Timeout, None] = {}
        """The timeouts of the streams that are waiting for data, oldest first."""
        self._in_progress: dict[asyncio.Timeout, None] = {}
        """A timeout for each call and stream, which only reconnect() lets expire."""
        self._reachable = asyncio.Event()
        self._reachable.set()
        self.requests = 0
        """How many requests were sent, for metrics and for tests that bound it."""

    @classmethod
    async def connect(cls, credentials: Credentials, *, user_agent: str = "metallb-py", retry_for_s: float = 0.0) -> Self:
        """Return a transport with these credentials. It sends nothing yet: the API server may be down.

        For up to `retry_for_s`, call() repeats a request that met a temporary error.

        Raises:
            CredentialsError: a certificate cannot be used.
        """
        context = _tls(credentials.access)
        racer = Racer()
        # Without trust_env=False aiohttp would read the environment and ~/.netrc for every request, in a thread.
        session = aiohttp.ClientSession(
            connector=_Connector(racer),
            headers={"Accept": JSON, "User-Agent": user_agent},
            trust_env=False,
            read_bufsize=READ_AHEAD,
        )
        return cls(session, context, credentials, retry_for_s, racer)

    async def close(self) -> None:
        """Close all connections. Running requests fail."""
        await self._session.close()

    def reconnect(self) -> None:
        """Give up all connections, because one of the servers is dead, and do not wait for it when making new ones.

        A read in progress is repeated. A write or a stream raises Abandoned, and its caller decides what follows.
        """
        self._needs_new_connections = True
        self.racer.begin()
        for timeout in self._in_progress:
            if not timeout.expired():
                timeout.reschedule(0.0)

    @property
    def server(self) -> str:
        """The address of the API server, for logs."""
        return self._credentials.access.server

    async def call(self, request: Request, limit_s: float = CALL_LIMIT_S) -> bytes:
        """Return the whole response to a request."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._retry_for_s
        failures = 0
        while True:
            try:
                async with self._until_reconnect(request):
                    reply = await self._send(request, limit_s)
                    return await self._body(reply)
            except Abandoned:
                if request.method == "GET":
                    continue
                raise
            except Unreachable as error:
                wait_s = repeat_after_s(error, failures, is_read=request.method == "GET")
                if wait_s is None or loop.time() + wait_s > deadline:
                    raise
            failures += 1
            await asyncio.sleep(wait_s)

    @asynccontextmanager
    async def stream(self, request: Request, limit_s: float, *, batched: bool = False) -> AsyncGenerator[AsyncGenerator[bytes]]:
        """Yield the response body in chunks. The headers have arrived when the `with` block is entered.

        The stream fails when it is silent for `limit_s`. With `batched`, chunks are fewer and larger under load.
        """
        async with self._until_reconnect(request):
            reply = await self._send(request, limit_s, min(limit_s, HEAD_LIMIT_S))
            try:
                async with aclosing(self._chunks(request, reply.response, limit_s, batched=batched)) as chunks:
                    yield chunks
            finally:
                _close_at_once(reply.response)

    async def upgrade(self, request: Request, protocol: str) -> aiohttp.ClientWebSocketResponse:
        """Open a WebSocket (RFC 6455) with a kubelet subprotocol. The caller closes it."""
        await self._credentials.reload_if_changed()
        access = self._current_access()
        headers = CIMultiDict(access.headers)
        headers["Accept"] = "*/*"  # The kubelet responds with 406 to any specific media type.
        if access.authorization:
            headers["Authorization"] = access.authorization
        self.requests += 1
        try:
            async with asyncio.timeout(CALL_LIMIT_S):
                return await self._session.ws_connect(
                    _url(access, request),
                    protocols=(protocol,),
                    timeout=aiohttp.ClientWSTimeout(ws_close=WS_CLOSE_S),
                    headers=headers,
                    proxy=access.proxy,
                    ssl=self._context,
                    server_hostname=access.tls_server_name,
                )
        except aiohttp.WSServerHandshakeError as error:
            raise error_from_response(error.status, b"") from error
        except (aiohttp.ClientError, OSError) as error:
            raise Unreachable(
                f"{request.path}: no response from {self.server}: {_describe(error)}", phase="exchange"
            ) from error

    async def pause(self, limit_s: float) -> None:
        """Sleep; wake early when a server that was unreachable answers any request again."""
        if self._reachable.is_set():
            await asyncio.sleep(limit_s)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await self._reachable.wait()

    @asynccontextmanager
    async def _until_reconnect(self, request: Request) -> AsyncGenerator[None]:
        """Interrupt the block with Abandoned when reconnect() is called."""
        timeout = asyncio.timeout(None)
        try:
            async with timeout:
                self._in_progress[timeout] = None
                yield
        except TimeoutError:
            if not timeout.expired():
                raise
            message = f"{request.method} {request.path}: interrupted, because the node of an API server does not answer"
            raise Abandoned(message, phase="exchange") from None
        finally:
            self._in_progress.pop(timeout, None)

    async def _send(self, request: Request, limit_s: float, head_limit_s: float | None = None) -> _Reply:
        """Return a successful response once its headers arrive. For streams, the headers have their own timeout."""
        await self._credentials.reload_if_changed()
        reply = await self._attempt(request, limit_s, head_limit_s)
        if reply.response.status == 401 and await self._credentials.reload(reply.access):
            reply.response.release()
            reply = await self._attempt(request, limit_s, head_limit_s)
        if reply.response.status >= 300:
            retry_after = reply.response.headers.get("Retry-After", "")
            body = await self._body(reply)
            error = error_from_response(reply.response.status, body, retry_after=retry_after)
            if isinstance(error, Unauthorized):
                raise Unauthorized(self._with_reload_problem(error.message), status=error.status, reason=error.reason)
            raise error
        return reply

    async def _attempt(self, request: Request, limit_s: float, head_limit_s: float | None) -> _Reply:
        """Return the response, whatever its status."""
        access = self._current_access()
        headers = CIMultiDict(access.headers)
        headers["Content-Type"] = request.content_type
        headers["Accept"] = request.accept
        if access.authorization:
            headers["Authorization"] = access.authorization
        self.requests += 1
        begun = asyncio.get_running_loop().time()
        aiohttp_timeout = aiohttp.ClientTimeout(total=None if head_limit_s else limit_s, sock_connect=CONNECT_LIMIT_S)
        try:
            async with asyncio.timeout_at(begun + (head_limit_s or limit_s)):
                response = await self._session.request(
                    request.method,
                    _url(access, request),
                    headers=headers,
                    data=request.content,
                    allow_redirects=request.follows_redirects,
                    timeout=aiohttp_timeout,
                    proxy=access.proxy,
                    ssl=self._context,
                    server_hostname=access.tls_server_name,
                )
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            self._reachable.clear()
            message = self._with_reload_problem(f"cannot connect to {self.server}: {_describe(error)}")
            raise Unreachable(message, phase="connect") from error
        except asyncio.CancelledError:
            self._needs_new_connections = True  # The caller's own timeout has expired.
            raise
        except (aiohttp.ClientError, OSError) as error:
            self._needs_new_connections |= isinstance(error, TimeoutError)
            message = f"{request.method} {request.path}: no response from {self.server}: {_describe(error)}"
            raise Unreachable(message, phase="exchange") from error
        self._reachable.set()
        _fail_reader_on_close(response)
        return _Reply(response, access, begun + limit_s)

    def _with_reload_problem(self, message: str) -> str:
        """Add why the credentials in use may be outdated, which can be the cause of a 401 or of a failed TLS handshake."""
        problem = self._credentials.problem or self._tls_problem
        return f"{message}; the credentials could not be renewed: {problem}" if problem else message

    async def _body(self, reply: _Reply) -> bytes:
        try:
            async with asyncio.timeout_at(reply.deadline):
                return await reply.response.read()
        except (aiohttp.ClientError, OSError) as error:
            self._needs_new_connections |= isinstance(error, TimeoutError)
            raise Unreachable(
                f"{reply.response.url.path}: the response was interrupted: {_describe(error)}", phase="exchange"
            ) from error
        finally:
            reply.response.release()

    async def _chunks(
        self, request: Request, response: aiohttp.ClientResponse, limit_s: float, *, batched: bool
    ) -> AsyncGenerator[bytes]:
        chunks = response.content.iter_any()
        rate = ChunkRate()
        while True:
            timeout = asyncio.timeout(limit_s)
            try:
                async with timeout:
                    self._stream_timeouts[timeout] = None
                    chunk = await anext(chunks, b"")
            except (aiohttp.ClientError, OSError) as error:
                if timeout.expired() and timeout in self._stream_timeouts:  # It was silent, not ended by _end_streams().
                    self._end_streams()
                raise Unreachable(
                    f"{request.method} {request.path}: the stream was interrupted: {_describe(error)}", phase="exchange"
                ) from error
            finally:
                self._stream_timeouts.pop(timeout, None)
            if not chunk:
                return
            yield chunk
            if batched and rate.is_busy(asyncio.get_running_loop().time()):
                connection = _open_socket(response)
                if connection:
                    await wait_for_batch(connection)

    def _end_streams(self) -> None:
        """Time out all streams that are waiting for data. Other requests keep their time: the server may only be slow."""
        self._needs_new_connections = True
        timeouts = self._stream_timeouts
        self._stream_timeouts = {}
        for timeout in timeouts:
            if not timeout.expired():
                timeout.reschedule(0.0)

    def _current_access(self) -> Access:
        """Return the server and credentials for the next request. Make a new TLS context if it needs a new connection.

        The API server checks a connection's certificate at every request, so a new certificate needs new connections too.
        aiohttp pools connections by their TLS context, and closes those of an old context when they have been idle for 15 s.
        """
        old = self._access
        self._access = self._credentials.access
        if self._needs_new_connections or _certificates(old) != _certificates(self._access):
            self._needs_new_connections = False
            try:
                self._context = _tls(self._access)
                self._tls_problem = ""
            except CredentialsError as error:
                self._tls_problem = str(error)
        return self._access


def _url(access: Access, request: Request) -> URL:
    query_string = f"?{urlencode(request.query, quote_via=quote)}" if request.query else ""
    return URL(f"{access.server}{request.path}{query_string}", encoded=True)


def _fail_reader_on_close(response: aiohttp.ClientResponse) -> None:
    """Fail the response's reader when its connection closes. aiohttp 3.14 does not after a malformed chunk."""
    connection = response.connection
    protocol = None if connection is None else connection.protocol
    ended = None if protocol is None else protocol.closed
    content = response.content

    def on_close(gone: asyncio.Future[None]) -> None:
        error = gone.exception()
        if not content.is_eof() and content.exception() is None:
            content.set_exception(
                aiohttp.ClientPayloadError(f"connection closed before the response was complete: {error or 'closed'}")
            )

    if ended is not None:
        ended.add_done_callback(on_close)
        content.on_eof(lambda: _forget_callback(ended, on_close))


def _forget_callback(ended: asyncio.Future[None], callback: Callable[[asyncio.Future[None]], None]) -> None:
    """Remove a callback from a connection, which may serve watches for months."""
    ended.remove_done_callback(callback)
    ended.remove_done_callback(_retrieve_error)
    ended.add_done_callback(_retrieve_error)  # Otherwise asyncio would log that its exception was never retrieved.


def _retrieve_error(ended: asyncio.Future[None]) -> None:
    ended.exception()


def _close_at_once(response: aiohttp.ClientResponse) -> None:
    """Close a response, and the connection of an unfinished one. An orderly end of TLS would wait 30 s for a dead server."""
    transport = response.connection.transport if response.connection else None
    if transport is not None and not transport.is_closing():
        transport.abort()
    response.close()


def _open_socket(response: aiohttp.ClientResponse) -> socket.socket | None:
    """Return the socket of a response. A broken TLS transport loses it before aiohttp learns of the break."""
    transport = response.connection.transport if response.connection else None
    if transport is None or transport.is_closing():
        return None
    connection: socket.socket | None = transport.get_extra_info("socket")
    return connection


def _certificates(access: Access) -> tuple[object, ...]:
    """Return the parts of an access that an open connection cannot change."""
    return (access.ca, access.client_certificate, access.client_key, access.verify)


def _tls(access: Access) -> ssl.SSLContext:
    """Return the TLS context, with the CA and the client certificate.

    Raises:
        CredentialsError: a certificate cannot be used.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if access.verify and not access.ca:
        context.load_default_certs()
    if not access.verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Cluster CAs without key usage exist (old EKS, microk8s).
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # As in Go, the trusted CA may be an intermediate.
    if access.ca:
        try:
            context.load_verify_locations(cadata=access.ca.decode("ascii", "ignore"))  # Comments may be UTF-8.
        except (ssl.SSLError, ValueError) as error:
            raise CredentialsError(f"the CA certificate for {access.server} cannot be used: {error}") from error
    if access.client_certificate:
        load_client_certificate(context, access.client_certificate, access.client_key)
    return context


def _socket(address: Any) -> socket.socket:
    """Return a TCP socket that notices an absent or vanished peer."""
    family, kind, protocol, _, _ = address
    sock = socket.socket(family, kind, protocol)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in KEEPALIVE.items():
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
    if hasattr(socket, "TCP_SYNCNT"):  # Not on macOS.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_SYNCNT, SYN_RETRIES)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_LIMIT_MS)
    return sock


def _describe(error: BaseException) -> str:
    if isinstance(error, aiohttp.ClientConnectorError) and not isinstance(error, aiohttp.ClientConnectorCertificateError):
        return _describe(error.os_error)  # The text of `error` itself has the repr of an SSLContext.
    if isinstance(error, TimeoutError):
        return f"timed out {error}".rstrip()
    return str(error) or type(error).__name__
