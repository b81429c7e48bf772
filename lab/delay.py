"""Adds latency to links without netem. Runs as a separate process in the switch's namespace.

lab.faults.injector routes a host's link through it and sends the wanted delays (Links) as JSON lines on standard input; each is
answered with "ok" or an error. A delayed link is a pair of taps. Unlike with packet sockets, the kernel completes checksums and
segments large packets before it passes a frame to a tap. The program exits when standard input closes.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import selectors
import struct
import sys
from collections import deque
from typing import Final

import msgspec

from lab.network.topology import HOST_TAP, SWITCH_TAP

TUNSETIFF: Final = 0x400454CA
IFF_TAP: Final = 0x0002
IFF_NO_PI: Final = 0x1000
MAX_FRAME_BYTES: Final = 65536 + 18
READ_BATCH: Final = 64
MAX_QUEUED_FRAMES: Final = 100_000
"""Queue limit per link and direction. Further frames are dropped, as by a switch with a full buffer."""


class Links(msgspec.Struct, frozen=True):
    """The outbound and inbound delay of each host, in seconds."""

    delay_s: dict[str, tuple[float, float]]


def open_tap(name: str) -> int:
    """Create a tap device; closing the descriptor removes it.

    Raises:
        OSError: the kernel has no tap support, or the name is taken.
    """
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


class Direction:
    """The queue of frames from one tap to the other."""

    def __init__(self, source: int, target: int, delay_s: float) -> None:
        self.delay_s = delay_s
        self._source = source
        self._target = target
        self._frames: deque[tuple[float, bytes]] = deque()
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._loop.add_reader(source, self._read)

    def close(self) -> None:
        """Drop the queued frames."""
        self._loop.remove_reader(self._source)
        if self._timer is not None:
            self._timer.cancel()

    def _read(self) -> None:
        for _ in range(READ_BATCH):
            try:
                frame = os.read(self._source, MAX_FRAME_BYTES)
            except OSError:  # No more frames, or the tap is down.
                break
            due = self._loop.time() + self.delay_s  # The frame may have arrived after this batch began.
            if len(self._frames) < MAX_QUEUED_FRAMES:
                self._frames.append((due, frame))
        self._deliver()

    def _deliver(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._frames and self._frames[0][0] <= self._loop.time():
            with contextlib.suppress(OSError):  # The tap is down or full.
                os.write(self._target, self._frames.popleft()[1])
        if self._frames:
            self._timer = self._loop.call_at(self._frames[0][0], self._deliver)


class Link:
    """One delayed link."""

    def __init__(self, host: str, delay_s: tuple[float, float]) -> None:
        self._taps = [open_tap(HOST_TAP + host)]
        try:
            self._taps.append(open_tap(SWITCH_TAP + host))
        except OSError:
            os.close(self._taps[0])
            raise
        host_tap, switch_tap = self._taps
        self.outward, self.inward = Direction(host_tap, switch_tap, delay_s[0]), Direction(switch_tap, host_tap, delay_s[1])

    def close(self) -> None:
        """Remove the taps."""
        for direction in (self.outward, self.inward):
            direction.close()
        for tap in self._taps:
            os.close(tap)


def _sync(links: dict[str, Link], wanted: Links) -> None:
    """Open and close links to match `wanted`."""
    for host in list(links):
        if host not in wanted.delay_s:
            links.pop(host).close()
    for host, delay_s in wanted.delay_s.items():
        if host in links:
            links[host].outward.delay_s, links[host].inward.delay_s = delay_s
        else:
            links[host] = Link(host, delay_s)


async def main() -> None:
    """Process commands until standard input closes."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    links: dict[str, Link] = {}
    while line := await reader.readline():
        try:
            _sync(links, msgspec.json.decode(line, type=Links))
        except OSError as error:
            print(f"cannot delay link: {error}", flush=True)
        else:
            print("ok", flush=True)


if __name__ == "__main__":
    # select() waits to the microsecond; epoll's timeout counts whole milliseconds.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        runner.run(main())
