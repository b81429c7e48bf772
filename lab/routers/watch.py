"""Records the times of route changes in a host's kernel, to the millisecond."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

from pyroute2.netlink.rtnl import RTMGRP_IPV4_ROUTE

from lab.network import namespaces

_GONE: Final = "RTM_DELROUTE"


@dataclass(frozen=True, slots=True)
class Change:
    """A route's next hops from time `at` (CLOCK_MONOTONIC); empty if it was deleted."""

    at: float
    prefix: str
    hops: frozenset[str]


class Table:
    """The changes of a kernel's IPv4 routes, in order."""

    def __init__(self) -> None:
        self.changes: list[Change] = []

    def now(self, prefix: str) -> frozenset[str]:
        """Return the next hops of a prefix after its last change."""
        return next((one.hops for one in reversed(self.changes) if one.prefix == prefix), frozenset())

    def first(self, prefix: str, hops: frozenset[str], *, after: float) -> Change | None:
        """Return the first change since `after` that gave a prefix exactly these next hops."""
        return next((one for one in self.changes if one.at >= after and (one.prefix, one.hops) == (prefix, hops)), None)

    def note(self, message: Any) -> None:
        """Record a message of rtnetlink."""
        destination = message.get("dst")
        if destination is None:
            return
        several = message.get("multipath") or [message]
        hops = frozenset() if message["event"] == _GONE else frozenset(one.get("gateway") for one in several)
        self.changes.append(Change(time.monotonic(), f"{destination}/{message['dst_len']}", hops - {None}))


@asynccontextmanager
async def watching(namespace: str) -> AsyncIterator[Table]:
    """Record the changes in a namespace within the context."""
    table = Table()
    async with namespaces.netlink(namespace) as route:
        await route.bind(groups=RTMGRP_IPV4_ROUTE)

        async def listen() -> None:
            while True:
                async for message in route.get():
                    table.note(message)

        listening = asyncio.create_task(listen(), name="routes")
        try:
            yield table
        finally:
            listening.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await listening
