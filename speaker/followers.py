"""The hook interface of the reconcile loop, for components that act on its decisions but make none.

Node health, the return path and traffic steering subclass Follower in subsystems/, and reconcile.py calls them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from config.model import ServiceKey
from speaker.decide.plan import Change


class Follower:
    """Base class for reconcile callbacks.

    A subclass overrides the hooks that it needs. Each is called in every iteration, and must catch its own exceptions.
    """

    def needs_bgp_configuration(self) -> bool:
        """Return whether the speaker's first decisions should wait briefly until the BGP resources have been listed."""
        return False

    def has_work(self) -> bool:
        """Return whether this component has pending work, for which the reconcile loop must run again although nothing changed.

        Until then the plan is incomplete.
        """
        return False

    def observed(self, changed: Collection[ServiceKey], bgp_sessions: Mapping[str, bool]) -> None:
        """Called with each new cluster snapshot, and the Services that have changed.

        `bgp_sessions` says which sessions are established.
        """

    def before_announcing(self, services: Sequence[ServiceKey], changes: Sequence[Change], *, all_decided: bool) -> None:
        """Called with the election results of a batch of `services`, before this node starts or stops announcing them.

        `all_decided` says that no Service waits for its decision.
        """

    def after_announcing(self) -> None:
        """Called after this node has started or stopped announcing the IPs of a batch."""
