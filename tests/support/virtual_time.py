"""An event loop whose clock advances only when nothing is left to do, and processes in it that can die at any await.

The seed determines everything: no socket is read and nothing really waits, so a minute costs only the work that happens in it.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, ContextVar, copy_context
from itertools import count
from typing import Any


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


class _Counted[R](Coroutine[Any, Any, R]):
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


class Call:
    """Stands for asyncio's Handle and TimerHandle, whose aids for debugging take several percent of a simulation's time."""

    __slots__ = ("arguments", "at", "callback", "context")

    def __init__(self, at: float, callback: Callable[..., object], arguments: tuple[Any, ...], context: Context | None) -> None:
        self.at = at
        self.callback: Callable[..., object] | None = callback
        self.arguments = arguments
        self.context = copy_context() if context is None else context

    def when(self) -> float:
        return self.at

    def cancel(self) -> None:
        self.callback = None
        self.arguments = ()

    def cancelled(self) -> bool:
        return self.callback is None


class Gate:
    """While it is closed, the loop runs no callback whose context has it, and keeps them in `waiting` instead."""

    of_context: ContextVar[Gate | None] = ContextVar("gate", default=None)

    def __init__(self) -> None:
        self.closed = False
        self.waiting: list[Call] = []


TURNS_MAX = 100_000
TICK_S = 1e-9
"""Timers fire this much late, so that whoever sets one again for the same time sees the time pass."""


class VirtualLoop(asyncio.BaseEventLoop):
    """A loop without a selector. Timers that are due at the same time fire in the order in which they were set."""

    def __init__(self, now: float = 0.0) -> None:
        super().__init__()
        self.now = now
        self._timers: list[tuple[float, int, Call]] = []
        self._timer_numbers = count()
        self._busy_turns = 0
        self._readers: dict[int, Call] = {}
        self.set_task_factory(_task)
        self.set_exception_handler(_fail)

    def time(self) -> float:
        return self.now

    def call_soon(self, callback: Callable[..., object], *arguments: Any, context: Context | None = None):
        handle = Call(self.now, callback, arguments, context)
        self._ready.append(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_later(self, delay: float, callback: Callable[..., object], *arguments: Any, context: Context | None = None):
        return self.call_at(self.now + delay, callback, *arguments, context=context)

    def call_at(self, when: float, callback: Callable[..., object], *arguments: Any, context: Context | None = None):
        timer = Call(when, callback, arguments, context)
        heapq.heappush(self._timers, (when, next(self._timer_numbers), timer))
        return timer

    def add_reader(self, descriptor: int, callback: Callable[..., object], *arguments: Any) -> None:
        self._readers[descriptor] = Call(self.now, callback, arguments, None)

    def remove_reader(self, descriptor: int) -> None:
        if reader := self._readers.pop(descriptor, None):
            reader.cancel()

    def readable(self, descriptor: int) -> None:
        """Have the reader of a simulated socket called, if it has one."""
        if reader := self._readers.get(descriptor):
            self._ready.append(reader)

    def open(self, gate: Gate) -> None:
        """Open a gate, and run what has been waiting at it."""
        gate.closed = False
        self._ready.extend(gate.waiting)
        gate.waiting.clear()

    def _run_once(self) -> None:
        ready = self._ready
        timers = self._timers
        if not ready:
            self._advance()
        self._busy_turns += 1
        assert self._busy_turns < TURNS_MAX, "somebody goes on for ever without waiting"
        while timers and timers[0][0] <= self.now:
            ready.append(heapq.heappop(timers)[2])
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle.callback is None:
                continue
            gate = handle.context.get(Gate.of_context)
            if gate is not None and gate.closed:
                gate.waiting.append(handle)
                continue
            try:
                handle.context.run(handle.callback, *handle.arguments)
            except SystemExit, KeyboardInterrupt:
                raise
            except BaseException as error:  # noqa: BLE001 - as asyncio does
                self.call_exception_handler({"message": f"Exception in callback {handle.callback}", "exception": error})

    def _advance(self) -> None:
        timers = self._timers
        while timers and timers[0][2].callback is None:
            heapq.heappop(timers)
        assert timers, "everybody waits for something that will never come"
        due_at = timers[0][0]
        if due_at > self.now + 10 * TICK_S:
            self._busy_turns = 0
        self.now = max(self.now, due_at) + TICK_S


def _fail(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Turn an unhandled exception into a test failure."""
    raise SystemExit(f"{context['message']}: {context.get('exception')!r}")


def _task(loop: asyncio.AbstractEventLoop, coroutine: Any, **more: Any) -> asyncio.Task[Any]:
    context = more.get("context")
    process = Process.running.get() if context is None else context.get(Process.running)
    return asyncio.Task(coroutine if process is None else _Counted(coroutine, process), loop=loop, **more)


def run[R](main: Callable[[], Coroutine[Any, Any, R]]) -> R:
    """Run it in a loop of its own."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main())
