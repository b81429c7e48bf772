"""Keeps TCP connections and UDP flows from the client in use, in one thread.

A connection *fails* if it is reset, closed without notice, or has no answer for `give_up_s`. One to lab.harness.server also
fails when the answer changes, which is how a UDP flow shows that it has reached another Pod. It is *broken* if it fails after
its first answer. An error page is an answer, and a server that says `Connection: close` breaks nothing.
"""

from __future__ import annotations

import errno
import itertools
import re
import selectors
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from socket import socket as Socket  # noqa: N812 - A Connection has a field `socket`.
from typing import Final, Self

from lab.harness.traffic import Protocol, Target, new_socket
from lab.network.setns import inside
from lab.network.topology import CLIENT, Topology
from lab.waiting import TIMEOUT_S, wait_for

MOVED: Final = "moved"
SILENT: Final = "silent"
_STEPS: Final = 10
"""The thread serves the connections in this many steps per `every_s`, which spreads their requests over time."""
_CONTENT_LENGTH: Final = re.compile(rb"content-length: *(\d+)", re.IGNORECASE)
_PORTS: Final = itertools.cycle(range(61_000, 65_000))
"""Source ports apart from those of the new connections."""


@dataclass(slots=True, eq=False)
class Connection:
    """A TCP connection or a UDP flow. Times are CLOCK_MONOTONIC, and 0 for what has not happened."""

    target: Target
    ip: str
    protocol: Protocol
    source_ip: str = ""
    source_port: int = 0
    """Without one, the next free port is taken and noted here."""
    socket: Socket | None = None
    due_at: float = 0
    """When it is opened, or sends its next request."""
    opened_at: float = 0
    sent_at: float = 0
    waiting_since: float = 0
    answered_at: float = 0
    confirmed_at: float = 0
    """When the latest request that got an answer was sent."""
    first_answer: str = ""
    longest_wait_s: float = 0
    """From a request to its answer or to the failure. The first request does not count."""
    error_pages: int = 0
    failure: str = ""
    """MOVED, SILENT, or the name of an error."""
    failed_at: float = 0
    closing: bool = False
    """Set this to end it without a failure."""
    unread: bytes = b""

    @property
    def is_broken(self) -> bool:
        """Whether it has failed after its first answer."""
        return bool(self.failure and self.answered_at)

    @property
    def is_over(self) -> bool:
        """Whether it has failed or was ended."""
        return bool(self.failure) or self.closing

    def wait_s(self) -> float:
        """Return how long it has been waiting for an answer other than the first."""
        waiting_since = self.waiting_since
        if waiting_since and self.answered_at:
            return time.monotonic() - waiting_since
        return 0

    def fail(self, failure: str) -> None:
        """Note the failure."""
        self.stop_waiting()
        self.failed_at = time.monotonic()
        self.failure = failure

    def stop_waiting(self) -> None:
        """Note the length of the wait that has just ended."""
        self.longest_wait_s = max(self.longest_wait_s, self.wait_s())
        self.waiting_since = 0


