"""A raw HTTP/1.1 server for answers that a real server gives only when it fails: resets, half lines, hangs, 429, garbage.

It knows no Kubernetes: a test gives it a function from request to answer. Everything that a working API server does is tested
against a real API server.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, urlsplit

from metallb_py.kube.auth import Access, Credentials
from metallb_py.kube.client import KubeClient


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes

    @property
    def is_watch(self) -> bool:
        return self.query.get("watch") == "true"


class Line:
    """The connection that a test's handler writes its response to."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self._writer = writer

    async def answer(self, status: int, body: object = None, **headers: str) -> None:
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        lines = [f"HTTP/1.1 {status} X", f"Content-Length: {len(content)}", "Content-Type: application/json"]
        lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        self._writer.write("\r\n".join([*lines, "", ""]).encode() + content)
        await self._writer.drain()

    @property
    def client(self) -> str:
        """The common name in the certificate that the connection began with."""
        subject = self._writer.get_extra_info("peercert")["subject"]
        return str(dict(pair for part in subject for pair in part)["commonName"])

    async def begin(self) -> None:
        """The head of a watch."""
        self._writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Type: application/json\r\n\r\n")
        await self._writer.drain()

    async def send(self, chunk: bytes) -> None:
        self._writer.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))
        await self._writer.drain()

    async def event(self, kind: str, document: object) -> None:
        await self.send(json.dumps({"type": kind, "object": document}).encode() + b"\n")

    async def end(self) -> None:
        await self.raw(b"0\r\n\r\n")

    async def raw(self, data: bytes) -> None:
        """Whatever a server should not send."""
        self._writer.write(data)
        await self._writer.drain()

    def reset(self) -> None:
        """Drop the connection with a TCP reset, whatever was promised."""
        self._writer.transport.abort()


Answer = Callable[[Request, Line], Awaitable[None]]


@dataclass
class Responder:
    url: str
    requests: list[Request] = field(default_factory=list)

    def paths(self) -> list[str]:
        return ["watch" if request.is_watch else request.method for request in self.requests]


@asynccontextmanager
async def responding(answer: Answer, *, port: int = 0, tls: ssl.SSLContext | None = None) -> AsyncIterator[Responder]:
    responder = Responder("")
    serving = set[asyncio.Task[None] | None]()  # The event loop forgets a task that waits for nothing that anybody knows.

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        serving.add(asyncio.current_task())
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                first, *rest = head.decode().strip().split("\r\n")
                method, target, _ = first.split(" ")
                headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in rest)}
                body = await reader.readexactly(int(headers.get("content-length", "0")))
                parts = urlsplit(target)
                request = Request(method, parts.path, dict(parse_qsl(parts.query)), headers, body)
                responder.requests.append(request)
                await answer(request, Line(writer))
                if writer.is_closing():
                    break
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        except asyncio.CancelledError:
            pass  # The server is closed while a client still waits.
        finally:
            writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", port, ssl=tls)
    responder.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield responder
    finally:
        server.close()


@asynccontextmanager
async def connected(url: str, authorization: str | None = None, *, retry_for_s: float = 0.0) -> AsyncIterator[KubeClient]:
    client = await KubeClient.connect(
        Credentials(lambda: Access(server=url, authorization=authorization)), retry_for_s=retry_for_s
    )
    try:
        yield client
    finally:
        await client.close()


def service(name: str, version: int, **spec: object) -> dict[str, object]:
    return {
        "metadata": {"name": name, "namespace": "default", "uid": f"u-{name}", "resourceVersion": str(version)},
        "spec": spec,
    }


def listing(version: int, *items: dict[str, object], more: str = "") -> dict[str, object]:
    metadata = {"resourceVersion": str(version)} | ({"continue": more} if more else {})
    return {"kind": "List", "metadata": metadata, "items": list(items)}
