"""Infers from a Service's conditions that no node has announced its IP since it was assigned.

A speaker that has just started or takes over an IP cannot know that by itself. IP conflict detection
(admission/conflict_state.py) must not treat such an IP as already in service.
"""

from __future__ import annotations

from datetime import datetime
from typing import Final

from config.kinds.meta import Condition
from config.rules import OWN_PREFIX

ASSIGNED: Final = f"{OWN_PREFIX}AddressAssigned"
ANNOUNCED: Final = f"{OWN_PREFIX}Announced"
REPORTED_WITHIN_S: Final = 30.0
"""By then the controller has set Announced=False for a new IP, if its RBAC permissions let it set that condition at all."""

Conditions = tuple[Condition, ...] | None


def while_unannounced(conditions: Conditions) -> Conditions:
    """Return what never_announced() reads; nothing for an announced Service, which saves memory."""
    ours = tuple(one for one in conditions or () if one.type in {ASSIGNED, ANNOUNCED})
    return None if any(one.type == ANNOUNCED and one.status == "True" for one in ours) else ours


def never_announced(conditions: Conditions, now: float) -> bool:
    """Return whether the IP is known not to have been announced yet. `now` is Unix time."""
    try:
        since = {
            one.type: datetime.fromisoformat(one.last_transition_time or "").timestamp()
            for one in while_unannounced(conditions) or ()
        }
    except ValueError:
        return False
    return ASSIGNED in since and since.get(ANNOUNCED, now) - since[ASSIGNED] <= REPORTED_WITHIN_S
