"""Detects that this member is on the minority side of a network partition.

A member that loses more than half of the cluster within one detection time is probably isolated itself. So is one that loses a
member while it hears no other. It only reports that; the application decides what to do. With two members both sides would
report it, so neither does.
"""

from __future__ import annotations

from collections import deque

from memberlist.effects import Isolated, IsolationEnded


class Isolation:
    """Tracks recent failures of other members to decide whether this one is isolated."""

    def __init__(self) -> None:
        self._losses: deque[tuple[float, int]] = deque()  # (time, living members just before, including this one)
        self._size_before = 0
        """How many members lived before the isolation; 0 without one."""

    @property
    def active(self) -> bool:
        """Whether this member considers itself isolated."""
        return self._size_before > 0

    def failed(self, living_before: int, window_s: float, now: float, *, hears_nobody: bool = False) -> list[Isolated]:
        """Record a death; `living_before` counts the living members before it, including this one."""
        self._losses.append((now, living_before))
        while self._losses[0][0] < now - window_s:
            self._losses.popleft()
        size = max(living for _, living in self._losses)
        living_now = living_before - 1
        lost = min(len(self._losses), size - living_now)  # Members that came back meanwhile are not lost.
        seems_cut_off = 2 * lost > size or hears_nobody
        if self.active or size <= 2 or not seems_cut_off:
            return []
        self._size_before = size
        return [Isolated(lost, size)]

    def counted(self, living: int) -> list[IsolationEnded]:
        """Record the number of living members. Isolation ends when more than half of the former members are back."""
        if not self.active or 2 * living <= self._size_before:
            return []
        self._size_before = 0
        self._losses.clear()
        return [IsolationEnded()]
