"""Finds the entries in which two versions of a large table of IPs differ, without looking each IP up."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import compress, islice
from operator import is_, is_not

from config.model import IPAddress


def changed_ips(before: Mapping[IPAddress, object], after: Mapping[IPAddress, object]) -> list[IPAddress]:
    """Return the IPs that were added or removed, or whose value is another object.

    Hashing an IP takes a microsecond. A table that was copied and edited keeps its order, so it is compared side by side.
    """
    if before is after:
        return []
    has_same_order = all(map(is_, before, after, strict=False))
    if not has_same_order:
        return [ip for ip in {**before, **after} if before.get(ip) is not after.get(ip)]
    replaced = compress(after, map(is_not, before.values(), after.values(), strict=False))
    added = islice(after, len(before), None)
    removed = islice(before, len(after), None)
    return [*replaced, *added, *removed]
