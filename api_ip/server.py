"""Serves /healthz, /readyz, /status and /metrics over plain HTTP, one request per connection."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import msgspec

from api_ip.reporting import metrics
from config.api_ip import Problem, Status

MAX_CONNECTIONS: Final = 32
MAX_REQUEST: Final = 8192
REQUEST_S: Final = 10.0


async def start(address: str, port: int, status: Status) -> asyncio.Server:
    """Start listening. At the connection limit the oldest one is closed, so that idle clients cannot fail the liveness probe."""
    writers: dict[asyncio.StreamWriter, None] = {}

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(writers) >= MAX_CONNECTIONS:
            oldest = next(iter(writers))
            del writers[oldest]
            oldest.close()
        writers[writer] = None
        try:
            with suppress(OSError, EOFError, asyncio.LimitOverrunError):
                async with asyncio.timeout(REQUEST_S):
                    writer.write(_respond(await reader.readuntil(b"\r\n\r\n"), status))
        finally:
            writers.pop(writer, None)
            writer.close()

    return await asyncio.start_server(serve, address, port, limit=MAX_REQUEST)


def _respond(request: bytes, status: Status) -> bytes:
    code, kind, body = HTTPStatus.OK, "text/plain", b"ok\n"
    match request.partition(b"?")[0].split()[:2]:
        case [b"GET", b"/healthz"]:
            pass
        case [b"GET", b"/readyz"]:
            if not status.api_server_ready or Problem.INTERFACE in status.problems:
                code, body = HTTPStatus.SERVICE_UNAVAILABLE, f"not ready: {', '.join(status.problems) or 'starting'}\n".encode()
        case [b"GET", b"/status"]:
            kind, body = "application/json", msgspec.json.encode(status)
        case [b"GET", b"/metrics"]:
            kind, body = "text/plain; version=0.0.4", metrics(status).encode()
        case _:
            code, body = HTTPStatus.NOT_FOUND, b"try /healthz, /readyz, /status or /metrics\n"
    headers = f"Content-Type: {kind}\r\nContent-Length: {len(body)}\r\nConnection: close"
    return f"HTTP/1.1 {code.value} {code.phrase}\r\n{headers}\r\n\r\n".encode() + body
