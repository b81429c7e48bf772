"""Tells whether a loss of contact with other speakers was this node's own outage, a "dropout", or theirs. Pure.

In a partition, each side declares the other dead, so being declared dead is no proof. It counts as a dropout in two cases:
this node has missed no member itself, which means that it was frozen; or its own link has failed. The evidence for that is
lost carrier, or a silent router while this node reaches only a minority of the members.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from enum import Enum, auto
from typing import Final

from config.model import NodeName
from speaker.decide.peer_table import PeerTable, SpeakerState
from speaker.decide.time_limits import ANSWER_S

MISSED_S: Final = 30.0
"""For this long, a missed member, router or session belongs to the present outage."""
_REFUTED_WITHIN_S: Final = 0.5
"""A member counts as unreached once it has been suspected for this long. A shorter suspicion may come from a slow link."""


class _OwnLink(Enum):
    """Whether this node's link cuts it off.

    state              event                                   next state
    any                the link fails, and a member is dead    AWAY, unless this node may only be deaf
    WORKS              the link fails                          FAILS
    FAILS              it works again                          WORKS
    AWAY               it works again, but there is no member  RETURNING
    RETURNING          it fails again                          AWAY
    AWAY, RETURNING    it works, and there is a member         WORKS
    """

    WORKS = auto()
    FAILS = auto()
    AWAY = auto()
    RETURNING = auto()


class Dropouts:
    """Collects evidence that a loss of contact was this node's own outage.

    Call update() after a change of the members or the link.
    """

    def __init__(self, peers: PeerTable) -> None:
        self._peers = peers
        self._missed_at: dict[NodeName, float] = {}
        self._link = _OwnLink.WORKS
        self._link_recovered_at = -math.inf
        self._router_silent_at = -math.inf
        self._session_lost_at = -math.inf
        self._sessions_down: frozenset[int] = frozenset()

    @property
    def is_away(self) -> bool:
        """Whether this node's link has failed for so long that the others have taken its IPs."""
        return self._link in {_OwnLink.AWAY, _OwnLink.RETURNING}

    @property
    def _link_fails(self) -> bool:
        return self._link in {_OwnLink.FAILS, _OwnLink.AWAY}

    def on_member_missed(self, node: NodeName, now: float) -> None:
        """Record that a member is suspected or dead, or was so until now."""
        self._missed_at[node] = now

    def update(self, now: float, *, has_carrier: bool, router_is_silent: bool, hears_nobody: bool) -> None:
        """Reevaluate whether this node's own link has cut it off, from carrier, router replies and the missing members."""
        self._missed_at = {node: at for node, at in self._missed_at.items() if now < at + MISSED_S}
        rows = [self._peers[node] for node in self._missed_at]
        dead_count = sum(row.speaker is SpeakerState.DEAD for row in rows)
        suspects = [row for row in rows if row.speaker is SpeakerState.SUSPECTED]
        unreached_count = sum(now >= row.suspected_at + _REFUTED_WITHIN_S for row in suspects)
        member_count = len(self._peers.names)
        reached_count = 1 if hears_nobody else member_count - unreached_count
        is_in_minority = 2 * reached_count < member_count + dead_count

        if router_is_silent:
            self._router_silent_at = now
        link_fails = not has_carrier or (router_is_silent and is_in_minority)
        if self._link_fails and not link_fails:
            self._link_recovered_at = now

        # A node that hears nobody will soon declare its remaining members dead, and would then take back any IPs that it
        # has yielded to them. So it does not count as away yet.
        may_be_deaf = has_carrier and hears_nobody and bool(self._peers.members)
        if link_fails:
            has_lost_ips = self.is_away or (dead_count > 0 and not may_be_deaf)
            self._link = _OwnLink.AWAY if has_lost_ips else _OwnLink.FAILS
        elif self.is_away and not self._peers.members:
            self._link = _OwnLink.RETURNING
        else:
            self._link = _OwnLink.WORKS

    def follow_sessions(self, down: Collection[int], now: float) -> None:
        """Record the BGP sessions that are not established."""
        if not self._sessions_down.issuperset(down):
            self._session_lost_at = now
        self._sessions_down = frozenset(down)

    def has_lost_session(self, now: float) -> bool:
        """Return whether a BGP session has ended lately."""
        return now < self._session_lost_at + MISSED_S

    def has_missed_router(self, now: float) -> bool:
        """Return whether the routers have been silent lately."""
        return now < self._router_silent_at + MISSED_S

    def is_dropout(self, now: float) -> bool:
        """Return whether it is this node's fault that a member has declared it dead."""
        link_has_failed = self._link_fails or now < self._link_recovered_at + ANSWER_S
        was_mutual = any(now < at + MISSED_S for at in self._missed_at.values())
        return link_has_failed or not was_mutual
