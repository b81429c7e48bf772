"""The nftables rules and maps that lead a packet from its hash bucket to its *route*: the next hops of that bucket.

A verdict map would do that in one step. But a map outlasts its rules by one transaction (ruleset.py), and the chains that it
names could not be deleted meanwhile. So there are three steps, which pass a number along in a variable, X. Example: the
buckets 0 to 127 of an IP go to node a, and the others to node b.

    1. set X to the packet's bucket       7
    2. look X up in the IP's map          the buckets 0 to 127 give 42, the ID of the route to a
    3. compare X with each route's ID     X is 42: set X to 0, and go to that route's chain
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cache, lru_cache
from hashlib import shake_128
from typing import Final

import msgspec
from msgspec.structs import replace

from metallb_py.kernel.netfilter.flows import MODULUS, jhash
from speaker.decide.buckets import BUCKETS, NONE
from speaker.steering.forwarding.model.next_hops import NextHops

VARIABLE: Final = "meta priority"
"""The packet field that serves as X, because nftables has no variables and the packet mark belongs to the CNI."""


def store_bucket(byte: str) -> str:
    """Return the statement for step 1. `byte` reads the packet's bucket, and jhash only widens that to the 32 bits of X."""
    return f"{VARIABLE} set jhash {byte} mod {MODULUS} seed 1"


class BucketMap(msgspec.Struct, frozen=True):
    """The map for step 2. Its elements are computed only if the loaded table lacks a map of this name.

    It has every bucket, with 0 for those without a route. A lookup that failed would go on to the rule for other IPs.
    """

    routes: tuple[NextHops, ...]

    @property
    def name(self) -> str:
        """A hash of the whole content. The prefix must not be `routes-`: an inherited map of that name lacks buckets."""
        return f"buckets-{_digest(self.routes, size=8).hex()}"

    def __iter__(self) -> Iterator[str]:
        numbers = [0] * BUCKETS
        for route in self.routes:
            number = route_id(route)
            for bucket in filter(route.buckets.__contains__, range(BUCKETS)):
                numbers[bucket] = number
        return (f"{key} : {number}" for key, number in zip(_bucket_keys(), numbers, strict=True))


def take_route_rules(verdicts: Mapping[NextHops, str]) -> list[str]:
    """Return the rules for step 3, given the verdict that enters each route's chain."""
    clear = f"{VARIABLE} set 0"
    rules = [f"{VARIABLE} {route_id(route)} {clear} {verdict}" for route, verdict in verdicts.items()]
    return [*rules, clear]  # A packet whose bucket has no route stays on this node.


@cache
def _bucket_keys() -> list[int]:
    """Return each bucket's key in the maps: the hash that the rules compute from its byte."""
    return [jhash(bytes([bucket]), 1) for bucket in range(BUCKETS)]


@lru_cache(maxsize=256)
def route_id(route: NextHops) -> int:
    """Return a 32-bit ID for a route. It depends only on the next hops, so a map stays valid when other routes change."""
    return int.from_bytes(_digest(replace(route, buckets=NONE), size=4))


def _digest(content: NextHops | tuple[NextHops, ...], size: int) -> bytes:
    """Return a hash for a name or number in the table. It means nothing outside this process."""
    return shake_128(repr(content).encode()).digest(size)
