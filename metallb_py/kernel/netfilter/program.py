"""Runs nft and conntrack."""

from __future__ import annotations

import asyncio
import re
import tempfile
from collections.abc import AsyncIterator, Awaitable
from contextlib import suppress
from subprocess import PIPE
from typing import IO, Final

ENVIRONMENT: Final = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C"}
TIMEOUT_S: Final = 60.0
KILL_S: Final = 5.0


class ProgramError(OSError):
    """A program failed; the message is its own."""

    def __init__(self, name: str, status: int, stderr: str) -> None:
        error_line = re.search(r"Error: (.*)", stderr)
        fallback = stderr.strip()[:200] or f"exit status {status}"
        message = error_line[1] if error_line else fallback
        super().__init__(f"{name}: {message}")
        self.status = status


async def run(name: str, *arguments: str, script: str = "") -> str:
    """Return a program's output."""
    pieces = [piece async for piece in stream(name, *arguments, script=script)]
    return b"".join(pieces).decode(errors="replace")


async def stream(name: str, *arguments: str, script: str = "") -> AsyncIterator[bytes]:
    """Yield a program's output in pieces.

    Its input and errors are files, because a pipe would make it wait for a busy event loop.
    """
    with _memory_file() as stdin, _memory_file() as stderr:
        stdin.write(script)
        stdin.seek(0)
        try:
            child = await asyncio.create_subprocess_exec(
                name, *arguments, stdin=stdin, stdout=PIPE, stderr=stderr, env=ENVIRONMENT
            )
        except OSError as error:
            raise OSError(f"cannot run {name}: {error.strerror}") from error
        assert child.stdout is not None
        try:
            while piece := await _in_time(child.stdout.read(1 << 16)):
                yield piece
            if status := await _in_time(child.wait()):
                stderr.seek(0)
                raise ProgramError(name, status, stderr.read())
        except TimeoutError:
            raise OSError(f"{name} did not finish within {TIMEOUT_S:g} s") from None
        finally:
            if child.returncode is None:  # It hangs, or the reader has given up.
                with suppress(OSError):
                    child.kill()
                    await asyncio.wait_for(child.communicate(), KILL_S)


def _memory_file() -> IO[str]:
    """Return a file without a name, in the one folder to which a read-only container can write."""
    return tempfile.TemporaryFile("w+", errors="replace", dir="/dev/shm")


async def _in_time[T](step: Awaitable[T]) -> T:
    async with asyncio.timeout(TIMEOUT_S):
        return await step
