"""Decides which IPs reply to ping, and limits the rate of replies."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from config.model import Config, InterfaceName, IPAddress

RATE_PER_S: Final = 100

Owned = Mapping[IPAddress, frozenset[InterfaceName]]  # This node's IPs, each with the interfaces that announce it.
Key = tuple[InterfaceName, int]  # An interface and an IP version.


class TokenBucket:
    """A rate limiter that holds up to `burst` tokens and gains `per_s` tokens a second."""

    def __init__(self, burst: int = RATE_PER_S, per_s: float = RATE_PER_S) -> None:
        self._burst, self._per_s = burst, per_s
        self._tokens = float(burst)
        self._at = 0.0

    def take(self, now: float, times: int = 1) -> bool:
        """Take `times` tokens if available; return whether they were."""
        self._tokens = min(self._burst, self._tokens + (now - self._at) * self._per_s)
        self._at = now
        if self._tokens < times:
            return False
        self._tokens -= times
        return True


def targets(owned: Owned, config: Config) -> dict[Key, list[bytes]]:
    """Return the packed IPs that reply to ping, by interface and IP version."""
    pools = [pool for pool in config.pools.values() if pool.ping]
    packed_ips: dict[Key, list[bytes]] = {}
    for address, names in owned.items() if pools else ():
        if any(address in pool for pool in pools):
            for name in names:
                packed_ips.setdefault((name, address.version), []).append(address.packed)
    return packed_ips
