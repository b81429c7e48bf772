"""What may overrule decide() on this node.

The reconcile loop applies these in turn:

    OutageFilter                        keeps an announcement whose endpoints are missing after a network outage
    admission/conflict_detection.py  holds one back while another host may have the IP
    admission/proxy_gate.py                holds one back until kube-proxy serves the Pod
"""

from __future__ import annotations

import asyncio
from typing import Protocol

from config.model import ServiceKey
from speaker.decide.outage_grace import OutageGrace
from speaker.decide.plan import Decision
from speaker.decide.world import World
from speaker.timer import Timer


class DecisionFilter(Protocol):
    """A filter wakes the reconcile loop when it has changed its mind."""

    def sync(self, world: World) -> frozenset[ServiceKey]:
        """Take note of a new snapshot; return the Services to decide again."""
        ...

    def filter_decision(self, key: ServiceKey, before: Decision | None, decision: Decision | None, /) -> Decision | None:
        """Return the decision to apply, given the one in effect and the new one."""
        ...


class OutageFilter:
    """Runs decide/outage_grace.py on the event loop's clock."""

    def __init__(self, dirty: asyncio.Event) -> None:
        self._grace = OutageGrace()
        self._timer = Timer(dirty.set)

    def sync(self, world: World) -> frozenset[ServiceKey]:
        """Return the Services whose grace period is over."""
        expired = self._grace.update(asyncio.get_running_loop().time(), isolated=bool(world.isolation))
        self._timer.set(self._grace.wake_at())
        return frozenset(expired)

    def filter_decision(self, _key: ServiceKey, before: Decision | None, decision: Decision | None, /) -> Decision | None:
        """Return the decision, or the one in effect."""
        return self._grace.filter_decision(before, decision)
