"""Detects that a router has forgotten a TCP connection, as after a power cut. Runs inside ExaBGP.

Silence alone is no proof: the path may recover, and the session with it. Two things are proof:

1. The router resets the connection when a segment of it arrives. So TCP is made to send a
   keepalive or a retransmission every few seconds, whatever the hold time.
2. The router accepts a new test connection, but still ignores the old one. This covers the cases
   in which no reset arrives: a stateful firewall, GTSM, or a changed address of this node.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Callable, Iterator
from typing import Final

SEGMENT_INTERVAL_S: Final = 3
"""How often TCP sends a keepalive or a retransmission to a silent router."""
SUSPECT_AFTER_S: Final = SEGMENT_INTERVAL_S + 1.5
"""The silence after which a test connection is opened."""
VERDICT_AFTER_S: Final = SEGMENT_INTERVAL_S + 1.0
"""How long the old connection may stay silent once the router has accepted a new one."""
_KEEPALIVE_PROBES_MAX: Final = 127
"""The TCP keepalive count: the most that Linux allows, so that it gives the connection up as late as possible."""
_TCP_INFO: Final = struct.Struct("=2xB49xII")
"""tcpi_retransmits, tcpi_last_data_recv and tcpi_last_ack_recv of linux/tcp.h; `x` skips the other bytes."""


class Liveness:
    """Detects whether one BGP TCP connection is dead.

    It is in one of three states, and any segment from the router returns it to the first.

        alive       the router was heard within SUSPECT_AFTER_S
        suspect     the router is silent, and a test connection is being opened
        ignored     the router has accepted the test; the connection is dead VERDICT_AFTER_S later

    `test_connection` starts a test connection. It returns an iterator that yields False while it
    waits, and ends when the router has accepted the connection.
    """

    def __init__(self, connection: socket.socket, test_connection: Callable[[], Iterator[bool]]) -> None:
        self._connection = connection
        self._start_test_connection = test_connection
        self._test: Iterator[bool] | None = None
        self._test_accepted_at: float | None = None
        self._retransmitting_since: float | None = None
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, SEGMENT_INTERVAL_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, SEGMENT_INTERVAL_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _KEEPALIVE_PROBES_MAX)

    def is_dead(self, silence_max_s: float) -> bool:
        """Return whether to give the connection up. Call it several times a second.

        After `silence_max_s` without a segment from the router, no proof is needed.
        """
        now = time.monotonic()
        info = self._connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        retransmits, since_data_ms, since_ack_ms = _TCP_INFO.unpack(info)
        self._limit_backoff(now, retransmitting=retransmits > 0)
        silent_s: float = min(since_data_ms, since_ack_ms) / 1000

        if silent_s < SUSPECT_AFTER_S:  # State "alive".
            self._test = None
            self._test_accepted_at = None
            return False
        if self._test_accepted_at is not None:  # State "ignored".
            return now - self._test_accepted_at > VERDICT_AFTER_S
        # State "suspect".
        if self._router_accepts_test():
            self._test_accepted_at = now
        return silent_s > silence_max_s

    def _router_accepts_test(self) -> bool:
        """Start or continue the test connection; return whether the router has accepted it."""
        if self._test is None:
            self._test = self._start_test_connection()
        try:
            next(self._test)
        except StopIteration:
            return True
        return False

    def _limit_backoff(self, now: float, *, retransmitting: bool) -> None:
        """Keep retransmissions at most SEGMENT_INTERVAL_S apart.

        While TCP retransmits, it sends no keepalives, and backs off to two minutes. But Linux never
        schedules a retransmission beyond TCP_USER_TIMEOUT, which counts from when the retransmissions
        began. So each call moves that deadline to just ahead of now: it caps the backoff, and
        never expires. For example, after 20 s of retransmissions the timeout is 23 s.
        """
        if not retransmitting:
            if self._retransmitting_since is not None:
                self._set_user_timeout(0)  # Back to the kernel's default.
            self._retransmitting_since = None
            return
        if self._retransmitting_since is None:
            self._retransmitting_since = now
        elapsed_s = now - self._retransmitting_since
        if elapsed_s > SEGMENT_INTERVAL_S:
            self._set_user_timeout(elapsed_s + SEGMENT_INTERVAL_S)

    def _set_user_timeout(self, timeout_s: float) -> None:
        self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(timeout_s * 1000))