class Connections:
    """Within its context, sends a request on each of its connections every `every_s`. The results stay afterwards.

    It opens `count` for each IP and protocol of the targets, from the source IPs in `sources` in turn. With `reopen`, a new
    one takes the place of each that ends. The first answer may take `open_s`. HTTP asks only for a page's head unless
    `read_pages`. `idle` connections send only their first request, and one for each confirm(). A 0 among the `ports` lets the
    kernel choose.
    """

    def __init__(
        self,
        topology: Topology,
        targets: Iterable[Target] = (),
        *,
        count: int = 10,
        sources: Sequence[str] = ("",),
        every_s: float = 0.25,
        open_s: float | None = None,
        give_up_s: float = 30.0,
        reopen: bool = True,
        read_pages: bool = False,
        idle: bool = False,
        ports: Iterator[int] = _PORTS,
    ) -> None:
        self.all: list[Connection] = []
        self._current: dict[Connection, None] = {}
        self._netns = topology.netns(CLIENT)
        self._every_s = every_s
        self._open_s = open_s or give_up_s
        self._give_up_s = give_up_s
        self._reopen = reopen
        self._read_pages = read_pages
        self._idle = idle
        self._ports = ports
        self._confirming_since = 0.0
        self._stopping = False
        self._thread = ThreadPoolExecutor(1)
        for target in targets:
            for ip, protocol, number in itertools.product(target.ips, target.protocols, range(count)):
                opens_at = time.monotonic() + every_s * number / count
                self.add(Connection(target, ip, protocol, sources[number % len(sources)], due_at=opens_at))

    def __enter__(self) -> Self:
        self._running = self._thread.submit(self._run)
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping = True
        self._thread.shutdown()
        self._running.result()

    def add(self, connection: Connection) -> None:
        """Open one more."""
        self.all.append(connection)
        self._current[connection] = None

    def of(self, name: str = "") -> list[Connection]:
        """Return all connections that a target has had; without a name, those of all targets."""
        return [connection for connection in self.all if name in {"", connection.target.name}]

    def open(self, name: str = "") -> list[Connection]:
        """Return the connections that have not ended."""
        return [connection for connection in self.of(name) if not connection.is_over]

    def broken(self, name: str = "", *, silent_since: float = 0) -> list[Connection]:
        """Return the broken connections. Open ones whose last answer came before `silent_since` count as broken too."""
        silent = [connection for connection in self.open(name) if 0 < connection.answered_at < silent_since]
        return [connection for connection in self.of(name) if connection.is_broken or connection in silent]

    def longest_wait_s(self, name: str = "") -> float:
        """Return the longest time from a request to its answer, to the break, or to now."""
        return max((max(connection.longest_wait_s, connection.wait_s()) for connection in self.of(name)), default=0)

    def all_answered(self, since: float) -> bool:
        """Return whether every open connection has answered a request that was sent after `since`."""
        return all(connection.confirmed_at > since for connection in list(self._current))

    def confirm(self) -> None:
        """Wait until every connection has answered a further request, or has ended for good."""
        since = self._confirming_since = time.monotonic()

        def is_confirmed() -> bool:
            if self._running.done():
                self._running.result()
            return self.all_answered(since)

        wait_for(is_confirmed, "an answer on every open connection", timeout_s=self._give_up_s + TIMEOUT_S)

    def _run(self) -> None:
        with inside(self._netns), selectors.DefaultSelector() as self._sockets:
            try:
                while not self._stopping:
                    self._step()
            finally:
                for connection in list(self._current):
                    connection.stop_waiting()
                    self._close(connection)

    def _step(self) -> None:
        now = time.monotonic()  # Before reading, so that a stall of this process times nothing out.
        ends_at = now + self._every_s / _STEPS
        while True:
            left_s = ends_at - time.monotonic()
            for key, _ in self._sockets.select(left_s):
                self._receive(key.data)
                if key.data.is_over:
                    self._retire(key.data)
            if left_s <= 0:
                break
        for connection in list(self._current):
            limit_s = self._give_up_s if connection.answered_at else self._open_s
            if 0 < connection.waiting_since < now - limit_s:
                connection.fail(SILENT)
            elif self._is_due(connection, ends_at):
                self._send(connection)
            if connection.is_over:
                self._retire(connection)

    def _is_due(self, connection: Connection, step_ends_at: float) -> bool:
        if self._idle:
            return connection.confirmed_at <= self._confirming_since
        return connection.due_at <= step_ends_at

    def _retire(self, ended: Connection) -> None:
        if self._reopen:
            self.add(
                Connection(ended.target, ended.ip, ended.protocol, ended.source_ip, due_at=time.monotonic() + self._every_s)
            )
        self._close(ended)
        del self._current[ended]

    def _close(self, connection: Connection) -> None:
        if connection.socket is not None:
            self._sockets.unregister(connection.socket)
            connection.socket.close()

    def _connect(self, connection: Connection) -> Socket:
        ports = iter([connection.source_port]) if connection.source_port else self._ports
        opened = new_socket(connection.ip, connection.protocol, connection.source_ip, ports)
        connection.socket = opened
        connection.source_port = opened.getsockname()[1]
        connection.opened_at = connection.waiting_since = time.monotonic()
        if connection.protocol is Protocol.TCP:  # The server speaks first.
            connection.sent_at = connection.opened_at
        self._sockets.register(opened, selectors.EVENT_READ, connection)
        if (error := opened.connect_ex((connection.ip, connection.target.port))) not in {0, errno.EINPROGRESS}:
            connection.fail(errno.errorcode[error])
        return opened

    def _send(self, connection: Connection) -> None:
        opened = connection.socket or self._connect(connection)
        is_udp = connection.protocol is Protocol.UDP
        tcp_repeats_it = not is_udp and connection.sent_at > connection.confirmed_at
        if tcp_repeats_it or connection.is_over:
            return
        request = b"?"
        if connection.protocol is Protocol.HTTP:
            method = b"GET" if self._read_pages else b"HEAD"
            request = method + b" / HTTP/1.1\r\nHost: web\r\n\r\n"
        now = time.monotonic()
        try:
            opened.send(request)
        except BlockingIOError:  # The handshake goes on.
            return
        except OSError as error:
            _fail_unless_udp(connection, error)
        connection.sent_at = now
        connection.due_at = now + self._every_s
        if not connection.is_over:
            connection.waiting_since = connection.waiting_since or now

    def _receive(self, connection: Connection) -> None:
        assert connection.socket is not None
        try:
            received = connection.socket.recv(4096)
        except OSError as error:  # BlockingIOError too: an ICMP error has answered the SYN.
            _fail_unless_udp(connection, error)
            return
        if not received:
            connection.fail("closed")
            return
        answer = self._read_http(connection, received) if connection.protocol is Protocol.HTTP else received
        if answer is None:
            return
        text = answer.decode(errors="replace").strip()
        if not connection.answered_at:
            connection.first_answer = text
        elif text != connection.first_answer and connection.protocol is not Protocol.HTTP:
            connection.fail(MOVED)
            return
        connection.stop_waiting()
        connection.answered_at = time.monotonic()
        connection.confirmed_at = connection.sent_at

    def _read_http(self, connection: Connection, received: bytes) -> bytes | None:
        """Return the body of the response, once that is complete."""
        connection.unread += received
        head, end_of_head, body = connection.unread.partition(b"\r\n\r\n")
        length = _CONTENT_LENGTH.search(head) if self._read_pages else None
        if not end_of_head or (length and len(body) < int(length[1])):
            return None
        connection.unread = b""
        if head.startswith(b"HTTP/1.1 5"):
            connection.error_pages += 1
        if b"Connection: close" in head:
            connection.closing = True
        return body


def _fail_unless_udp(connection: Connection, error: OSError) -> None:
    """Fail a TCP connection. A UDP flow outlives an ICMP error."""
    if connection.protocol is not Protocol.UDP:
        connection.fail(errno.errorcode[error.errno or errno.EIO])
