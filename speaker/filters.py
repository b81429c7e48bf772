"""What may overrule decide() on this node.

The reconcile loop applies these in turn:

    OutageFilter                        keeps an announcement whose endpoints are missing after a network outage
    admission/conflict_detection.py  holds one back while another host may have the IP
    admission/proxy_gate.py                holds one back until kube-proxy serves the Pod
"""

from __future__ import annotations

from typing import Protocol

from config.model import ServiceKey
from speaker.decide.plan import Decision
from speaker.decide.world import World


class DecisionFilter(Protocol):
    """A filter wakes the reconcile loop when it has changed its mind."""

    def sync(self, world: World) -> frozenset[ServiceKey]:
        """Take note of a new snapshot; return the Services to decide again."""
        ...

    def filter_decision(self, key: ServiceKey, before: Decision | None, decision: Decision | None, /) -> Decision | None:
        """Return the decision to apply, given the one in effect and the new one."""
        ...
