"""Tracks whether BGP sessions are up, and diagnoses why one stays down. No I/O; session_watch.py drives it.

SessionHealth decides when: while a session stays down, it returns a Diagnose effect at intervals. The caller then
probes the router's TCP port (probe.py), and passes the result to likely_cause().

A "reason" is the raw text for how a connection ended, such as `notification received (2,2)`.
A "cause" is our explanation for the user, such as `wrong AS: the router rejects this node's ASN 64512`.

Not every diagnosis is reported to the user. By default, a session is diagnosed 8, 23 and 38 s after it went down, and so on.
The diagnosis at 38 s is the first after REPORT_AFTER_S, so it gives the first report.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from enum import StrEnum
from typing import Final

import msgspec

from config.model import PeerName
from config.rules import GTSM
from speaker.bgp.exabgp import reasons
from speaker.bgp.model import Neighbor
from speaker.bgp.state import NeighborState

REPORT_AFTER_S: Final = 30.0
"""The minimum time that a session is down before it is reported. The report comes with the next diagnosis."""
REPORT_INTERVAL_S: Final = 300.0
"""The minimum time between the periodic reports of a session that stays down."""
FIRST_DIAGNOSIS_S: Final = 8.0
"""Delay of the first diagnosis, so that the probe does not disturb a session that is about to come up."""
DIAGNOSIS_INTERVAL_S: Final = 15.0
"""Interval of later diagnoses, so that fixing one cause reveals the next."""
UNANSWERED_AFTER_S: Final = 8.5
"""The silence after which exabgp/liveness.py gives a connection up, if the router accepts new ones."""
_SILENCE_SLACK_S: Final = 2.0
"""How much later than its timer says ExaBGP may give a silent connection up."""


class SessionSnapshot(msgspec.Struct, frozen=True):
    """A session at one moment: whether it is up, how often it came up, and why it last ended."""

    up: bool
    established: int = 0
    reason: str = ""


class Established(msgspec.Struct, frozen=True):
    """Effect: a session came up."""

    peer: PeerName


class SessionLost(msgspec.Struct, frozen=True):
    """Effect: a session ended that had been up for `lasted_s`."""

    peer: PeerName
    lasted_s: float
    reason: str


class Diagnose(msgspec.Struct, frozen=True):
    """Effect: find out why a session is down. With `report_due`, report the cause even if it is unchanged."""

    peer: PeerName
    down_s: float
    report_due: bool


Effect = Established | SessionLost | Diagnose


class _WatchedSession(msgspec.Struct):
    snapshot: SessionSnapshot
    since: float
    """When the session last came up or went down."""
    diagnose_at: float
    earliest_report_at: float


class SessionHealth:
    """The state machine that reports changes of BGP sessions, and schedules the diagnosis of those that stay down.

    Call update() when a session changes, and at the time that wake_at() returns. Times are monotonic seconds.
    """

    def __init__(self, report_after_s: float = REPORT_AFTER_S) -> None:
        self._report_after_s = report_after_s
        self._first_diagnosis_s = min(FIRST_DIAGNOSIS_S, report_after_s)
        self._sessions: dict[PeerName, _WatchedSession] = {}

    def update(self, sessions: Mapping[PeerName, SessionSnapshot], now: float) -> list[Effect]:
        """Return which BGP sessions came up or were lost since the last call, and which are due for a diagnosis."""
        for peer in self._sessions.keys() - sessions.keys():
            del self._sessions[peer]
        effects: list[Effect] = []
        for peer, snapshot in sessions.items():
            if peer not in self._sessions:
                self._sessions[peer] = self._new_down_session(now)
            effects += self._transitions(peer, snapshot, now)
            effects += self._diagnose_if_due(peer, now)
        return effects

    def _transitions(self, peer: PeerName, snapshot: SessionSnapshot, now: float) -> list[Effect]:
        session = self._sessions[peer]
        before = session.snapshot
        # The counter reveals a session that went down and came up again between two snapshots.
        reestablished = snapshot.established > before.established
        changed = reestablished or snapshot.up != before.up
        ended = changed and before.up
        came_up = changed and snapshot.up

        effects: list[Effect] = []
        if ended:
            effects.append(SessionLost(peer, now - session.since, snapshot.reason))
            session.diagnose_at = now + self._first_diagnosis_s
            session.earliest_report_at = now + self._report_after_s
        if came_up:
            effects.append(Established(peer))
        if ended or came_up:
            session.since = now
        session.snapshot = snapshot
        return effects

    def _diagnose_if_due(self, peer: PeerName, now: float) -> list[Effect]:
        session = self._sessions[peer]
        if session.snapshot.up or now < session.diagnose_at:
            return []
        session.diagnose_at = now + DIAGNOSIS_INTERVAL_S
        report_due = session.earliest_report_at <= now
        if report_due:
            session.earliest_report_at = now + REPORT_INTERVAL_S
        return [Diagnose(peer, now - session.since, report_due)]

    def _new_down_session(self, now: float) -> _WatchedSession:
        """Return the record of a newly configured session, which counts as down from now."""
        return _WatchedSession(
            snapshot=SessionSnapshot(up=False),
            since=now,
            diagnose_at=now + self._first_diagnosis_s,
            earliest_report_at=now + self._report_after_s,
        )

    def wake_at(self) -> float | None:
        """When update() must be called next; None while every session is up."""
        down = [session for session in self._sessions.values() if not session.snapshot.up]
        return min((session.diagnose_at for session in down), default=None)


PEER_LACKS_GTSM: Final = (
    "the router's packets do not arrive with TTL 255: GTSM is not enabled on it, or it is not directly connected"
)
PEER_REQUIRES_GTSM: Final = (
    "the router sends OPEN but ignores this node's packets: "
    f"probably it requires GTSM (ttl-security), and the BGPPeer lacks the annotation {GTSM} for a TTL of 255"
)


class ConnectResult(StrEnum):
    """The result of a TCP probe of a router."""

    ACCEPTED = "accepted"
    IN_USE = "in use"
    """The probe was not sent: this node has such a connection already, and a second one may end it."""
    REFUSED = "refused"
    UNREACHABLE = "unreachable"
    SILENT = "silent"
    """No answer came in time, or connecting failed with an unexpected error."""
    ACCEPTED_WITHOUT_PASSWORD = "accepted without password"  # noqa: S105 - not a password
    """The router was silent, but accepted another try without the password."""
    ACCEPTED_WITH_OTHER_TTL = "accepted with other TTL"
    """The router was silent, but accepted another try in which we sent TTL 255 and allowed any TTL in return."""
    IMPOSSIBLE = "impossible"
    """The probe could not be sent: the source address or the interface is missing."""
    NO_TCP_MD5 = "no TCP MD5"


def cause_of_loss(neighbor: Neighbor, loss: SessionLost, hold_time_s: int | None) -> str:
    """Return why an established session has ended.

    FRR applies GTSM only just after it has accepted a connection. If our OPEN arrives before that, the session
    comes up on our side, and the router is silent from its first moment.
    """
    noticed_after_s = min(hold_time_s or math.inf, UNANSWERED_AFTER_S)
    was_always_silent = loss.reason in reasons.SILENCES and loss.lasted_s < noticed_after_s + _SILENCE_SLACK_S
    if was_always_silent and neighbor.incoming_ttl is None:
        return PEER_REQUIRES_GTSM
    return reasons.describe_down_reason(loss.reason)


def likely_cause(neighbor: Neighbor, result: ConnectResult, state: NeighborState, last_loss: str = "") -> str:
    """Return the most likely cause of a session not coming up, given a TCP probe and the session's history.

    `last_loss` is what cause_of_loss() said when the session last ended.
    """
    # The probe adds nothing if ExaBGP has failed, or another program on this node has the session.
    cause_is_local = state.down_reason.startswith((reasons.NO_EXABGP, reasons.HELD_BY_OTHER))
    if cause_is_local:
        return state.down_reason
    port = f"port {neighbor.port}"
    we_use_gtsm = neighbor.incoming_ttl is not None  # With GTSM (RFC 5082), we drop packets whose TTL is below 255.
    match result:
        case ConnectResult.REFUSED:
            return f"connection refused on {port}: the router is not listening for BGP on this address and port"
        case ConnectResult.UNREACHABLE:
            return "host unreachable: the router is down, or there is no route to it"
        case ConnectResult.IMPOSSIBLE:
            return "this node cannot connect from the BGPPeer's source address or interface"
        case ConnectResult.NO_TCP_MD5:
            return "this node's kernel has no TCP MD5 (CONFIG_TCP_MD5SIG): remove the password, or use another kernel"
        case ConnectResult.ACCEPTED_WITHOUT_PASSWORD:
            return f"{port} responds only without a password: the router has no password configured for this node"
        case ConnectResult.ACCEPTED_WITH_OTHER_TTL if we_use_gtsm:
            return PEER_LACKS_GTSM
        case ConnectResult.ACCEPTED_WITH_OTHER_TTL:
            return f"{port} responds only to TTL 255: the router requires GTSM, or is not directly connected (ebgpMultiHop)"
        case ConnectResult.SILENT:
            password = "the password (MD5) does not match" if neighbor.password else "the router requires a password (MD5)"
            return f"{port} does not respond: {password}, or a firewall drops the packets, or the router is off"
        case ConnectResult.ACCEPTED | ConnectResult.IN_USE:
            return _cause_after_connect(neighbor, state, last_loss)


def _cause_after_connect(neighbor: Neighbor, state: NeighborState, last_loss: str) -> str:
    """Return the likely reason why a BGP session stays down although its TCP connection works."""
    peer_open = state.peer
    reason = state.down_reason
    if peer_open is not None and neighbor.peer_as is not None and peer_open.asn != neighbor.peer_as:
        if peer_open.asn == neighbor.local_as:
            expected = f"expected {neighbor.peer_as}, but the router uses {peer_open.asn}, which is the local ASN"
            return f"wrong AS: {expected}; myASN and peerASN may be swapped"
        return f"wrong AS: expected {neighbor.peer_as}, but the router uses {peer_open.asn}"
    if reason == reasons.OWN_ASN_REJECTED:
        return f"wrong AS: the router rejects this node's ASN {neighbor.local_as}"
    if reasons.is_rejection(reason):
        return reasons.describe_down_reason(reason)
    # The router names its prefix limit only when it ends the established session. Later attempts
    # overwrite `down_reason`, but `lost_reason` still has it.
    if state.lost_reason == reasons.PREFIX_LIMIT:
        return reasons.describe_down_reason(state.lost_reason)
    nothing_new_since_loss = reason in reasons.SILENCES and state.established > 0 and not state.opening
    if nothing_new_since_loss:
        return last_loss or reasons.describe_down_reason(reason)
    return _cause_without_rejection(neighbor, state)


def _cause_without_rejection(neighbor: Neighbor, state: NeighborState) -> str:
    """Infer why a BGP session stays down without a NOTIFICATION, from how far the exchange of OPEN messages got.

    A side with GTSM (RFC 5082) drops packets whose TTL is below 255. If only we use it, we never
    see the router's OPEN. If only the router does, we see its OPEN, but it never sees ours.
    """
    we_use_gtsm = neighbor.incoming_ttl is not None
    open_received = state.peer is not None
    closed_by_router = state.down_reason == reasons.CLOSED
    if we_use_gtsm and not open_received and not closed_by_router:
        return PEER_LACKS_GTSM
    never_established = state.established == 0
    stalls_after_open = state.opening and state.down_reason in reasons.SILENCES
    if not we_use_gtsm and open_received and (never_established or stalls_after_open):
        return PEER_REQUIRES_GTSM
    if not closed_by_router:
        return reasons.NO_OPEN
    own = f" {neighbor.local}" if neighbor.local is not None else ""
    guess = f"probably this node's address{own} is not configured as a neighbor, or is shut down"
    if state.lost_reason.startswith(reasons.CEASE_RECEIVED):  # A router says why only once, when it ends the session.
        return f"{reasons.describe_down_reason(state.lost_reason)}; since then it closes every connection: {guess}"
    others = "a router in another subnet may lack multihop, and one with BFD may wait for it"
    return f"the router closes every connection: {guess}; {others}"
