"""Decides whether the replacement of a speaker has cost a BGP session, so that the rollout must stop. No I/O.

A missing session alone proves nothing: the router may never have accepted this node. It is lost in two cases:

* The previous speaker on this node had it, and its router is not down for everybody.
* It fails for a reason that every new speaker would meet, such as a deleted Secret, and another speaker still has it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

from config.model import PeerName
from config.problem import Problem, Severity
from speaker.bgp.exabgp.reasons import NO_EXABGP
from speaker.decide.health import peer_id
from speaker.health.report import Report

_NODE_SPECIFIC_CODES: Final = frozenset({"duplicate", "kernel", "no-device", "no-link-local", "no-router"})
"""The errors that a BGPPeer can have on one node while it works on others."""


class Missing(NamedTuple):
    """A BGPPeer without a session on this node, which a new speaker may be expected to have."""

    peer: PeerName
    cause: str
    predecessor_had_it: bool
    fails_on_every_node: bool


class OtherSession(NamedTuple):
    """A session of another speaker."""

    peer: PeerName
    up: bool


def had_any_session(predecessor: Report | None) -> bool:
    """Return whether the last report of the previous speaker shows a session."""
    return predecessor is not None and (predecessor.bgp or predecessor.bgp_restarting)


def _had_session(predecessor: Report | None, peer: PeerName) -> bool:
    """Return whether the previous speaker had the session of a BGPPeer that it knew."""
    if predecessor is None:
        return False
    if predecessor.bgp_restarting:  # It had them all, and may have closed them before this report.
        return True
    return predecessor.bgp and peer_id(peer) not in predecessor.peers_down


def missing_sessions(
    valid_peers: Collection[PeerName], down: Mapping[PeerName, str], problems: Iterable[Problem], predecessor: Report | None
) -> list[Missing]:
    """Return the sessions that may be lost. `down` has the cause for each of this node's `valid_peers` without a session."""
    errors: dict[PeerName, Problem] = {}
    for problem in problems:
        if problem.object.kind == "BGPPeer" and problem.severity is Severity.ERROR:
            errors.setdefault(PeerName(problem.object.name), problem)
    invalid_peers = errors.keys() - valid_peers
    # A report does not tell an established session from a BGPPeer that was never valid, so infer it from the rest.
    had_invalid_peer = had_any_session(predecessor) and not valid_peers

    missing = []
    for peer in sorted(down.keys() | invalid_peers):
        had_it = had_invalid_peer if peer in invalid_peers else _had_session(predecessor, peer)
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
        holder = "other speakers still have"
    elif missing.predecessor_had_it and not _is_down_for_everybody(missing.peer, others, specs):
        holder = "the previous speaker had"
    else:
        return ""
    return f"no session with BGPPeer {missing.peer}, which {holder}: {missing.cause}"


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
