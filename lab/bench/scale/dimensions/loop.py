"""An event loop in virtual time that reads a meter at each of its turns."""

from __future__ import annotations

import asyncio
import selectors
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Final

type Meter = Callable[[], float]
"""Returns how much work the process has done so far, such as time.process_time()."""

TURNS_MAX: Final = 100_000
_TURN_S: Final = 1e-8
"""The time that a turn takes. asyncio fires timers up to 1 ns early, so on a stopped clock one could repeat for ever."""


class _Selector(selectors.DefaultSelector):
    """Never waits. The loop calls select() once per turn."""

    def __init__(self, on_turn: Callable[[float | None], None]) -> None:
        super().__init__()
        self._on_turn = on_turn

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._on_turn(timeout)
        return super().select(0)


class MeteredLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock hardly moves while there is work, and then jumps to the next timer."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        self._now = 1000.0
        self._until: float | None = None
        self._readings: list[float] = []
        super().__init__(_Selector(self._on_turn))

    def time(self) -> float:
        """Return the virtual time."""
        return self._now

    def run_for(self, seconds: float) -> list[float]:
        """Run until nothing is left to do within this time; return the cost of each turn."""
        self._until = self._now + seconds
        self._readings = []
        try:
            self.run_forever()
        finally:
            self._until = None
        readings = [*self._readings, self._meter()]
        return [after - before for before, after in pairwise(readings)]

    def _on_turn(self, timeout: float | None) -> None:
        if self._until is None:
            return
        self._readings.append(self._meter())
        if len(self._readings) > TURNS_MAX:
            raise RuntimeError("the event loop does not come to rest")
        self._now += _TURN_S
        if timeout is None or (timeout > 0 and self._now + timeout > self._until):
            self._now = max(self._now, self._until)
            self.stop()
        else:
            self._now += timeout


@contextmanager
def counting_calls() -> Iterator[Meter]:
    """Provide a meter that counts function calls and the steps of generators. Unlike CPU time, it is the same on any host."""
    calls = 0

    def count(*_: object) -> None:
        nonlocal calls
        calls += 1

    sys.setprofile(count)
    try:
        yield lambda: calls
    finally:
        sys.setprofile(None)
