"""An event loop whose clock advances only when nothing is left to do, and processes in it that can die at any await.

The seed determines everything: no socket is read and nothing really waits, so a minute costs only the work that happens in it.
"""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable, Coroutine, Generator
from contextvars import ContextVar, copy_context
from typing import Any, TypeVar

R = TypeVar("R")


class Process:
    """The tasks started inside one call of `of`. It counts their suspensions, and can die at any of them, like kill -9.

    Once it is `dead`, the fakes that stand for the outside world must ignore it; `ended` is set so that its tasks get cleaned
    up.
    """

    running: ContextVar[Process | None] = ContextVar("running", default=None)

    def __init__(self, dies_at: int | None = None) -> None:
        self.dies_at = dies_at
        self.suspended = 0
        self.dead = False
        self.ended = asyncio.Event()

    def of(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start it."""
        context = copy_context()
        context.run(self.running.set, self)
        return asyncio.get_running_loop().create_task(coroutine, name="process", context=context)

    def stepped(self) -> None:
        """Count one more await."""
        self.suspended += 1
        if self.suspended == self.dies_at:
            self.dead = True
            self.ended.set()


class _Counted(Coroutine[Any, Any, R]):
    """A coroutine that notifies its process at every suspension."""

    def __init__(self, inner: Coroutine[Any, Any, R], process: Process) -> None:
        self._inner, self._process = inner, process

    def send(self, value: Any) -> Any:
        result = self._inner.send(value)
        self._process.stepped()
        return result

    def throw(self, *error: Any) -> Any:
        result = self._inner.throw(*error)
        self._process.stepped()
        return result

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Generator[Any, None, R]:
        return self._inner.__await__()


TURNS_MAX = 100_000
TURNS_EARLY = 50
"""asyncio runs a timer up to a nanosecond early. Whoever then sets it again must see the time pass."""


class _Nothing(selectors.SelectSelector):
    """A selector on which no file is ever ready; waiting advances the clock."""

    now = 0.0
    turns = 0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "everybody waits for something that will never come"
        self.turns = 0 if timeout > 0 else self.turns + 1
        assert self.turns < TURNS_MAX, "somebody goes on for ever without waiting"
        self.now += max(0.0, timeout) if self.turns < TURNS_EARLY else 1e-9
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """The loop."""

    def __init__(self) -> None:
        self._nothing = _Nothing()
        super().__init__(self._nothing)
        self.set_task_factory(_task)
        self.set_exception_handler(_fail)

    def time(self) -> float:
        """Virtual seconds."""
        return self._nothing.now

    def readable(self, descriptor: int) -> None:
        """Call the reader of a simulated socket."""
        reader, _ = self._nothing.get_key(descriptor).data
        reader._run()


def _fail(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Turn an unhandled exception into a test failure."""
    raise SystemExit(f"{context['message']}: {context.get('exception')!r}")


def _task(loop: asyncio.AbstractEventLoop, coroutine: Any, **more: Any) -> asyncio.Task[Any]:
    context = more.get("context")
    process = Process.running.get() if context is None else context.get(Process.running)
    return asyncio.Task(coroutine if process is None else _Counted(coroutine, process), loop=loop, **more)


def run(main: Callable[[], Coroutine[Any, Any, R]]) -> R:
    """Run it in a loop of its own."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main())
