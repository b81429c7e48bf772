"""The supervisor's control protocol: one JSON line each way over a Unix socket in the state directory."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import msgspec
from pyroute2.netlink.exceptions import NetlinkError

from lab.faults.model import AnyFault, FaultError
from lab.network.nft import DataplaneError
from lab.network.topology import TopologyError
from lab.paths import LAB_COMMAND, LabError, Paths
from lab.routers.model import Router
from lab.waiting import TIMEOUT_S
from metallb_py.telemetry.unix import short_path


class Request(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A request: status, inject FAULT, heal (FAULT, or all), kill-process NODE NAME, shut-down NODE, routers ROUTERS."""

    verb: str
    fault: AnyFault | None = None
    node: str = ""
    name: str = ""
    routers: tuple[Router, ...] = ()


Handler = Callable[[Request], Awaitable[dict[str, Any]]]


@asynccontextmanager
async def serving(paths: Paths, handler: Handler) -> AsyncIterator[None]:
    """Serve requests within the context. Handler errors are returned to the caller, which raises them."""

    async def serve_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            try:
                reply = await handler(msgspec.json.decode(await reader.readline(), type=Request))
            except (LabError, TopologyError, FaultError, DataplaneError, NetlinkError, OSError, msgspec.DecodeError) as error:
                reply = {"error": str(error)}
            writer.write(msgspec.json.encode(reply) + b"\n")
            await writer.drain()
        writer.close()

    paths.control.unlink(missing_ok=True)
    with short_path(paths.control) as path:
        server = await asyncio.start_unix_server(serve_connection, path)
    paths.control.chmod(0o600)
    try:
        yield
    finally:
        server.close()


def call(
    paths: Paths,
    verb: str,
    *,
    fault: AnyFault | None = None,
    node: str = "",
    name: str = "",
    routers: tuple[Router, ...] = (),
) -> dict[str, Any]:
    """Send a Request and return the reply.

    Raises:
        LabError: no lab is running in this directory, or the request failed.
    """
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection, short_path(paths.control) as path:
            connection.settimeout(TIMEOUT_S)
            connection.connect(path)
            request = Request(verb=verb, fault=fault, node=node, name=name, routers=routers)
            connection.sendall(msgspec.json.encode(request) + b"\n")
            with connection.makefile("rb") as lines:
                reply: dict[str, Any] = msgspec.json.decode(lines.readline())
    except FileNotFoundError, ConnectionRefusedError:
        raise LabError(f"no lab is up in {paths.root}; start one with: {LAB_COMMAND} up") from None
    except (OSError, msgspec.DecodeError) as error:
        raise LabError(f"the lab in {paths.root} is not responding ({error}); see {paths.supervisor_log}") from error
    if "error" in reply:
        raise LabError(reply["error"])
    return reply
