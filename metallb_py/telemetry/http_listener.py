"""An HTTP listener that withstands idle, slow or very many clients.

It holds at most MAX_CONNECTIONS. Every wait for a client has a timeout, and at the limit the longest-waiting connection is
evicted. The whole body is read before the handler runs, so handlers never wait for clients. metallb_py/telemetry/server.py and
the webhooks use one per port.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Final

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from metallb_py.telemetry.log_protocol import Logger

Handler = Callable[[web.BaseRequest, bytes], Awaitable[web.StreamResponse]]
"""Answers a request whose body has already been read."""

MAX_CONNECTIONS: Final = 128
FIRST_REQUEST_S: Final = 10.0
"""The time from the first packet to the end of the headers, including TLS's handshake."""
BODY_S: Final = 10.0
"""The API server waits this long for a webhook, unless it is configured otherwise."""
RESPONSE_S: Final = 30.0
IDLE_S: Final = 360.0
"""Longer than clients' idle timeouts (Prometheus: five minutes), so that the client closes first."""
MAX_BUFFERED_BYTES: Final = 32 * 1024 * 1024
"""Limit on all buffered request bodies together; beyond it, the largest is dropped."""
SMALL_BODY: Final = 64 * 1024
SHUTDOWN_S: Final = 0.5
LINGER_S: Final = 1.0  # How long a connection that we close may wait for the client to close too.
NO_DESCRIPTORS_S: Final = 0.1  # The pause after accept() has failed.
TLS_HANDSHAKE: Final = b"\x16"  # RFC 8446 section 5.1: the content type of a ClientHello.

_PLAIN_HTTP_RESPONSE: Final = (
    b"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n"
    b"This port speaks HTTPS only: use https://\n"
)


def _is_handler_error(record: logging.LogRecord) -> bool:
    error = record.exc_info[1] if record.exc_info else None
    return not isinstance(error, HttpProcessingError)


_ERROR_LOG: Final = logging.getLogger("telemetry.http")
"""Logs handler errors. Malformed requests get 400 and are not logged."""
_ERROR_LOG.addFilter(_is_handler_error)


def listen(what: str, address: str | None, port: int) -> socket.socket:
    """Return a listening socket on one address, or on all of both families.

    Raises:
        OSError: the port is not available; the message names it.
    """
    try:
        if address is None and socket.has_dualstack_ipv6():
            listener = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
        else:
            listener = socket.create_server((address or "", port))
    except OSError as error:
        raise OSError(error.errno, f"cannot listen on the {what} port {port}: {error.strerror}") from error
    listener.setblocking(False)
    return listener


class _Client(web.Server):
    """A connection, with an aiohttp server of its own.

    It closes when its task is cancelled, and at the latest when its time limit ends.
    """

    def __init__(self, handle: Callable[[_Client, web.BaseRequest], Awaitable[web.StreamResponse]]) -> None:
        # Cancel the handler when the client has gone.
        super().__init__(partial(handle, self), access_log=None, handler_cancellation=True, logger=_ERROR_LOG)
        self.task: asyncio.Task[None] | None = None
        self.closed = asyncio.Event()
        self.buffered = 0
        self._timer: asyncio.TimerHandle | None = None

    def set_timeout(self, limit_s: float) -> None:
        """Close the connection after this time, unless the limit is set again."""
        self.clear_timeout()
        self._timer = asyncio.get_running_loop().call_later(limit_s, self.evict)

    def evict(self) -> None:
        """Close the connection now."""
        assert self.task is not None
        self.task.cancel()

    def clear_timeout(self) -> None:
        """Remove the time limit."""
        if self._timer is not None:
            self._timer.cancel()

    def connection_lost(self, handler: web.RequestHandler, exc: BaseException | None = None) -> None:
        """Record that the connection is closed."""
        super().connection_lost(handler, exc)
        self.closed.set()


