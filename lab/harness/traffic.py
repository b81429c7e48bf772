"""The client's process, which makes new connections and records the ARP traffic and neighbour table of its host.

It is a program of its own, so that a busy caller does not disturb its timing. lab.harness.client exchanges lines of JSON with
it: commands on standard input, observations on standard output. All times are CLOCK_MONOTONIC, the same clock in every process
on the host, so they can be compared with the times in the speakers' logs.

Each request has a connection of its own, and starts independently of earlier ones. An outage is the time between the starts of
the successful requests on either side of a gap. Nothing is retried or averaged.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import itertools
import os
import resource
import selectors
import socket
import struct
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from ipaddress import IPv4Address
from typing import Any, Final

import msgspec

from lab.observation.frames import Arp
from metallb_py.bootstrap.lazy_imports import lazy_libraries

EVERY_S: Final = 0.01
LIMIT_S: Final = 0.25
INTERVAL_S: Final = 0.1
"""Between two requests of a patient client to a Service, in the lab and in the simulation."""
PATIENT_LIMIT_S: Final = 8.0
PORTS: Final = range(10_000, 59_999)
"""The source ports. Their number is a prime, so that even at a high rate a Service sees no port again soon."""
PORTS_PER_S: Final = 300
"""How fast source_ports() advances. It exceeds the connection rate, so each port has been unused for minutes. A node that
loses an IP never sees its connections close, and its stale conntrack entries could send a reused port to a dead backend."""
ETH_P_ARP: Final = 0x0806
_LINGER_ZERO: Final = struct.pack("ii", 1, 0)
"""SO_LINGER: closing sends a reset, so that no port stays in use after an attempt."""
_ENCODER: Final = msgspec.json.Encoder()
_ESTABLISHED: Final = 1
_TCP_INFO: Final = struct.Struct("=B23xI72xI")
"""From struct tcp_info (linux/tcp.h): the state, and the numbers of unacknowledged and of repeated segments."""
_ARP: Final = struct.Struct("!6s6sHHHBBH6s4s6s4s")


class Protocol(StrEnum):
    """How a Service is asked."""

    HTTP = "HTTP"
    TCP = "TCP"
    """To lab.harness.server, which speaks first. A client or Pod that waits for a CPU thus only delays the answer, and a
    request also fails if its SYN was repeated. That tells a lost packet from a busy machine."""
    UDP = "UDP"
    """One datagram, and any answer."""


class Target(msgspec.Struct, frozen=True):
    """A Service. Its requests rotate through its IPs and protocols."""

    name: str
    ips: tuple[str, ...]
    port: int = 80
    protocols: tuple[Protocol, ...] = (Protocol.HTTP,)


class StartRequests(msgspec.Struct, frozen=True, kw_only=True, tag="ask"):
    """Command: send requests to each target until stopped, or until `good` of them have succeeded."""

    targets: tuple[Target, ...]
    good: int = 0
    every_s: float = EVERY_S
    limit_s: float = LIMIT_S
    sources: tuple[str, ...] = ()


class Follow(msgspec.Struct, frozen=True, kw_only=True, tag="follow"):
    """Command: go on with this target in place of the one with its name."""

    target: Target


class StopRequests(msgspec.Struct, frozen=True, kw_only=True, tag="rest"):
    """Command: stop the requests."""


class Attempt(msgspec.Struct, frozen=True, kw_only=True, tag="attempt"):
    """One request on its own connection, or one datagram. `detail` is the reason for a failure."""

    name: str = ""
    number: int = 0
    """It counts the requests to the target of that name."""
    protocol: Protocol = Protocol.HTTP
    address: str
    port: int = 0
    """The source port."""
    start: float
    end: float
    good: bool
    detail: str = ""
    late: bool = False
    """The request timed out although the peer acknowledged it: the IP is reachable and the server is busy."""


class Neighbour(msgspec.Struct, frozen=True, kw_only=True, tag="neighbour"):
    """A change in the client kernel's neighbour table."""

    at: float
    address: str
    mac: str


class Ready(msgspec.Struct, frozen=True, tag="ready"):
    """The program watches its host, and has reported the neighbour table."""


Command = StartRequests | Follow | StopRequests
Observation = Attempt | Arp | Neighbour | Ready


class Outage(msgspec.Struct, frozen=True, kw_only=True):
    """A gap between successful requests, measured between their starts."""

    last_good: float
    first_good: float

    @property
    def length_s(self) -> float:
        """The length of the gap."""
        return self.first_good - self.last_good


def longest_gap(attempts: Iterable[Attempt], *, after: float) -> Outage | None:
    """Return the longest gap that ended after `after`; None with fewer than two successful requests."""
    good = sorted(attempt.start for attempt in attempts if attempt.good)
    gaps = [Outage(last_good=a, first_good=b) for a, b in itertools.pairwise(good) if b >= after]
    return max(gaps, key=lambda gap: gap.length_s, default=None)


