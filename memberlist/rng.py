"""The subset of random.Random that the core uses.

Randomness is injected so that a simulation can reproduce a run from its seed. No core module imports `random`.
"""

from __future__ import annotations

from collections.abc import MutableSequence, Sequence
from typing import Any, Protocol


class Rng(Protocol):
    """A source of random numbers; random.Random satisfies it. Not used for keys or nonces."""

    def random(self) -> float:
        """Return a float in [0, 1)."""
        ...

    def randrange(self, stop: int, /) -> int:
        """Return an integer in [0, stop)."""
        ...

    def getrandbits(self, k: int, /) -> int:
        """Return an integer of k random bits."""
        ...

    def shuffle(self, x: MutableSequence[Any]) -> None:
        """Put the elements into a random order, in place."""
        ...

    def sample[T](self, population: Sequence[T], k: int) -> list[T]:
        """Return k different elements in random order."""
        ...
