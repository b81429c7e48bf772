"""Delays the announcement of an IP until its forwarding rules are loaded. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Iterable, Mapping
from typing import Final

from config.model import IPAddress
from speaker.steering.forwarding.routes import Policy

HOLD_S: Final = 5.0
"""The longest that an announcement waits for its rules. Without them it resets connections, so this is only for an nft that hangs."""
LOAD_S: Final = 1.5
"""The time that is left for loading, which begins with the next repetition of a question."""


class Holds:
    """`until` has the IPs that may not be announced yet, each with its deadline."""

    def __init__(self) -> None:
        self.until: dict[IPAddress, float] = {}
        self._unserved: dict[IPAddress, set[Policy | None]] = {}
        """The held IPs whose previous owner has failed, each with the policies that were planned since."""
        self._begun: Mapping[IPAddress, Policy] = {}

    def hold(self, addresses: Iterable[IPAddress], now: float) -> None:
        """Hold these IPs, without extending a deadline."""
        self.until = dict.fromkeys(addresses, now + HOLD_S) | self.until

    def owner_failed(self, addresses: Iterable[IPAddress]) -> None:
        """Record that no node serves these IPs meanwhile."""
        self._unserved |= {ip: set() for ip in addresses}

    def has_begun(self, planned: Mapping[IPAddress, Policy]) -> None:
        """Record that these policies are in effect, except in the buckets that wait for conntrack."""
        self._begun = planned

    def load_by(self, covered: Container[object]) -> float:
        """Return when rules must be loaded without further answers, so that they are in effect before a hold ends.

        The IPs that are `covered` have rules already.
        """
        deadlines = (until for ip, until in self.until.items() if ip not in covered)
        return min(deadlines, default=math.inf) - LOAD_S

    def release(self) -> None:
        """Stop waiting for rules."""
        self.until.clear()

    def step(self, policies: Mapping[IPAddress, Policy] | None, is_loaded: Callable[[IPAddress], bool], now: float) -> None:
        """While another node serves an IP, there is time to wait for all of its buckets, and for the latest policy."""
        if policies is not None:
            for address, planned in self._unserved.items():
                planned.add(policies.get(address))
        ready = {ip for ip in self.until if is_loaded(ip) or self._begun.get(ip) in self._unserved.get(ip, ())}
        self.until = {ip: until for ip, until in self.until.items() if until > now and ip not in ready}
        self._unserved = {ip: planned for ip, planned in self._unserved.items() if ip in self.until}
