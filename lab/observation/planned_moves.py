"""Reconstructs an IP's planned moves from a capture on the client: announcements, replies and unanswered ARP requests.

Pure, and independent of metallb-py's code.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from lab.observation.frames import Arp, Frame


class ObservedMove(msgspec.Struct, frozen=True, kw_only=True):
    """An address moved from one MAC address to another, which announced it by a gratuitous frame at `at`.

    `both_s` is how long after that frame the former owner still answered; 0 if it did not.
    """

    at: float
    was: str
    now: str
    both_s: float = 0.0


class OwnerHistory(msgspec.Struct, frozen=True, kw_only=True):
    """The owners of an IP. `unannounced` lists replies from hosts that neither announced it nor just lost it."""

    owner: str
    moves: tuple[ObservedMove, ...] = ()
    unannounced: tuple[tuple[float, str], ...] = ()


def owner_history(frames: Iterable[Frame], address: str, owner: str) -> OwnerHistory:
    """Follow an address from its first owner, by MAC address, through frames in order of time."""
    moves: list[ObservedMove] = []
    unannounced: list[tuple[float, str]] = []
    for frame in frames:
        if frame.claims is None or frame.claims[0] != address:
            continue
        mac = frame.claims[1]
        if mac == owner:
            continue
        if _announces(frame):
            moves.append(ObservedMove(at=frame.at, was=owner, now=mac))
            owner = mac
        elif moves and mac == moves[-1].was:
            moves[-1] = msgspec.structs.replace(moves[-1], both_s=frame.at - moves[-1].at)
        else:
            unannounced.append((frame.at, mac))
    return OwnerHistory(owner=owner, moves=tuple(moves), unannounced=tuple(unannounced))


def _announces(frame: Frame) -> bool:
    return not isinstance(frame, Arp) or frame.gratuitous


def arp_requests(frames: Iterable[Frame], address: str) -> list[Arp]:
    """Return the broadcast ARP requests for an address, in capture order."""
    return [
        one
        for one in frames
        if isinstance(one, Arp)
        and one.operation == 1
        and one.target == address
        and not one.gratuitous
        and one.to_mac == "ff:ff:ff:ff:ff:ff"
    ]


def unanswered(frames: Sequence[Frame], address: str, *, until: float) -> list[Arp]:
    """Return the ARP requests before `until` that got no reply before the same sender's next request.

    Senders are identified by IP address (RFC 826). To judge each request separately, send each from a different IP.
    """
    pending: dict[str, Arp] = {}
    superseded: list[Arp] = []
    asked = {id(one) for one in arp_requests(frames, address)}
    for frame in frames:
        if not isinstance(frame, Arp):
            continue
        if id(frame) in asked and frame.at < until:
            if frame.sender in pending:
                superseded.append(pending[frame.sender])
            pending[frame.sender] = frame
        elif frame.operation == 2 and frame.sender == address and not frame.gratuitous:
            pending.pop(frame.target, None)
    return sorted([*superseded, *pending.values()], key=lambda one: one.at)