def read_arp(frame: bytes, *, at: float) -> Arp | None:
    """Return an Ethernet frame as an ARP observation; None when it is not ARP for IPv4."""
    if len(frame) < _ARP.size:
        return None
    to_mac, from_mac, kind, hardware, protocol, _, _, operation, sender_mac, sender, target_mac, target = _ARP.unpack_from(
        frame
    )
    if (kind, hardware, protocol) != (ETH_P_ARP, 1, 0x0800):
        return None
    return Arp(
        at=at,
        from_mac=from_mac.hex(":"),
        to_mac=to_mac.hex(":"),
        operation=operation,
        sender_mac=sender_mac.hex(":"),
        sender=str(IPv4Address(sender)),
        target_mac=target_mac.hex(":"),
        target=str(IPv4Address(target)),
    )


def _emit(*observations: Observation) -> None:
    sys.stdout.buffer.write(_ENCODER.encode_lines(observations))
    sys.stdout.buffer.flush()


def source_ports(clock: Callable[[], float] = time.monotonic) -> Iterator[int]:
    """Yield source ports in rotation. The position follows the clock, so it carries over between processes."""
    last = -1
    while True:
        last = max(last + 1, int(clock() * PORTS_PER_S))
        yield PORTS[last % len(PORTS)]


_ports: Final = source_ports()
_numbers: Final = defaultdict[str, Iterator[int]](itertools.count)


def new_socket(address: str, protocol: Protocol, source_ip: str = "", ports: Iterator[int] = _ports) -> socket.socket:
    """Return a non-blocking socket for an address, with the next free source port."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    kind = socket.SOCK_DGRAM if protocol is Protocol.UDP else socket.SOCK_STREAM
    connection = socket.socket(family, kind | socket.SOCK_NONBLOCK)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_ZERO)
    while True:
        try:
            connection.bind((source_ip, next(ports)))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            return connection


async def request_page(attempt: Attempt, port: int, limit_s: float, source_ip: str = "") -> Attempt:
    """Open a connection, request the page and read the answer's head. Return the attempt with its result."""
    loop = asyncio.get_running_loop()
    host = f"[{attempt.address}]" if ":" in attempt.address else attempt.address
    attempt = msgspec.structs.replace(attempt, start=time.monotonic())
    detail = ""
    late = False
    with new_socket(attempt.address, Protocol.HTTP, source_ip) as connection:
        try:
            async with asyncio.timeout(limit_s):
                await loop.sock_connect(connection, (attempt.address, port))
                await loop.sock_sendall(connection, f"GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
                response = await loop.sock_recv(connection, 4096)
            if not response.startswith(b"HTTP/1.1 200 "):
                detail = response.split(b"\r\n", 1)[0].decode(errors="replace") or "connection closed"
        except TimeoutError:
            detail = f"no answer within {limit_s:g} s"
            late = _tcp_info(connection)[:2] == (_ESTABLISHED, 0)  # Connected, and all that was sent is acknowledged.
        except OSError as error:
            detail = os.strerror(error.errno) if error.errno else str(error)  # asyncio's own text hides which error it was.
        return _ended(attempt, connection, detail, late=late)


class Greetings:
    """The TCP and UDP requests under way. Each is one packet from this process, so all can be read together once a round."""

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._open = selectors.DefaultSelector()
        self._ended: list[Attempt] = []

    def __len__(self) -> int:
        return len(self._open.get_map()) + len(self._ended)

    def send(self, attempt: Attempt, port: int, source_ip: str = "") -> None:
        """Start a request."""
        connection = new_socket(attempt.address, attempt.protocol, source_ip)
        self._open.register(connection, selectors.EVENT_READ, (attempt, connection))
        error = connection.connect_ex((attempt.address, port))
        if error not in {0, errno.EINPROGRESS}:
            self._end(attempt, connection, os.strerror(error))
        elif attempt.protocol is Protocol.UDP:
            with contextlib.suppress(OSError):  # It gets no answer.
                connection.send(b"?")

    def collect(self) -> list[Attempt]:
        """Return the attempts that have ended since the last call."""
        expired_before = time.monotonic() - self._limit_s  # Before reading, so that a stall in between times nothing out.
        for key, _ in self._open.select(0):
            attempt, connection = key.data
            self._end(attempt, connection, _read_greeting(connection))
        for key in list(self._open.get_map().values()):
            attempt, connection = key.data
            if attempt.start < expired_before:
                self._end(attempt, connection, f"no answer within {self._limit_s:g} s")
        ended, self._ended = self._ended, []
        return ended

    def close(self) -> None:
        """Forget the requests that are under way."""
        for key in self._open.get_map().values():
            key.data[1].close()
        self._open.close()

    def _end(self, attempt: Attempt, connection: socket.socket, detail: str) -> None:
        self._ended.append(_ended(attempt, connection, detail))
        self._open.unregister(connection)
        connection.close()


def _read_greeting(connection: socket.socket) -> str:
    """Read the server's first answer; return why the request failed, or an empty string."""
    try:
        answer = connection.recv(256)
    except BlockingIOError:  # The kernel has noted an ICMP error, and would repeat the SYN.
        return "ICMP error"
    except OSError as error:
        return str(error.strerror)
    if not answer:
        return "connection closed"
    if connection.type == socket.SOCK_STREAM and _tcp_info(connection)[2]:
        return "SYN repeated"
    return ""


def _ended(attempt: Attempt, connection: socket.socket, detail: str, *, late: bool = False) -> Attempt:
    source_port = connection.getsockname()[1]
    return msgspec.structs.replace(attempt, port=source_port, end=time.monotonic(), good=not detail, detail=detail, late=late)


def begin(target: Target, number: int = 0) -> Attempt:
    """Return the request with this number, as yet without a result."""
    address_turn, protocol_index = divmod(number, len(target.protocols))
    address = target.ips[address_turn % len(target.ips)]
    protocol = target.protocols[protocol_index]
    return Attempt(
        name=target.name, number=number, protocol=protocol, address=address, start=time.monotonic(), end=0, good=False
    )


def _tcp_info(connection: socket.socket) -> tuple[int, ...]:
    return _TCP_INFO.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))


