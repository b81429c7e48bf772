"""Delays an IP's announcement until its forwarding rules are loaded.

Example: an IP moves from node a to this node. If the gratuitous ARP went out at once, the packets of a's connections would
arrive here before any rule forwards them, and this node would reset them. How long the delay lasts depends on the move:

    planned move   a serves meanwhile, so wait until the latest rules are fully in effect
    failover       no node serves, so any rules that were requested since the failure are enough, even while this
                   node's own connections are still being copied from conntrack

A new speaker on a busy node needs many seconds for that copy. It then asks a, its *stand-in*, to go on answering ARP.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Iterable
from typing import Final

from config.model import IPAddress, NodeName
from speaker.steering.forwarding.model.loader_requests import RulesLoaded
from speaker.steering.forwarding.model.next_hops import Policies, Policy

MAX_DELAY_S: Final = 5.0
"""The longest that an announcement waits for its rules, unless another node is known to answer for the IP meanwhile."""
LOAD_S: Final = 1.5
"""The last part of MAX_DELAY_S, which is reserved for loading the rules. Unanswered queries are given up by then."""
SLOW_S: Final = 1.0
"""After this long, the node that serves an IP meanwhile is asked to go on."""


class AnnouncementDelays:
    """The IPs whose announcement waits for forwarding rules. `until` has the deadline of each."""

    def __init__(self) -> None:
        self.until: dict[IPAddress, float] = {}
        self._since_failure: dict[IPAddress, set[Policy | None]] = {}
        """For each IP in a failover, the policies that were requested since the failure. None stands for no rules."""
        self._stand_ins: dict[IPAddress, tuple[NodeName, float]] = {}
        """For each prolonged delay, the node that answers meanwhile, and the first deadline."""

    def delay(self, address: IPAddress, now: float, *, is_failover: bool = False) -> None:
        """Delay an IP's announcement until its rules are loaded. An existing deadline is not extended."""
        self.until.setdefault(address, now + MAX_DELAY_S)
        if is_failover:
            self._since_failure[address] = set()

    def is_slow(self, address: IPAddress, now: float) -> bool:
        """Return whether an IP's announcement is delayed, and has been for SLOW_S since that began or was prolonged."""
        return self.until.get(address, math.inf) - now <= MAX_DELAY_S - SLOW_S

    def prolong(self, addresses: Iterable[IPAddress], stand_in: NodeName, now: float) -> None:
        """Begin the delays of these IPs anew, because another node goes on answering for them."""
        for address in self.until.keys() & addresses:
            _, first_deadline = self._stand_ins.get(address, (stand_in, self.until[address]))
            self._stand_ins[address] = (stand_in, first_deadline)
            self.until[address] = now + MAX_DELAY_S

    def follow_stand_ins(self, can_stand_in: Callable[[NodeName, IPAddress], bool]) -> None:
        """Return to the first deadline wherever the node that answers meanwhile no longer serves well."""
        for address, (node, first_deadline) in self._stand_ins.items():
            if not can_stand_in(node, address):
                self.until[address] = first_deadline

    def load_by(self, with_inherited_rules: Container[object]) -> float:
        """Return the latest time to start loading rules, so that each delayed IP has some before it must be announced.

        An IP with rules from the previous speaker has some already, and sets no deadline.
        """
        deadlines = (until for ip, until in self.until.items() if ip not in with_inherited_rules)
        return min(deadlines, default=math.inf) - LOAD_S

    def step(self, requested: Policies | None, loaded: RulesLoaded, now: float) -> None:
        """Release the announcements whose rules are loaded, or whose deadline has passed.

        `requested` has each IP's policy, or description of its rules, as the forwarder wants it now; None if not known yet.
        `loaded` has the last request that the loader carried out, and the part of it that is `in_effect` already.
        """
        overdue = [ip for ip, until in self.until.items() if now >= until]
        up_to_date = []
        if requested is not None:
            # Enough for any move: the latest policy is fully in effect.
            up_to_date = [ip for ip in self.until if requested.get(ip) == loaded.in_effect.get(ip)]
            for address, policies in self._since_failure.items():
                policies.add(requested.get(address))
        # Enough for a failover: the loader has loaded one of those policies, though it may still be copying connections.
        loaded_since_failure = [ip for ip, policies in self._since_failure.items() if loaded.requested.get(ip) in policies]
        for address in (*overdue, *up_to_date, *loaded_since_failure):
            self.until.pop(address, None)
            self._since_failure.pop(address, None)
            self._stand_ins.pop(address, None)

    def end_all(self) -> None:
        """Release all delayed announcements without waiting for their rules."""
        self.until.clear()
        self._since_failure.clear()
        self._stand_ins.clear()
