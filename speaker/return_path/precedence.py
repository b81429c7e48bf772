"""Repeats a path's routing rules ahead of another program's rules for source IPs. Pure.

An egress gateway has such a rule for a Pod's own connections, but it matches the Pod's replies to clients too.
"""

from __future__ import annotations

from collections.abc import Collection

from config.gateway import DEFAULT_PRIORITY, LABEL, ReturnPathNumbers
from metallb_py.kernel.netlink.model import Action, Rule
from speaker.return_path.paths import PATHS_MAX


def first_priority(version: int, numbers: ReturnPathNumbers, foreign: Collection[Rule]) -> int | None:
    """Return the first of three free priorities ahead of other programs' source IP rules, or None.

    A priority that the user has chosen is not overruled.
    """
    chosen_by_user = numbers.priority != DEFAULT_PRIORITY
    rules = [rule for rule in foreign if rule.version == version]
    source_rules = [rule for rule in rules if rule.source and rule.action == Action.LOOKUP]
    first_rival = min((rule.priority for rule in source_rules), default=None)
    if chosen_by_user or first_rival is None or first_rival > numbers.priority:
        return None
    taken = {rule.priority for rule in rules}
    nearest_first = range(first_rival - 3, 0, -1)
    free = (first for first in nearest_first if taken.isdisjoint(range(first, first + 3)))
    return next(free, None)


def repeated(all_rules: Collection[Rule], numbers: ReturnPathNumbers) -> set[Rule]:
    """Return the copies of our routing rules that a speaker has placed ahead of other programs' rules."""
    labels = {rule for rule in all_rules if rule.action == Action.NOP and rule.incoming == LABEL}
    tables = range(numbers.table, numbers.table + PATHS_MAX)
    # A label is the no-op rule that ends a copy. Two priorities ahead of it are the jumps to it, and one ahead the lookups.
    jumps = {(label.priority - 2, Action.GOTO, label.priority) for label in labels}
    lookups = {(label.priority - 1, Action.LOOKUP, table) for label in labels for table in tables}
    expected = jumps | lookups
    like_ours = {rule for rule in all_rules if (rule.priority, rule.action, rule.target) in expected}
    return labels | {rule for rule in like_ours if rule.by_kernel}
