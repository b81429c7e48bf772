"""Sends an HTTPS request to a Pod through the API server, like `kubectl port-forward`, from outside the cluster.

The kubelet tunnels bytes over a WebSocket (v4.channel.k8s.io). The first byte of a message is its channel, 0 for data and 1 for
errors; each channel's first message is the port. TLS runs inside the tunnel. The Pod's self-signed certificate is not verified,
since the API server and the kubelet vouch for the endpoint. The Pod sees the token, so it must grant nothing else.
"""

from __future__ import annotations

import asyncio
import http.client
import io
import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from typing import Any, Final

import aiohttp

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Malformed, Unreachable, error_from_response
from metallb_py.kube.resources import PODS
from metallb_py.kube.transport import Request

PROTOCOL: Final = "v4.channel.k8s.io"
DATA: Final = 0
MAX_RESPONSE_BYTES: Final = 64 << 20
LIMIT_S: Final = 15.0


async def get(
    client: KubeClient,
    namespace: str,
    pod: str,
    port: int,
    path: str,
    token: str,
    *,
    limit_s: float = LIMIT_S,
    body: bytes | None = None,
) -> bytes:
    """Return the response body from a Pod's TLS port. With `body`, the request is a POST.

    Raises:
        KubeError: the Pod is unreachable or returns an error status.
    """
    async with _forwarded(client, namespace, pod, port, limit_s) as channel:
        return await _TlsExchange(channel).get(path, token, body)


async def get_plain(client: KubeClient, namespace: str, pod: str, port: int, path: str, *, limit_s: float = LIMIT_S) -> bytes:
    """Like get(), for a port without TLS or authentication."""
    async with _forwarded(client, namespace, pod, port, limit_s) as channel:
        await channel.send(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
        return await _read_body(channel.receive)


async def connect(client: KubeClient, namespace: str, pod: str, port: int, *, limit_s: float) -> None:
    """Connect to a port on a Pod's localhost, and send nothing. The kubelet reports only failure, so wait `limit_s` for that.

    Raises:
        KubeError: the Pod is unreachable, or refuses the connection.
    """
    async with _forwarded(client, namespace, pod, port, 2 * limit_s) as channel:
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await channel.receive()


@asynccontextmanager
async def _forwarded(client: KubeClient, namespace: str, pod: str, port: int, limit_s: float) -> AsyncIterator[_Channel]:
    where = PODS.path(namespace=namespace, name=pod, subresource="portforward")
    try:
        async with asyncio.timeout(limit_s):
            socket = await client.upgrade(Request("GET", where, [("ports", str(port))]), PROTOCOL)
            try:
                yield _Channel(socket, f"{pod}:{port}")
            finally:
                await socket.close()
    except TimeoutError as error:
        raise Unreachable(f"{pod}:{port} timed out after {limit_s:g} s", phase="exchange") from error
    except (OSError, aiohttp.ClientError) as error:  # ssl.SSLError is an OSError.
        raise Unreachable(f"{pod}:{port}: {error}", phase="exchange") from error


class _Channel:
    """The data channel of a port-forward."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse, name: str) -> None:
        self._socket = socket
        self._name = name
        self._opened: set[int] = set()

    async def send(self, data: bytes) -> None:
        await self._socket.send_bytes(bytes([DATA]) + data)

    async def receive(self) -> bytes:
        """Return the next bytes; empty once the Pod has closed the connection."""
        async for message in self._socket:
            if message.type is not aiohttp.WSMsgType.BINARY or not message.data:
                continue
            channel = message.data[0]
            data = message.data[1:]
            if channel not in self._opened:
                self._opened.add(channel)
                data = data[2:]  # The port.
            if data and channel != DATA:
                raise Unreachable(f"{self._name}: {data.decode('utf-8', 'replace')}", phase="exchange")
            if data:
                return bytes(data)
        return b""


class _TlsExchange:
    """One request over TLS."""

    def __init__(self, channel: _Channel) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        self._channel = channel
        self._in = ssl.MemoryBIO()
        self._out = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out)

    async def get(self, path: str, token: str, body: bytes | None) -> bytes:
        method = "GET" if body is None else "POST"
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n"
        length = "" if body is None else f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        request = f"{head}{length}Connection: close\r\n\r\n".encode() + (body or b"")
        await self._do(self._tls.do_handshake)
        await self._do(lambda: self._tls.write(request))
        return await _read_body(self._receive)

    async def _receive(self) -> bytes:
        try:
            return await self._do(lambda: self._tls.read(1 << 16))
        except ssl.SSLZeroReturnError, ssl.SSLEOFError:
            return b""

    async def _do[T](self, step: Callable[[], T]) -> T:
        """Run a TLS operation, sending and receiving records until it completes."""
        while True:
            try:
                result = step()
            except ssl.SSLWantReadError:
                await self._flush()
                data = await self._channel.receive()
                if data:
                    self._in.write(data)
                else:
                    self._in.write_eof()
            else:
                await self._flush()
                return result

    async def _flush(self) -> None:
        data = self._out.read()
        if data:
            await self._channel.send(data)


async def _read_body(receive: Callable[[], Awaitable[bytes]]) -> bytes:
    received = bytearray()
    while len(received) < _length(received) and (chunk := await receive()):
        received += chunk
    return _body(bytes(received))


def _length(received: bytearray) -> int:
    """Return the total response length if the headers give it; otherwise the maximum."""
    head_end = received.find(b"\r\n\r\n")
    if head_end < 0:
        return MAX_RESPONSE_BYTES
    declared = re.search(rb"(?im)^content-length:[ \t]*(\d+)\s*$", received[:head_end])
    if declared is None:
        return MAX_RESPONSE_BYTES
    body_start = head_end + 4
    return min(body_start + int(declared[1]), MAX_RESPONSE_BYTES)


def _body(received: bytes) -> bytes:
    socket: Any = SimpleNamespace(makefile=lambda _mode: io.BytesIO(received))  # HTTPResponse needs no more of a socket.
    response = http.client.HTTPResponse(socket)
    try:
        response.begin()
        body = response.read()
    except (http.client.HTTPException, ValueError) as error:
        raise Malformed(f"invalid HTTP response: {error!r}") from error
    if response.status != http.client.OK:
        raise error_from_response(response.status, body)
    return body
