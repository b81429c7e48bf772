"""Chooses the firewall marks of return paths, and finds collisions with other programs. It does no I/O.

A return path sends replies back through the gateway of the VLAN that their requests came from. It
uses two marks. The connection mark remembers the path in conntrack. From it, nftables sets a packet
mark (fwmark) on each reply, by which a routing rule selects the path's routing table.

CNIs and VPNs route by packet marks too, so ours must not match their rules, nor theirs ours.
`numbers` has the user's settings, and `foreign` the routing rules of other programs.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from config.gateway import ReturnPathNumbers
from metallb_kernel.netlink.model import Rule
from speaker.return_path.paths import Path


class Marks(NamedTuple):
    """A layout of the bits in a mark.

    From high to low, a mark has a bit that is always set, the path's number, and the hairpin bit.
    For example, with the mask 0x7F, path 3 has the mark 0b1_00011_0.
    """

    mask: int
    """All bits that the layout uses."""

    first: int
    """The bit that is always set. Alone, it is the mark of path 0."""

    hairpin: int
    """The lowest bit. It is set on a reply that must leave by the interface on which it arrived."""

    @property
    def path_mask(self) -> int:
        """The bits that identify a path."""
        return self.mask & ~self.hairpin

    def of(self, path: Path) -> int:
        """Return a path's mark."""
        lowest_number_bit = self.hairpin << 1
        return self.first + path.number * lowest_number_bit


def for_connections(numbers: ReturnPathNumbers) -> Marks:
    """Return the layout of connection marks.

    Routing rules match only packet marks, so this layout never has to avoid them. It is the same in
    all releases, so that open connections keep their path through an upgrade.
    """
    shift = numbers.mark_shift or 0
    return Marks(mask=0x7F << shift, first=0x40 << shift, hairpin=1 << shift)


def for_packets(paths: Collection[Path], numbers: ReturnPathNumbers, foreign: Collection[Rule]) -> Marks:
    """Return the layout of packet marks: the user's choice, or else the one with fewer collisions."""
    if numbers.mark_shift is not None:
        return for_connections(numbers)

    def count_collisions(marks: Marks) -> int:
        return sum(1 for path in paths if collision(path, marks, numbers, foreign))

    preferred = Marks(mask=0x9F, first=0x80, hairpin=1)  # Leaves 0x60 to Talos's KubeSpan.
    fallback = for_connections(numbers)  # Leaves 0x80 to Cilium.
    if count_collisions(fallback) < count_collisions(preferred):
        return fallback
    return preferred


def collision(path: Path, marks: Marks, numbers: ReturnPathNumbers, foreign: Collection[Rule]) -> str:
    """Describe the first foreign rule that collides with a path's mark; return an empty string if none does."""
    mark = marks.of(path)
    for rule in foreign:
        tests_marks = bool(rule.mask)
        if rule.version != path.gateway.version or not tests_marks or _is_own_leftover(rule, marks):
            continue

        visible_marks = [mark]
        if rule.priority <= numbers.priority:
            # Our rule routes all hairpin replies, so only a rule ahead of it sees them.
            visible_marks.append(mark | marks.hairpin)
        affects_our_packets = any(_is_sensitive_to(rule, visible) for visible in visible_marks)
        we_take_its_packets = (rule.mark & marks.path_mask) == mark

        if affects_our_packets or we_take_its_packets:
            return (
                f"its mark {mark:#x}/{marks.mask:#x} collides with routing rule {rule.priority} "
                f"(fwmark {rule.mark:#x}/{rule.mask:#x}); "
                "choose other bits with speaker.returnPath.markShift (--return-path-mark-shift)"
            )
    return ""


def _is_own_leftover(rule: Rule, marks: Marks) -> bool:
    """Return whether a rule only looks foreign, because an earlier speaker used another priority.

    Our rules have the protocol `kernel` and one of our masks.
    """
    return rule.by_kernel and rule.mask in {marks.mask, marks.path_mask}


def _is_sensitive_to(rule: Rule, mark: int) -> bool:
    """Return whether a rule treats a packet with this mark differently from an unmarked one."""
    return rule.matches(mark) != rule.matches(0)
