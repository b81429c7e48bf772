"""Divides the connections of an IP among nodes. Each connection falls into a bucket, and a set of buckets is a bit mask."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from functools import lru_cache
from hashlib import shake_128
from math import log
from typing import Final, TypeAlias

from config.model import NodeName

BUCKETS: Final = 256
ALL: Final = (1 << BUCKETS) - 1

Assignment: TypeAlias = Mapping[NodeName, int]
"""The buckets of each node."""


def assign(weights: Mapping[NodeName, int]) -> Assignment:
    """Return the same assignment on every speaker, by weighted rendezvous hashing: a node that comes or goes changes only its share."""
    return _assign(tuple(sorted(weights.items())))


@lru_cache(maxsize=64)
def _assign(weights: tuple[tuple[NodeName, int], ...]) -> Assignment:
    found: dict[NodeName, int] = {}
    scores = ([score / weight for score in _scores(node)] for node, weight in weights)
    for bucket, of_nodes in enumerate(zip(*scores, strict=True)):
        node, _ = weights[of_nodes.index(min(of_nodes))]
        found[node] = found.get(node, 0) | 1 << bucket
    return dict(sorted(found.items()))


def _scores(node: NodeName) -> list[int]:
    """Return an exponentially distributed number for each bucket. Rounding hides the differences between math libraries."""
    numbers = struct.unpack(f"!{BUCKETS}I", shake_128(node.encode()).digest(4 * BUCKETS))
    return [round(-1e6 * log((number + 1) / 2**32)) for number in numbers]
