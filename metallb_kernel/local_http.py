"""The HTTP client for health checks of programs on this node. aiohttp would cost more CPU than all other checks together."""

from __future__ import annotations

import asyncio
import re
from typing import Final, NamedTuple

BODY_MAX: Final = 1 << 19
"""The metrics of a kube-proxy that has just started take about 100 KB."""


class Response(NamedTuple):
    """A whole response."""

    status: int
    body: bytes


async def get(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, path: str, headers: bytes = b"") -> Response:
    """Make one request, or raise OSError. The caller sets the timeout, which must also cover connecting."""
    writer.write(b"GET %b HTTP/1.1\r\nHost: localhost\r\n%b\r\n" % (path.encode(), headers))
    try:
        head = await reader.readuntil(b"\r\n\r\n")
        _, _, after_version = head.partition(b" ")
        status = int(after_version[:3])
        body = await _read_body(reader, head.lower())
    except (EOFError, ValueError, asyncio.LimitOverrunError) as error:
        raise OSError(f"invalid HTTP response: {error}") from error
    return Response(status, body)


async def _read_body(reader: asyncio.StreamReader, head: bytes) -> bytes:
    length = re.search(rb"\ncontent-length: *(\d+)", head)
    if length:
        return await reader.readexactly(_limited(int(length[1])))
    body = b""
    if re.search(rb"\ntransfer-encoding: *chunked", head):
        while size := int(await reader.readline(), 16):
            body += await reader.readexactly(_limited(size, body))
            await reader.readline()
        await reader.readline()
    else:
        while piece := await reader.read(_limited(4096, body)):
            body += piece
    return body


def _limited(size: int, so_far: bytes = b"") -> int:
    if len(so_far) + size > BODY_MAX:
        raise ValueError(f"the body is longer than {BODY_MAX} bytes")
    return size
