"""The event loop that these tests run on."""

import asyncio
import socket
import time

import pytest


async def test_stall_does_not_time_out_a_response_in_flight() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(0.01):
            time.sleep(0.05)  # noqa: ASYNC251 - This is the stall.
            loop.call_soon(theirs.send, b"answer")
            assert await loop.sock_recv(ours, 10) == b"answer"


async def test_missing_response_times_out() -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(asyncio.Event().wait(), 0.01)
