"""What all models share: the clock, the random numbers, the timeline, and processes that can be killed or stopped."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from typing import Any, NamedTuple

from tests.support.virtual_time import Call, Gate, VirtualLoop


class Line(NamedTuple):
    """An entry of the timeline. `logged` says that a daemon has written it."""

    at: float
    source: str
    text: str
    logged: bool = False


class World:
    """Models report every change with note() or changed(), which wakes those that wait for one in until()."""

    def __init__(self, loop: VirtualLoop, seed: int) -> None:
        self.loop = loop
        self.timeline: list[Line] = []
        self.changed_at = self.now
        self.processes: list[Process] = []
        self._seed = seed
        self._chances: dict[tuple[object, ...], random.Random] = {}
        self._waiting: dict[asyncio.Future[None], Callable[[], object]] = {}
        self._outside = Process(self, "world")

    @property
    def now(self) -> float:
        return self.loop.now

    def chance(self, *purpose: object) -> random.Random:
        """Return the random numbers for one purpose. Leaving an event out of a story then changes few other delays."""
        if purpose not in self._chances:
            self._chances[purpose] = random.Random(f"{self._seed} {purpose}")
        return self._chances[purpose]

    def note(self, source: str, text: str) -> None:
        """Record a change that a reader of the timeline should see."""
        self.timeline.append(Line(self.now, source, text))
        self.changed()

    def changed(self) -> None:
        self.changed_at = self.now
        self.wake()

    def wake(self) -> None:
        """Like changed(), for what has no effect on the clients' packets."""
        for future, condition in self._waiting.items():
            if not future.done() and condition():
                future.set_result(None)

    async def until(self, condition: Callable[[], object], limit_s: float | None = None) -> bool:
        """Wait for a condition on the models, and return whether it holds."""
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while not condition():
                    future = self.loop.create_future()
                    self._waiting[future] = condition
                    try:
                        await future
                    finally:
                        del self._waiting[future]
        return bool(condition())

    # The network and the control plane belong to no daemon, even if one has set them in motion.

    def after(self, delay_s: float, action: Callable[..., object], *arguments: Any) -> Call:
        return self._outside.after(delay_s, action, *arguments)

    def at(self, time: float, action: Callable[..., object], *arguments: Any) -> None:
        self.after(time - self.now, action, *arguments)

    def spawn(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        return self._outside.spawn(work)


class Process(Gate):
    """Tasks and callbacks that stop together. A killed process runs no cleanup, and a stopped one runs nothing.

    `at_exit` has what the kernel does at the end of a process, such as closing its sockets.
    """

    def __init__(self, world: World, name: str) -> None:
        super().__init__()
        self.name = name
        self.exited = False
        self.at_exit: list[Callable[[], object]] = []
        self._world = world
        self.stops = 0
        self._tasks: list[asyncio.Task[object]] = []
        self._context = Context()
        self._context.run(Gate.of_context.set, self)
        world.processes.append(self)

    def spawn(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        """Start a task. The loop's exception handler learns of its failure at once."""
        task = asyncio.Task(work, loop=self._world.loop, context=self._context.copy())
        task.add_done_callback(_raise_failure, context=self._context)
        self._tasks.append(task)
        return task

    def after(self, delay_s: float, action: Callable[..., object], *arguments: Any) -> Call:
        loop = self._world.loop
        return loop.call_at(loop.now + delay_s, action, *arguments, context=self._context)

    def soon(self, action: Callable[..., object], *arguments: Any) -> None:
        self._world.loop.call_soon(action, *arguments, context=self._context)

    def stop(self) -> None:
        """Like SIGSTOP, except that each call needs a resume() of its own."""
        self.stops += 1
        self.closed = True

    def resume(self) -> None:
        self.stops -= 1
        if not self.stops and not self.exited:
            self._world.loop.open(self)

    def kill(self) -> None:
        if self.exited:
            return
        self.exited = True
        self.closed = True
        for action in self.at_exit:
            action()
        self._world.changed()


def _raise_failure(task: asyncio.Task[object]) -> None:
    if not task.cancelled():
        task.result()
