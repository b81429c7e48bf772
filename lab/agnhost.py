"""A stand-in for `netexec` of Kubernetes' agnhost test image: reports the serving Pod and the client IP.

It supports GET /hostname, /clientip, /echo?msg=, /header?key=, /healthz and /, and `hostname`, `clientip` and `echo TEXT` over
UDP. Other subcommands, and netexec's shell and uploads, are not supported.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from ipaddress import IPv6Address

from aiohttp import web


def host_port(host: str, port: int) -> str:
    """Return an address and a port as Go writes them."""
    address = IPv6Address(host.partition("%")[0])
    return f"{address.ipv4_mapped}:{port}" if address.ipv4_mapped else f"[{address}]:{port}"


def udp_answer(request: str, *, hostname: str, client: str) -> str:
    """Return netexec's answer to a datagram; nothing to an unknown one."""
    word, _, text = request.strip().partition(" ")
    return {"hostname": hostname, "clientip": client, "echo": text}.get(word.lower(), "")


class _Datagrams(asyncio.DatagramProtocol):
    def __init__(self, hostname: str) -> None:
        self._hostname = hostname
        self._transport: asyncio.DatagramTransport | None = None

    def connection_made(self, transport: asyncio.DatagramTransport) -> None:  # type: ignore[override]  # UDP has no other.
        self._transport = transport

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        assert self._transport is not None
        client = host_port(addr[0], addr[1])
        answer = udp_answer(data.decode(errors="replace"), hostname=self._hostname, client=client)
        self._transport.sendto(answer.encode(), addr)


def http_server(hostname: str) -> web.Server:
    """Return the protocol factory of the HTTP server."""
    answers: dict[str, Callable[[web.BaseRequest], str]] = {
        "/": lambda _: f"NOW: {datetime.now(UTC)}",
        "/hostname": lambda _: hostname,
        "/clientip": lambda request: host_port(*request.get_extra_info("peername")[:2]),
        "/echo": lambda request: request.query.get("msg", ""),
        "/header": lambda request: request.headers.get(request.query.get("key", ""), ""),
        "/healthz": lambda _: "",
    }

    async def answer(request: web.BaseRequest) -> web.Response:
        await request.release()
        render = answers.get(request.path)
        return web.Response(status=404, text="404: Not Found") if render is None else web.Response(text=render(request))

    return web.Server(answer, access_log=None)


async def netexec(words: Sequence[str]) -> None:
    """Serve until --delay-shutdown seconds after SIGTERM."""
    parser = argparse.ArgumentParser(prog="agnhost netexec", allow_abbrev=False)
    parser.add_argument("--http-port", type=int, default=8080)
    parser.add_argument("--udp-port", type=int, default=8081)
    parser.add_argument("--delay-shutdown", type=int, default=0, metavar="S")
    flags = parser.parse_args(words)
    hostname = os.environ.get("HOSTNAME", socket.gethostname())
    loop = asyncio.get_running_loop()
    terminated = asyncio.Event()
    loop.add_signal_handler(signal.SIGTERM, terminated.set)
    listener = socket.create_server(("::", flags.http_port), family=socket.AF_INET6, dualstack_ipv6=True)
    http = await loop.create_server(http_server(hostname), sock=listener)
    datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    datagrams.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    datagrams.bind(("::", flags.udp_port))
    transport, _ = await loop.create_datagram_endpoint(lambda: _Datagrams(hostname), sock=datagrams)
    await terminated.wait()
    await asyncio.sleep(flags.delay_shutdown)
    transport.close()
    http.close()


if __name__ == "__main__":
    if sys.argv[1:2] != ["netexec"]:
        sys.exit(f"the lab's agnhost supports only netexec, not {' '.join(sys.argv[1:2]) or 'pause'}")
    asyncio.run(netexec(sys.argv[2:]))
