"""Follows the speakers that are no members, but may still be at work. Pure.

memberlist cannot tell a dead node from one that is paused, or behind a partition or a firewall. Time and Kubernetes tell more.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from config.model import NodeName
from speaker.decide.promises import KUBERNETES_NOTICES_S, PATIENCE_S
from speaker.gossip.member_view import MemberView


class Outsiders:
    """Call update() after each change of the members or the speaker Pods, and at `wake_at`.

    `ready_pods` returns the other nodes whose speaker Pod is ready.
    """

    def __init__(self, view: MemberView, ready_pods: Callable[[], Collection[NodeName]]) -> None:
        self.may_advertise = frozenset[NodeName]()
        """The nodes whose routes a router probably still has."""
        self.stopped = 0
        """Counts the lost speakers whose Pod is no longer ready. Behind a partition, they may have announced this node's IPs."""
        self.wake_at: float | None = None
        self._view = view
        self._ready_pods = ready_pods
        self._silent_since: dict[NodeName, float] = {}
        """The lost members whose Pod is still ready."""

    def lost(self, node: NodeName, suspected_at: float) -> None:
        """Record that a member was declared dead. If Kubernetes says so too, there is nothing to follow."""
        if node in self._ready_pods():
            self._silent_since[node] = suspected_at

    def update(self, now: float) -> bool:
        """Return whether `may_advertise` or `stopped` has changed."""
        before = (self.may_advertise, self.stopped)
        self._forget_returned_and_stopped(now)
        may_be_paused = self._silent_for_less_than(PATIENCE_S, now)
        self.may_advertise = frozenset(may_be_paused | self._may_be_firewalled(now))
        deadlines = [since + wait_s for since in self._silent_since.values() for wait_s in (PATIENCE_S, KUBERNETES_NOTICES_S)]
        self.wake_at = min((at for at in deadlines if at > now), default=None)
        return before != (self.may_advertise, self.stopped)

    def _forget_returned_and_stopped(self, now: float) -> None:
        if not self._silent_since:
            return
        ready = self._ready_pods()
        for node, since in list(self._silent_since.items()):
            if node in self._view:
                del self._silent_since[node]
            elif node not in ready and now >= since + PATIENCE_S:  # Before that, fast failover may have marked it in a pause.
                del self._silent_since[node]
                self.stopped += 1

    def _may_be_firewalled(self, now: float) -> set[NodeName]:
        """A firewall may block memberlist, while BGP works. But until Kubernetes could have noticed, a death is more likely."""
        if self._view.others:
            return set()
        return set(self._ready_pods()) - self._silent_for_less_than(KUBERNETES_NOTICES_S, now)

    def _silent_for_less_than(self, seconds: float, now: float) -> set[NodeName]:
        return {node for node, since in self._silent_since.items() if now < since + seconds}
