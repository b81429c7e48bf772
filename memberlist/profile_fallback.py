"""Selects the active profile: the configured one, unless a request, a false death, foreign members or loss need a slower one.

A dead message is believed immediately, so the fastest member decides for all. Go members refute only at their next gossip tick,
so no member may be faster than `balanced` while one is present.
"""

from __future__ import annotations

from typing import Final

from memberlist.profiles import slower

CAREFUL: Final = "balanced"
PATIENT: Final = "patient"


def in_effect(configured: str, *, foreign: str, lossy: bool, backing_off: bool = False, patience: str = "") -> tuple[str, str]:
    """Return the active profile and the reason for it. Only profiles faster than `balanced` are ever replaced.

    foreign: the name of a living member without our marker, or "".
    lossy: whether too many pings get lost (loss.py).
    backing_off: whether a member was recently silent or slow, but not dead (safeguards.py).
    patience: why a member asks for slow timings, or "".
    """
    if patience and _is_fast(configured):
        return PATIENT, patience
    if backing_off and _is_fast(configured):
        return PATIENT, "a member was silent or slow, but not dead"
    if foreign and _is_fast(configured):
        return CAREFUL, f"{foreign} runs another memberlist implementation"
    if lossy and _is_fast(configured):
        return CAREFUL, "ping loss exceeded 12 % over 30 s"
    if foreign:
        return configured, "compatible with other implementations"
    return configured, "all members support this profile"


def _is_fast(profile: str) -> bool:
    """Return whether a profile is faster than `balanced`."""
    return slower(profile, CAREFUL) != profile
