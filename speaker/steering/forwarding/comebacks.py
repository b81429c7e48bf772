"""Delays the share of a node that comes back after it was taken for dead. Pure.

Its speaker may have noticed nothing, as in a virtual machine that was frozen. It would then reset
the connections that other nodes have accepted in its place. So those nodes first tell it of them.
"""

from __future__ import annotations

from typing import Final

from config.model import NodeName
from speaker.decide.health import Health, Steers

DELAY_S: Final = 2.0
"""The node's time to read its connections and load new rules."""
REPEAT_S: Final = 0.5
"""A message may be lost, or arrive before the node knows its sender again."""


class Comebacks:
    """Call follow() with each change of the members' health, and take_due() at wake_at()."""

    def __init__(self) -> None:
        self.until: dict[NodeName, float] = {}
        """When each node gets its share back."""
        self._tell_at = 0.0

    def follow(self, before: Health, after: Health, now: float) -> None:
        """A speaker that has restarted is not READY when it joins, and asks the others itself."""
        if before.keys() - after.keys():  # The lost node may hold a delayed share.
            self.until = {}
        for node in after.keys() - before.keys():
            if after[node].steers is Steers.READY:
                self.until[node] = now + DELAY_S
                self._tell_at = now

    def take_due(self, now: float) -> list[NodeName]:
        """End the delays that are over, and return the nodes to tell now."""
        self.until = {node: until for node, until in self.until.items() if until > now}
        if now < self._tell_at:
            return []
        self._tell_at = now + REPEAT_S
        return sorted(self.until)

    def wake_at(self) -> float | None:
        """Return when take_due() has something to do."""
        if not self.until:
            return None
        return min(self._tell_at, *self.until.values())
