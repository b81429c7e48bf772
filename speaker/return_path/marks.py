"""Chooses the firewall marks of return paths, and finds collisions with other programs. It does no I/O.

A return path sends replies back through the gateway of the VLAN that their requests came from. It
uses two marks. The connection mark remembers the path in conntrack. From it, nftables sets a packet
mark (fwmark) on each reply, by which a routing rule selects the path's routing table. Requests get
the packet mark too, so that they pass reverse path filters. So each path has two routing rules (rules.py):

1. A packet with the path's mark that arrives from the path's VLAN is a request. It skips rule 2.
2. Any other packet with that mark is a reply, and is routed by the path's table.

A reply from a Pod on another node may arrive from the VLAN too. Its mark gets the "hairpin" bit,
so that it no longer matches rule 1. Rule 2 ignores that bit.

CNIs and VPNs route by packet marks too, so ours must not match their rules, nor theirs ours.
In all functions, `foreign` is the routing rules (`ip rule`) of such other programs.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from config.gateway import ReturnPathNumbers
from metallb_py.kernel.netlink.model import Rule
from speaker.return_path.paths import ReturnPath


class Marks(NamedTuple):
    """A layout of the bits in a mark: a flag (F), the path's number (N), and the hairpin bit (H).

    The number needs four bits, because paths.PATHS_MAX is 16. In the diagrams below, a dot is a bit
    that is left to other programs, and 0 is a bit of our mask that is always clear.
    """

    mask: int
    """All bits that the layout uses."""

    flag: int
    """The bit that is always set, so that path 0 differs from an unmarked packet."""

    hairpin: int
    """The lowest bit. It is set on a reply that must leave by the interface on which it arrived."""

    @property
    def path_mask(self) -> int:
        """The bits that identify a path."""
        return self.mask & ~self.hairpin

    def of(self, path: ReturnPath) -> int:
        """Return the firewall mark that selects a return path's routing table."""
        lowest_number_bit = self.hairpin << 1
        return self.flag + path.number * lowest_number_bit


def for_connections(settings: ReturnPathNumbers) -> Marks:
    """Return the layout of connection marks: `.F0N NNNH`, unless the user shifts it to higher bits.

    Routing rules match only packet marks, so this layout never has to avoid them. It is the same in
    all releases, so that open connections keep their path through an upgrade.
    """
    shift = settings.mark_shift or 0
    return Marks(mask=0b0111_1111 << shift, flag=0b0100_0000 << shift, hairpin=1 << shift)


def for_packets(paths: Collection[ReturnPath], settings: ReturnPathNumbers, foreign: Collection[Rule]) -> Marks:
    """Return the layout of packet marks: the user's choice, or else the one with fewer collisions."""
    if settings.mark_shift is not None:
        return for_connections(settings)

    def count_collisions(marks: Marks) -> int:
        return sum(1 for path in paths if collision(path, marks, settings, foreign))

    # F..N NNNH leaves two bits to Talos's KubeSpan.
    preferred = Marks(mask=0b1001_1111, flag=0b1000_0000, hairpin=1)
    # .F0N NNNH leaves the highest bit to Cilium.
    fallback = for_connections(settings)
    if count_collisions(fallback) < count_collisions(preferred):
        return fallback
    return preferred


def collision(path: ReturnPath, marks: Marks, settings: ReturnPathNumbers, foreign: Collection[Rule]) -> str:
    """Describe the first foreign rule that collides with a path's mark; return an empty string if none does."""
    mark = marks.of(path)
    for rule in foreign:
        has_fwmark = bool(rule.mask)
        if rule.version != path.gateway.version or not has_fwmark or _looks_like_ours(rule, marks):
            continue

        our_marks = _marks_seen_by(rule, path, marks, own_priority=settings.priority)
        affects_our_packets = any(_is_sensitive_to(rule, our_mark) for our_mark in our_marks)
        # The other program presumably gives its packets the mark that its rule looks for.
        we_take_its_packets = (rule.mark & marks.path_mask) == mark

        if affects_our_packets or we_take_its_packets:
            return (
                f"its mark {mark:#x}/{marks.mask:#x} collides with routing rule {rule.priority} "
                f"(fwmark {rule.mark:#x}/{rule.mask:#x}); "
                "choose other bits with speaker.returnPath.markShift (--return-path-mark-shift)"
            )
    return ""


def _marks_seen_by(rule: Rule, path: ReturnPath, marks: Marks, *, own_priority: int) -> list[int]:
    """Return the marks with which a path's packets can reach a foreign rule."""
    mark = marks.of(path)
    runs_before_ours = rule.priority <= own_priority
    if runs_before_ours:
        return [mark, mark | marks.hairpin]
    # Only replies have the hairpin bit, and our rules have routed them by now.
    # Requests skip our routing table, so a later rule still sees their mark.
    return [mark]


def _looks_like_ours(rule: Rule, marks: Marks) -> bool:
    """Return whether a rule has `proto kernel`, as ours do, and one of our masks.

    An earlier speaker that used another rule priority may have left it behind, so it is no collision.
    """
    return rule.by_kernel and rule.mask in {marks.mask, marks.path_mask}


def _is_sensitive_to(rule: Rule, mark: int) -> bool:
    """Return whether a rule treats a packet with this mark differently from an unmarked one."""
    return rule.matches(mark) != rule.matches(0)
