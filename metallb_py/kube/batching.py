"""Batches reads from a busy watch, because waking up for each event costs more than handling it.

metallb_py/kube/transport.py calls this after each chunk of a batched stream. A socket below its low-water mark (SO_RCVLOWAT,
socket(7)) does not wake the process. The first events after a quiet period are read at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import deque
from typing import Final

BUSY_CHUNKS: Final = 8
BUSY_WINDOW_S: Final = 0.5
"""A stream is busy when BUSY_CHUNKS chunks arrive within this time."""

BATCH_DELAY_S: Final = 0.05
LOW_WATER: Final = 1 << 15
"""This many buffered bytes wake the process anyway, so that no buffer fills up."""


class ChunkRate:
    """Arrival times of a stream's latest chunks."""

    def __init__(self) -> None:
        self._times: deque[float] = deque(maxlen=BUSY_CHUNKS)

    def is_busy(self, now: float) -> bool:
        """Record a chunk; return whether to batch the next ones."""
        self._times.append(now)
        return len(self._times) == BUSY_CHUNKS and now - self._times[0] <= BUSY_WINDOW_S


async def wait_for_batch(connection: socket.socket) -> None:
    """Sleep briefly, suppressing wake-ups from the socket."""
    with contextlib.suppress(OSError):  # It was closed; the next read says so.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, LOW_WATER)
    try:
        await asyncio.sleep(BATCH_DELAY_S)
    finally:
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
