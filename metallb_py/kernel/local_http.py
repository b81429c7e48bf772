"""The HTTP client for health checks of programs on this node. aiohttp would cost more CPU than all other checks together."""

from __future__ import annotations

import asyncio
import re
from typing import Final, NamedTuple

BODY_MAX: Final = 1 << 19
"""The limit of what is kept of a body."""
_PIECE_MAX: Final = 1 << 16


class Response(NamedTuple):
    """An HTTP status code, and what was kept of the body."""

    status: int
    body: bytes


async def get(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, path: str, headers: bytes = b"", *, line_prefix: bytes = b""
) -> Response:
    """Make one request, or raise OSError. The caller sets the timeout, which must also cover connecting.

    With a `line_prefix`, the body's other lines are dropped as they arrive, so that it may have any length.
    """
    body = _Body(line_prefix)
    writer.write(b"GET %b HTTP/1.1\r\nHost: localhost\r\n%b\r\n" % (path.encode(), headers))
    try:
        head = await reader.readuntil(b"\r\n\r\n")
        _, _, after_version = head.partition(b" ")
        status = int(after_version[:3])
        await _read_body(reader, head.lower(), body)
    except (EOFError, ValueError, asyncio.LimitOverrunError) as error:
        raise OSError(f"invalid HTTP response: {error}") from error
    return Response(status, body.content)


class _Body:
    """Collects a body as it arrives. With a `line_prefix`, it keeps only the lines that begin with that."""

    def __init__(self, line_prefix: bytes) -> None:
        self.content = b""
        self._line_prefix = line_prefix

    def add(self, piece: bytes) -> None:
        if self._line_prefix:
            self._add_lines(piece)
        else:
            self.content += piece
        if len(self.content) > BODY_MAX:
            raise ValueError(f"the body is longer than {BODY_MAX} bytes")

    def _add_lines(self, piece: bytes) -> None:
        """Append the lines that have the prefix. An unfinished last line is kept too, and judged once it is complete."""
        finished, newline, unfinished = self.content.rpartition(b"\n")
        *lines, rest = (unfinished + piece).split(b"\n")
        wanted = [line for line in lines if line.startswith(self._line_prefix)]
        self.content = finished + newline + b"\n".join([*wanted, rest])


async def _read_body(reader: asyncio.StreamReader, head: bytes, body: _Body) -> None:
    length = re.search(rb"\ncontent-length: *(\d+)", head)
    if length:
        await _read_exactly(reader, int(length[1]), body)
    elif re.search(rb"\ntransfer-encoding: *chunked", head):
        while size := int(await reader.readline(), 16):
            await _read_exactly(reader, size, body)
            await reader.readline()
        await reader.readline()
    else:
        while piece := await reader.read(_PIECE_MAX):
            body.add(piece)


async def _read_exactly(reader: asyncio.StreamReader, size: int, body: _Body) -> None:
    left = size
    while left:
        piece = await reader.readexactly(min(left, _PIECE_MAX))
        body.add(piece)
        left -= len(piece)
