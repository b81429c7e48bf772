"""The marks of return paths, and whether another program's routing rules use the same bits. Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from config.gateway import ReturnPathNumbers
from metallb_kernel.netlink.model import Rule
from speaker.return_path.paths import Path


class Marks(NamedTuple):
    """A layout of the bits in `mask`. `hairpin`, the lowest, is for a reply that arrives on the interface by which it must leave."""

    mask: int
    first: int
    hairpin: int

    def of(self, path: Path) -> int:
        """Return a path's mark."""
        return self.first + 2 * path.number * self.hairpin


def for_connections(numbers: ReturnPathNumbers) -> Marks:
    """No routing rule sees these. They are the same in all releases, so open connections keep their path through an upgrade."""
    shift = numbers.mark_shift or 0
    return Marks(0x7F << shift, 0x40 << shift, 1 << shift)


def for_packets(paths: Collection[Path], numbers: ReturnPathNumbers, foreign: Collection[Rule]) -> Marks:
    """Unless the user has chosen the bits, prefer those that Talos's KubeSpan leaves free."""
    if numbers.mark_shift is not None:
        return for_connections(numbers)
    layouts = Marks(0x9F, 0x80, 1), for_connections(numbers)
    return min(layouts, key=lambda marks: sum(bool(collision(path, marks, numbers, foreign)) for path in paths))


def collision(path: Path, marks: Marks, numbers: ReturnPathNumbers, foreign: Collection[Rule]) -> str:
    """Describe a rule that would route a path's packets, or whose packets the path would route; empty if there is none."""
    mark, lookup_mask = marks.of(path), marks.mask & ~marks.hairpin
    for rule in foreign:
        leftover = rule.by_kernel and rule.mask in {marks.mask, lookup_mask}  # From a speaker with another priority.
        if rule.version != path.gateway.version or not rule.mask or leftover:
            continue
        seen = (mark, mark | marks.hairpin) if rule.priority <= numbers.priority else (mark,)
        if rule.mark & lookup_mask == mark or any(rule.matches(value) != rule.matches(0) for value in seen):
            return (
                f"its mark {mark:#x}/{marks.mask:#x} collides with routing rule {rule.priority} (fwmark {rule.mark:#x}/{rule.mask:#x}); "
                "choose other bits with speaker.returnPath.markShift (--return-path-mark-shift)"
            )
    return ""
