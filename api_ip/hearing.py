"""Decides whether the node that holds the IP may be deaf: its frames reach the LAN, but it receives none. Pure.

A deaf node misses the others' heartbeats, so it claims the IP and draws clients that it cannot serve. Silence is no
proof of that fault: the last node alive receives nothing either while it has no clients. So a holder that may be deaf
keeps the IP, but announces it less often, and says so in its heartbeats. No other holder then yields to it.
"""

from __future__ import annotations

from typing import Final

from api_ip.heartbeat import INTERVAL_S

REPLY_S: Final = 1.5 * INTERVAL_S
"""A holder that says it is deaf reads a reply within this time, if it can hear: standbys and clients reply at once."""


class Hearing:
    """This node is in one of two states. Any frame about the IP from another host returns it to the first.

    hearing   such a frame has arrived within three timeouts
    deaf      none has, or the node has claimed the IP while all was silent; a new process starts here
    """

    def __init__(self, timeout_s: float, now: float) -> None:
        self._quiet_s = 3 * timeout_s  # Each standby connects once per timeout.
        self._max_backoff_s = 2 * timeout_s
        self._deaf_at = now
        self._claimed_at = now
        self._announce_at = now

    def deaf(self, now: float) -> bool:
        """Return whether nothing shows that this node receives frames."""
        return now >= self._deaf_at

    def on_frame(self, now: float) -> bool:
        """Take note of a frame from another host; return whether this node may have missed another holder before it."""
        was_deaf = now > self._deaf_at + REPLY_S
        self._deaf_at = now + self._quiet_s
        return was_deaf

    def on_claim(self, now: float) -> None:
        """Take note that this node has claimed the IP. If all was silent before, the fault may be its own."""
        self._claimed_at = now
        self._announce_at = now
        heard_at = self._deaf_at - self._quiet_s
        if now - heard_at > 2 * INTERVAL_S:
            self._deaf_at = now

    def may_announce(self, now: float) -> bool:
        """Pace a deaf holder's announcements with exponential backoff, because each may draw clients from a good holder."""
        if now < self._announce_at:
            return False
        backoff_s = min(now - self._claimed_at, self._max_backoff_s)
        self._announce_at = now + backoff_s
        return True
