"""Decides whether a new speaker Pod lacks a BGP session that it should have, so that the rollout must stop. No I/O.

A missing session alone proves nothing: the router may never have accepted this node. It is lost in two cases:

* The previous speaker on this node had it, and its router is not down for everybody.
* It fails for a reason that every new speaker would meet, such as a deleted Secret, and another speaker still has it.

A speaker with a lost session stays not Ready, and a second rollout would replace it at once. So it passes on which sessions it
waits for, and its successor waits for them too. A successor of the same DaemonSet revision does not wait, so that an operator
can delete the Pod to go on without the session.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from config.bgp_sessions import LOST_SESSION
from config.model import PeerName
from config.problem import Problem, Severity
from speaker.bgp.exabgp.reasons import NO_EXABGP
from speaker.decide.health import peer_id
from speaker.health.reports.report import HealthReport, SessionRecord

_NODE_SPECIFIC_CODES: Final = frozenset({"duplicate", "kernel", "no-device", "no-link-local", "no-router"})
"""The errors that a BGPPeer can have on one node while it works on others."""


class Missing(NamedTuple):
    """A BGPPeer without a session on this node, which a new speaker may be expected to have."""

    peer: PeerName
    cause: str
    predecessor_had_it: bool
    fails_on_every_node: bool


class OtherSession(NamedTuple):
    """The state of another speaker's BGP session."""

    peer: PeerName
    up: bool


class SessionHistory:
    """Passes the list of working BGP sessions from one speaker Pod to the next, whose readiness waits for them.

    `last_report` returns the previous speaker's report, if a peer has passed it on. `revision` returns that of this
    speaker's Pod.
    """

    def __init__(self, last_report: Callable[[], HealthReport | None], revision: Callable[[], str]) -> None:
        self._last_report = last_report
        self._revision = revision
        self._worked: set[int] = set()
        self._is_ready = False

    def predecessor(self) -> HealthReport | None:
        """Return the previous speaker's report, reduced to the sessions that this one must wait for; None once it is Ready."""
        report = self._last_report()
        if report is None or self._is_ready:
            return None
        if report.sessions is not None and report.sessions.revision == self._revision():
            return replace(report, sessions=SessionRecord(report.sessions.worked))
        return report

    def became_ready(self) -> None:
        """Stop waiting for the BGP sessions that earlier speakers on this node had, because this Pod is now Ready."""
        self._is_ready = True

    def record(self, established: Mapping[str, bool]) -> SessionRecord | None:
        """Store whether each of this node's BGP sessions is up, and return the record to publish for the next speaker."""
        states = {peer_id(PeerName(name)): is_up for name, is_up in established.items()}
        up = {peer for peer, is_up in states.items() if is_up}
        self._worked = up | (self._worked & states.keys())

        predecessor = self.predecessor()
        known = set(states)
        if predecessor is not None and predecessor.sessions is not None:  # These BGPPeers may be invalid now.
            known.update(predecessor.sessions.worked, predecessor.sessions.awaited)
        if not known:
            return None
        awaited = sorted(peer for peer in known - up if _had_session(predecessor, peer))
        revision = self._revision() if awaited else ""
        return SessionRecord(tuple(sorted(self._worked)), tuple(awaited), revision)


def had_any_session(predecessor: HealthReport | None) -> bool:
    """Return whether the last report of the previous speaker shows a session."""
    if predecessor is None:
        return False
    awaited_any = predecessor.sessions is not None and bool(predecessor.sessions.awaited)
    return predecessor.bgp or predecessor.bgp_restarting or awaited_any


def _had_session(predecessor: HealthReport | None, peer: int) -> bool:
    """Return whether the previous speaker had a session, or waited for it.

    Without its record, presume that it knew the BGPPeer.
    """
    if predecessor is None:
        return False
    if predecessor.sessions is not None:
        if peer in predecessor.sessions.awaited:
            return True
        if peer not in predecessor.sessions.worked:
            return False
    if predecessor.bgp_restarting:  # It had them all, and may have closed them before this report.
        return True
    return predecessor.bgp and peer not in predecessor.peers_down


def missing_sessions(
    valid_peers: Collection[PeerName],
    down: Mapping[PeerName, str],
    problems: Iterable[Problem],
    predecessor: HealthReport | None,
) -> list[Missing]:
    """Return the BGP sessions that are down although the previous speaker had them, or for a cause that affects every node.

    `down` has the cause for each of this node's `valid_peers` without a session.
    """
    errors: dict[PeerName, Problem] = {}
    for problem in problems:
        if problem.object.kind == "BGPPeer" and problem.severity is Severity.ERROR:
            errors.setdefault(PeerName(problem.object.name), problem)
    invalid_peers = errors.keys() - valid_peers
    has_record = predecessor is not None and predecessor.sessions is not None

    missing = []
    for peer in sorted(down.keys() | invalid_peers):
        if has_record or peer in valid_peers:
            had_it = _had_session(predecessor, peer_id(peer))
        else:  # No record shows if this invalid BGPPeer ever worked. Presume so if a session did, and no valid one is left.
            had_it = had_any_session(predecessor) and not valid_peers
        if peer in errors:
            cause = errors[peer].message
            fails_everywhere = errors[peer].code not in _NODE_SPECIFIC_CODES
        else:
            cause = down[peer]
            fails_everywhere = cause.startswith(NO_EXABGP)
        if had_it or fails_everywhere:
            missing.append(Missing(peer, cause, had_it, fails_everywhere))
    return missing


def why_lost(missing: Missing, others: Collection[OtherSession], specs: Mapping[PeerName, Mapping[str, Any]]) -> str:
    """Return why a missing session stops the rollout, or an empty string. `specs` has the BGPPeers of all nodes."""
    if missing.fails_on_every_node and OtherSession(missing.peer, up=True) in others:
        who_has_it = "other speakers still have"
    elif missing.predecessor_had_it and not _is_down_for_everybody(missing.peer, others, specs):
        who_has_it = "the previous speaker had"
    else:
        return ""
    return f"{LOST_SESSION} {missing.peer}, which {who_has_it}: {missing.cause}"


def _is_down_for_everybody(
    peer: PeerName, others: Collection[OtherSession], specs: Mapping[PeerName, Mapping[str, Any]]
) -> bool:
    """Return whether other nodes peer with the same router, and none of them has a session."""
    router = _router(peer, specs)
    states = [session.up for session in others if _router(session.peer, specs) == router]
    return bool(states) and not any(states)


def _router(peer: PeerName, specs: Mapping[PeerName, Mapping[str, Any]]) -> object:
    """Return a key for a peer's router. Each node may have a BGPPeer of its own for it."""
    spec = specs.get(peer, {})
    address = spec.get("peerAddress") or peer
    return address, spec.get("vrf", "")
