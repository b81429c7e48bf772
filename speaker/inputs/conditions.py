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
"""How soon a new IP gets its Announced condition.

By then the controller has set Announced=False for a new IP, if its RBAC permissions let it set that condition at all.
"""

Conditions = tuple[Condition, ...] | None


def while_unannounced(conditions: Conditions) -> Conditions:
    """Return our conditions of a Service that is not announced yet; None for an announced one, which saves memory."""
    ours = tuple(condition for condition in conditions or () if condition.type in {ASSIGNED, ANNOUNCED})
    is_announced = any(condition.type == ANNOUNCED and condition.status == "True" for condition in ours)
    return None if is_announced else ours


def never_announced(conditions: Conditions, now: float) -> bool:
    """Return whether the IP is known not to have been announced yet. `now` is Unix time."""
    ours = while_unannounced(conditions) or ()
    try:
        since = {condition.type: _changed_at(condition) for condition in ours}
    except ValueError:
        return False
    if ASSIGNED not in since:
        return False
    # If Announced became False much later than the assignment, the IP was in service in between.
    unannounced_since = since.get(ANNOUNCED, now)
    return unannounced_since - since[ASSIGNED] <= REPORTED_WITHIN_S


def _changed_at(condition: Condition) -> float:
    return datetime.fromisoformat(condition.last_transition_time or "").timestamp()