class HttpListener:
    """Accepts connections and serves their requests. With a `context`, it accepts only TLS."""

    def __init__(
        self,
        handler: Handler,
        log: Logger,
        *,
        context: Callable[[], Awaitable[ssl.SSLContext]] | None = None,
        largest_body: int = SMALL_BODY,
    ) -> None:
        self._handler = handler
        self._log = log
        self._context = context
        self._largest_body = largest_body
        self._clients: set[_Client] = set()
        self._waiting: dict[_Client, None] = {}  # Connections that wait for their client, the longest wait first.

    async def serve(self, listener: socket.socket) -> None:
        """Serve all connections until cancelled."""
        async with asyncio.TaskGroup() as group:
            try:
                await self._accept_loop(listener, group)
            finally:
                await asyncio.gather(*(client.shutdown(SHUTDOWN_S) for client in self._clients))

    async def _accept_loop(self, listener: socket.socket, group: asyncio.TaskGroup) -> None:
        failing = False
        while True:
            try:
                connection = await _accept(listener)
            except OSError as error:  # Out of descriptors, or the peer is gone already: neither ends the service.
                if not failing:
                    self._log.warning("connection_not_accepted", error=str(error))
                failing = True
                self._evict_oldest()
                await asyncio.sleep(NO_DESCRIPTORS_S)
                continue
            failing = False
            if len(self._clients) >= MAX_CONNECTIONS and not self._evict_oldest():
                connection.close()
                continue
            client = _Client(self._handle)
            self._clients.add(client)
            self._waiting[client] = None
            client.task = group.create_task(self._serve_client(client, connection), name="connection")
            client.set_timeout(FIRST_REQUEST_S)

    def _evict_oldest(self) -> bool:
        """Close the connection that has waited longest for its client; return whether there was one."""
        oldest = next(iter(self._waiting), None)
        if oldest is None:
            return False
        del self._waiting[oldest]
        oldest.evict()
        return True

    async def _serve_client(self, client: _Client, connection: socket.socket) -> None:
        """Serve a connection until it is closed."""
        transport: asyncio.Transport | None = None
        context: ssl.SSLContext | None = None
        try:
            if self._context is not None:
                if not await _speaks_tls(connection):
                    return
                context = await self._context()
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
                client, connection, ssl=context, ssl_shutdown_timeout=None if context is None else LINGER_S
            )
            await client.closed.wait()
        except OSError as error:
            self._log.debug("connection_dropped", error=str(error) or type(error).__name__)
        finally:
            client.closed.set()
            client.clear_timeout()
            self._clients.discard(client)
            self._waiting.pop(client, None)
            if transport is None:
                connection.close()
            elif not transport.is_closing():
                transport.abort()
            else:  # The time for flushing unsent data is over.
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    async def _handle(self, client: _Client, request: web.BaseRequest) -> web.StreamResponse:
        client.set_timeout(BODY_S)
        body = await self._body(client, request)
        if body is None:
            return web.Response(
                status=HTTPStatus.REQUEST_ENTITY_TOO_LARGE, text=f"request body exceeds {self._largest_body} bytes\n"
            )
        self._waiting.pop(client, None)
        client.set_timeout(RESPONSE_S)
        try:
            return await self._handler(request, body)
        finally:
            client.buffered = 0
            if not client.closed.is_set():
                self._waiting[client] = None
                client.set_timeout(IDLE_S)

    async def _body(self, client: _Client, request: web.BaseRequest) -> bytes | None:
        """Return the body of a request, or None if it is too large."""
        body = bytearray()
        async for part in request.content.iter_any():
            body += part
            if len(body) > self._largest_body:
                client.buffered = 0
                return None
            client.buffered = len(body)
            self._limit_buffers()
        return bytes(body)

    def _limit_buffers(self) -> None:
        buffered_bytes = sum(client.buffered for client in self._clients)
        if buffered_bytes > MAX_BUFFERED_BYTES:
            largest = max(self._clients, key=lambda client: client.buffered)
            largest.evict()


async def _speaks_tls(connection: socket.socket) -> bool:
    """Peek at the first byte to detect TLS. A plain HTTP client gets a hint to use https."""
    loop = asyncio.get_running_loop()
    first = await _when_readable(connection, partial(connection.recv, 1, socket.MSG_PEEK))
    if first and first != TLS_HANDSHAKE:
        await loop.sock_sendall(connection, _PLAIN_HTTP_RESPONSE)
        connection.shutdown(socket.SHUT_WR)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LINGER_S):  # Keep reading, so that no reset overtakes the response.
                while await loop.sock_recv(connection, 65536):
                    pass
    return first == TLS_HANDSHAKE


async def _accept(listener: socket.socket) -> socket.socket:
    """Return the next connection. asyncio's sock_accept() leaks one that arrives while it is cancelled."""
    connection, _ = await _when_readable(listener, listener.accept)
    connection.setblocking(False)
    return connection


async def _when_readable[T](sock: socket.socket, read: Callable[[], T]) -> T:
    """Return the result of `read` as soon as it does not block."""
    loop = asyncio.get_running_loop()
    descriptor = sock.fileno()
    while True:
        try:
            return read()
        except BlockingIOError:
            readable = asyncio.Event()
            loop.add_reader(descriptor, readable.set)
            try:
                await readable.wait()
            finally:
                loop.remove_reader(descriptor)
