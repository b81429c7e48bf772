"""A process that has no descriptors left: what needs a socket fails, and nothing else does."""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager

from memberlist import Agent, lan


@contextmanager
def no_descriptors() -> Iterator[None]:
    """The system gives this process no new descriptor."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    free = os.open(os.devnull, os.O_RDONLY)
    os.close(free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (free, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def test_join_fails_cleanly_without_file_descriptors() -> None:
    one, other = (Agent(lan(name, "127.0.0.1", 0), on_event=lambda _: None) for name in ("one", "other"))
    await one.start()
    await other.start()
    try:
        with no_descriptors():
            assert await one.join([("127.0.0.1", other.endpoint.port)]) == 0
        assert await one.join([("127.0.0.1", other.endpoint.port)]) == 1
    finally:
        await one.stop()
        await other.stop()
