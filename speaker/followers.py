"""The hook interface of the reconcile loop, for components that act on its decisions but make none.

Node health, stand-ins, the return path and traffic steering subclass Follower in subsystems/, and reconcile.py calls them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from config.model import ServiceKey
from speaker.decide.plan import Decision


class Change(NamedTuple):
    """A Service's layer 2 decision before and after a batch. None means that the Service does not exist."""

    key: ServiceKey
    before: Decision | None
    after: Decision | None


class Follower:
    """Base class for reconcile callbacks.

    A subclass overrides the hooks that it needs. Each is called in every iteration, and must catch its own exceptions.
    """

    def needs_bgp_configuration(self) -> bool:
        """Return whether the first plan should wait a moment for the caches of the BGP resources."""
        return False

    def has_work(self) -> bool:
        """Return whether the loop must take another iteration, even if nothing changes. Until then the plan is incomplete."""
        return False

    def observed(self, changed: Collection[ServiceKey], bgp_sessions: Mapping[str, bool]) -> None:
        """Handle a new snapshot, in which these Services have changed. `bgp_sessions` says which are established."""

    def before_announcing(self, services: Sequence[ServiceKey], changes: Sequence[Change], *, all_decided: bool) -> None:
        """Handle the decisions about a batch of `services` before layer 2 applies them.

        `all_decided` says that no Service waits for its decision.
        """

    def after_announcing(self, changes: Sequence[Change]) -> None:
        """Handle the decisions that layer 2 has just applied."""
