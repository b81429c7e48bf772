"""Caches computed results for the lifetime of one cluster snapshot, a World.

What is true of a shared IP is needed for each of its Services. Computing it for each would take time quadratic in their number.
Most Services share no IP, and nothing is remembered about those, to save memory.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable
from typing import Any, Final
from weakref import WeakKeyDictionary

from config.model import IPAddress
from speaker.decide.world import World

_TABLES: Final = WeakKeyDictionary[World, defaultdict[Hashable, dict[Any, Any]]]()


def table(owner: Hashable, world: World) -> dict[Any, Any]:
    """Return the cache that `owner` has for this World, at first empty. Neither it nor the owner may refer to the World."""
    tables = _TABLES.get(world)
    if tables is None:
        tables = _TABLES[world] = defaultdict(dict)
    return tables[owner]


def for_ip[Result](compute: Callable[[IPAddress, World], Result], address: IPAddress, world: World) -> Result:
    """Return `compute(address, world)`, and remember it if the IP is shared."""
    if len(world.sharers.get(address, ())) <= 1:
        return compute(address, world)
    results: dict[IPAddress, Result] = table(compute, world)
    if address not in results:
        results[address] = compute(address, world)
    return results[address]
