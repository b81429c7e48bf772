"""Decides which batches of election results get a step of the forwarder at once.

With many Services, the elections run in batches. A step may reload the rules of all IPs, so a step after each batch would take
quadratic time. So a step waits for one batch per 100 IPs that have rules: with 500 such IPs, every fifth batch gets a step.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from config.model import ServiceKey
from speaker.decide.world import World

IPS_PER_BATCH: Final = 100
"""A step waits for one batch of elections per this many IPs that have rules."""


class StepPacing:
    """Counts the batches of election results between two steps. The runner keeps both fields up to date."""

    def __init__(self) -> None:
        self.has_backlog = True
        """Whether some Service still waits for its election."""
        self.batches_since_step = 0
        """How many batches of election results wait for a step."""

    def is_step_urgent(self, batch: Collection[ServiceKey], ips_with_rules: int, world: World) -> bool:
        """Return whether the latest batch gets a step at once."""
        if not self.has_backlog:  # It is the last one.
            return True
        is_affordable = self.batches_since_step * IPS_PER_BATCH >= ips_with_rules
        # Deleted Services only leave rules to remove, and no announcement waits for that.
        all_were_deleted = bool(batch) and world.services.keys().isdisjoint(batch)
        return is_affordable and not all_were_deleted
