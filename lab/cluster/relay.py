"""Relays TCP connections from one network namespace into another."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from lab.network.setns import inside


@dataclass(frozen=True, slots=True)
class Listen:
    """An address on which a server listens, in this or a named network namespace."""

    address: str
    port: int
    netns: str = ""

    def entered(self) -> contextlib.AbstractContextManager[None]:
        """Enter its namespace for a moment: sockets and processes stay where they were made."""
        return inside(self.netns) if self.netns else contextlib.nullcontext()


def bind(listen: Listen) -> socket.socket:
    """Return a listening socket."""
    with listen.entered():
        return socket.create_server((listen.address, listen.port), family=_family(listen), backlog=512)


@contextlib.asynccontextmanager
async def relay(listener: socket.socket, choose: Callable[[], Listen]) -> AsyncIterator[None]:
    """Relay each connection to the server that `choose` returns for it. Leaving closes the listener and all connections."""
    carrying: set[asyncio.Task[None]] = set()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(_carry(reader, writer, choose()), name="relay")
        carrying.add(task)
        task.add_done_callback(carrying.discard)
        task.add_done_callback(lambda _: writer.close())

    server = await asyncio.start_server(accept, sock=listener)
    try:
        yield
    finally:
        server.close()
        for task in carrying:
            task.cancel()
        await asyncio.gather(*carrying, return_exceptions=True)


def _family(listen: Listen) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in listen.address else socket.AF_INET


async def _carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: Listen) -> None:
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        with target.entered():
            sock = stack.enter_context(socket.socket(_family(target), socket.SOCK_STREAM, socket.IPPROTO_TCP))
        sock.setblocking(False)
        # asyncio turns Nagle's algorithm off only for sockets that name their protocol, and accepted ones may not.
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(sock, (target.address, target.port))
        far_reader, far_writer = await asyncio.open_connection(sock=sock)
        stack.callback(far_writer.transport.abort)
        await asyncio.gather(_pump(reader, far_writer), _pump(far_reader, writer))


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
    writer.close()
