"""Repeats a path's routing rules ahead of another program's rules for source IPs. Pure.

An egress gateway has such a rule for a Pod's own connections, but it matches the Pod's replies to clients too.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from config.gateway import DEFAULT_PRIORITY, ReturnPathNumbers
from metallb_kernel.netlink.model import Action, Rule
from speaker.return_path.paths import PATHS_MAX

LABEL: Final = "metallb-py"
"""The last of the repeated rules has no effect. It names this interface, so that the next speaker finds them."""


def first_priority(version: int, numbers: ReturnPathNumbers, foreign: Collection[Rule]) -> int | None:
    """Return the first of three free priorities ahead of such rules. A priority that the user has chosen is not overruled."""
    rules = [rule for rule in foreign if rule.version == version]
    rivals = [rule.priority for rule in rules if rule.source and rule.action == Action.LOOKUP]
    if numbers.priority != DEFAULT_PRIORITY or not rivals or min(rivals) > numbers.priority:
        return None
    taken = {rule.priority for rule in rules}
    return next((first for first in range(min(rivals) - 3, 0, -1) if taken.isdisjoint(range(first, first + 3))), None)


def repeated(every: Collection[Rule], numbers: ReturnPathNumbers) -> set[Rule]:
    """Return those of a node's rules that a speaker has repeated."""
    labels = {rule for rule in every if (rule.action, rule.incoming) == (Action.NOP, LABEL)}
    tables = range(numbers.table, numbers.table + PATHS_MAX)
    jumps = {(label.priority - 2, Action.GOTO, label.priority) for label in labels}
    ours = jumps | {(label.priority - 1, Action.LOOKUP, table) for label in labels for table in tables}
    return labels | {rule for rule in every if rule.by_kernel and (rule.priority, rule.action, rule.target) in ours}
