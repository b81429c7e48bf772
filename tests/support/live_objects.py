"""Finds the objects that a daemon in the simulated cluster keeps alive."""

from __future__ import annotations

import asyncio
import gc
from collections import deque
from collections.abc import Iterable, Iterator
from contextvars import Context
from types import CodeType, FunctionType, ModuleType
from typing import Final

import msgspec

_PACKAGES: Final = ("speaker.", "controller.", "memberlist.", "metallb_py.", "prometheus_client.")
_SHARED: Final = (type, ModuleType, CodeType, Context, asyncio.AbstractEventLoop)


def held_by(roots: Iterable[object]) -> Iterator[tuple[str, object]]:
    """Yield what the roots refer to, directly or not, each with the nearest `Class.attribute` on the way to it.

    Code, modules' globals and the simulation's models are not followed.
    """
    queue = deque(("", root) for root in roots)
    seen = {id(root): root for _, root in queue}
    while queue:
        place, holder = queue.popleft()
        yield place, holder
        attributes = _attributes(holder)
        seen[id(attributes)] = attributes
        named = [(f"{type(holder).__name__}.{name}", held) for name, held in attributes.items()]
        unnamed = [(place, held) for held in _referents(holder)]
        for its_place, held in named + unnamed:
            if id(held) not in seen and not _is_foreign(held):
                seen[id(held)] = held
                queue.append((its_place, held))


def _attributes(holder: object) -> dict[str, object]:
    is_ours = type(holder).__module__.startswith(_PACKAGES)
    return getattr(holder, "__dict__", {}) if is_ours else {}


def _referents(holder: object) -> Iterable[object]:
    if isinstance(holder, FunctionType):
        return holder.__closure__ or ()
    if isinstance(holder, dict):  # The garbage collector skips keys that are all strings.
        return [*holder.keys(), *holder.values()]
    if isinstance(holder, msgspec.Struct):  # Many are hidden from the garbage collector.
        return msgspec.structs.astuple(holder)
    return gc.get_referents(holder)


def _is_foreign(held: object) -> bool:
    is_globals = isinstance(held, dict) and "__builtins__" in held
    return is_globals or isinstance(held, _SHARED) or type(held).__module__.startswith(("tests.", "lab.", "__main__"))
