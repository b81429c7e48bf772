"""Lets cached objects share equal small values, such as the port list that most Services have. Pure.

Users choose these values, so the table is bounded in entries and in the size of each.
"""

from __future__ import annotations

from collections.abc import Hashable, Sized
from functools import lru_cache
from typing import Final, cast

TEXT_MAX: Final = 64
ITEMS_MAX: Final = 8


def interned[T: Sized](value: T) -> T:
    """Return one shared copy of equal strings, tuples or frozensets. A large one is returned as it is."""
    limit = TEXT_MAX if isinstance(value, str) else ITEMS_MAX
    if len(value) > limit:
        return value
    return cast("T", _first_copy(cast("Hashable", value)))


@lru_cache(maxsize=1 << 10)
def _first_copy(value: Hashable) -> object:
    return value