class _Requests:
    """Starts requests on a fixed schedule, regardless of responses, until `done` is set."""

    def __init__(self, command: StartRequests) -> None:
        self.targets = {target.name: target for target in command.targets}
        self.done = False
        self._command = command
        self._good = 0
        self._ipv4_sources = itertools.cycle(ip for ip in command.sources if ":" not in ip)
        self._ipv6_sources = itertools.cycle(ip for ip in command.sources if ":" in ip)

    async def run(self) -> None:
        every_s = self._command.every_s
        with contextlib.closing(Greetings(self._command.limit_s)) as greetings:
            async with asyncio.TaskGroup() as group:
                due = time.monotonic()
                while not self.done:
                    for target in self.targets.values():
                        attempt = begin(target, next(_numbers[target.name]))
                        if attempt.protocol is Protocol.HTTP:
                            group.create_task(self._request_page(attempt, target.port), name="attempt")
                        else:
                            greetings.send(attempt, target.port, self._source_for(attempt.address))
                    due += every_s
                    await asyncio.sleep(due - time.monotonic())
                    if greetings:
                        self._report(*greetings.collect())
            while greetings:
                await asyncio.sleep(every_s)
                self._report(*greetings.collect())

    async def _request_page(self, attempt: Attempt, port: int) -> None:
        self._report(await request_page(attempt, port, self._command.limit_s, self._source_for(attempt.address)))

    def _report(self, *attempts: Attempt) -> None:
        _emit(*attempts)
        self._good += sum(attempt.good for attempt in attempts)
        if 0 < self._command.good <= self._good:
            self.done = True

    def _source_for(self, address: str) -> str:
        return next(self._ipv6_sources if ":" in address else self._ipv4_sources, "")


async def _run_commands(reader: asyncio.StreamReader) -> None:
    """Carry out commands until standard input ends, and then wait for the requests that are under way."""
    requests = _Requests(StartRequests(targets=()))
    task: asyncio.Task[None] | None = None
    async with asyncio.TaskGroup() as group:
        while line := await reader.readline():
            command = msgspec.json.decode(line, type=Command)
            if isinstance(command, Follow):
                requests.targets[command.target.name] = command.target
                continue
            if task is not None:
                task.cancel()
            if isinstance(command, StartRequests):
                requests = _Requests(command)
                task = group.create_task(requests.run(), name="ask")
        requests.done = True


async def _watch_arp() -> None:
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ARP)) as packets:
        packets.setblocking(False)
        while True:
            frame = await loop.sock_recv(packets, 2048)
            seen = read_arp(frame, at=time.monotonic())
            if seen is not None:
                _emit(seen)


async def _watch_neighbours() -> None:
    with lazy_libraries():  # Tests of the pure part need no netlink.
        from pyroute2.iproute.linux import AsyncIPRoute  # noqa: PLC0415
        from pyroute2.netlink.rtnl import RTMGRP_NEIGH  # noqa: PLC0415

    known: dict[str, str] = {}

    def note(message: Any) -> None:
        address, mac = message.get("dst"), message.get("lladdr")
        if address and mac and known.get(address) != mac:
            known[address] = mac
            _emit(Neighbour(at=time.monotonic(), address=address, mac=mac))

    async with AsyncIPRoute() as route:
        await route.bind(groups=RTMGRP_NEIGH)
        async for message in await route.neigh("dump"):  # The kernel does not notify about entries that stay valid.
            note(message)
        _emit(Ready())
        while True:
            async for message in route.get():
                note(message)


async def _main() -> None:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))  # An outage leaves thousands of sockets open.
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    async with asyncio.TaskGroup() as group:
        watchers = [group.create_task(_watch_arp(), name="arp"), group.create_task(_watch_neighbours(), name="neighbours")]
        await _run_commands(reader)
        for watcher in watchers:
            watcher.cancel()


if __name__ == "__main__":
    asyncio.run(_main())
