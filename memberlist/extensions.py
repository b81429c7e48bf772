"""Extensions to hashicorp/memberlist's algorithm for faster detection and fewer false positives.

They only change when and to whom messages are sent, so Go members are unaffected. All are off by default; profiles.py enables
them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

PROFILE_NAMES: Final = ("compat", "patient", "balanced", "fast", "subsecond", "ring")
"""From slowest to fastest. Each member advertises its configured profile in its metadata."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Extensions:
    """The enabled extensions.

    loop_guard: discard probes and checks that overlap a stall of this process (lag.py).
    evidence_hold: probe a suspect that sent a packet once more before declaring it dead (suspicion.py).
    direct_sends: with up to 100 members, send suspicions, refutations and deaths to all at once (members.py).
    proven_nacks: a missing nack lowers local health only if that relay has sent one before (probe.py).
    retry: send a second ping at half the timeout (probe.py).
    adaptive_timeout: derive the ping timeout from each member's round-trip time (rtt.py).
    probe_on_rumour: about five members that hear of a suspicion probe the suspect too (probe.py).
    kernel_check: try a TCP connection to a suspect before declaring it dead (suspicion_resolver.py).
    flat_log: do not scale the suspicion timeout below 100 members (config.py).
    successor_turns: send every second probe to the successor on the hash ring (watch.py), so that every member is probed within
    two intervals.
    rest_interval_s: while membership is stable, probe only the successor, at this interval; 0 disables it (probe.py).
    sync_probes: when answering a ping, send the next own probe too if it is due soon (probe.py).
    loss_fall_back: fall back to `balanced` on a lossy network (loss.py).
    watchers: how many successors each member probes every watch_interval_s (watch.py).
    refutation_s: the time to refute once enough accusers agree; 0 uses Lifeguard's formula alone.
    confirmations: how many accusers must confirm the first; None means suspicion_mult - 2.
    """

    loop_guard: bool = False
    evidence_hold: bool = False
    direct_sends: bool = False
    proven_nacks: bool = False
    retry: bool = False
    adaptive_timeout: bool = False
    probe_on_rumour: bool = False
    kernel_check: bool = False
    flat_log: bool = False
    successor_turns: bool = False
    rest_interval_s: float = 0.0
    sync_probes: bool = False
    loss_fall_back: bool = False
    watchers: int = 0
    watch_interval_s: float = 0.1
    refutation_s: float = 0.0
    confirmations: int | None = None


NOTHING: Final = Extensions()
