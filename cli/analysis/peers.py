"""Lists the BGP sessions and their problems. Pure.

Speakers that cannot be queried publish their session states in their ConfigurationStates.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from cli.analysis import causes
from cli.analysis.announcements import speaker_state
from cli.analysis.findings import Finding, config_findings, down_reason
from cli.documents.trees import at
from cli.facts.model import Facts, Status
from config.cross_validation import BASIC_AUTH
from kube.objects import RawObject
from speaker.bgp.peers.neighbors import LAST_VALID_STAYS


def sessions(statuses: Iterable[Status]) -> list[Mapping[str, Any]]:
    """Return all sessions, sorted by node and peer, followed by the problems of peers that cannot have one."""
    found: list[Mapping[str, Any]] = []
    problems: list[Mapping[str, Any]] = []
    for status in sorted(statuses, key=lambda one: str(one.get("node"))):
        bgp = status.get("bgp", {})
        found += ({"node": status["node"], "peer": name, **one} for name, one in sorted(bgp.get("peers", {}).items()))
        problems += ({"node": status["node"], "problem": text} for text in bgp.get("problems", ()))
    return found + problems


def published(facts: Facts) -> Iterator[Mapping[str, Any]]:
    """Yield the sessions of speakers that were not queried, and a row without a node for each BGPPeer with unknown ones."""
    state, queried = speaker_state(facts), facts.speakers
    reporting = {*queried, *state.sessions}
    unknown = not reporting or any(one.node not in reporting for one in facts.daemons_of("speaker"))
    for peer in facts.objects_of("BGPPeer") or ():
        name, spec = peer.metadata.name, peer.document.get("spec") or {}
        events = [one for one in reversed(facts.visible_events) if one.object == f"BGPPeer {peer.key}"]
        row = {
            "node": "",
            "peer": name,
            "address": str(spec.get("peerAddress") or spec.get("interface") or "?"),
            "port": spec.get("peerPort") or 179,
            "peer_asn": spec.get("peerASN") or None,
        }
        for node, peers in sorted(state.sessions.items()):
            if name in peers and node not in queried:
                prefix, down = f'on node "{node}": ', state.why_down(node)
                notes = (
                    one.note.removeprefix(prefix) for one in events if one.type == "Warning" and one.note.startswith(prefix)
                )
                cause = down or ("" if peers[name] else next(notes, "not established"))
                yield row | {"node": node, "up": not cause, "cause": cause}
        if unknown:
            yield row | {
                "up": None,
                "cause": f"{events[0].at} {events[0].note}" if events else "not all speakers report their sessions",
            }


def all_sessions(facts: Facts) -> list[Mapping[str, Any]]:
    """Return every session; `up` is None where its state is unknown."""
    return [one for one in (*sessions(facts.statuses), *published(facts)) if "peer" in one]


def all_known(facts: Facts) -> bool:
    """Return whether the state of every session is known."""
    listed = facts.objects_of("BGPPeer") is not None or bool(facts.speakers)
    return listed and all(one["up"] is not None for one in all_sessions(facts))


def findings(facts: Facts) -> Iterator[Finding]:
    """Yield the BGP and BFD sessions that are down, and the peers that cannot have one."""
    found = all_sessions(facts)
    for one in found:
        if one["up"] is False and one["node"] not in facts.speakers and (cause := causes.visible(facts).get(one["node"])):
            yield Finding(cause.code, f"no BGP session with {one['peer']}: {cause.text}")
        elif one["up"] is False:
            yield Finding(
                "LB042",
                f"the BGP session between {one['node']} and {one['peer']} ({one['address']}) is down: {down_reason(one)}",
            )
    for node, status in sorted(facts.speakers.items()):
        bgp = status.get("bgp", {})
        for problem in bgp.get("problems", ()):  # "BGPPeer NAMESPACE/NAME: …"; a mere warning if the peer has a session.
            if problem.partition(":")[0].rpartition("/")[2] not in bgp["peers"]:
                yield Finding("LB043", f"{node}: {problem}")
            elif LAST_VALID_STAYS in problem:
                yield Finding("LB043", f"{node}: {problem}", advisory=True)
        for peer, cause in sorted(status.get("bfd", {}).get("down", {}).items()):
            yield Finding("LB046", f"BFD between {node} and {peer} is down: {cause}", advisory=True)
    existing = {one.metadata.name: one for one in facts.objects_of("BGPPeer") or () if one.uid}  # Not those from `doctor -f`.
    for name in sorted(existing.keys() - {one["peer"] for one in found}):
        if facts.daemons is not None:
            text = f"no node has a session with BGPPeer {name}: {_why_unused(existing[name], facts)}"
            yield Finding("LB043", text, advisory=True)


def _why_unused(peer: RawObject, facts: Facts) -> str:
    """A speaker that starts without a peer's Secret has no such peer. Its ConfigurationState says so, without the Secret's name."""
    about_secret = f"failed to parse peer {peer.metadata.name} password secret"
    if any(finding.text == about_secret for finding in config_findings(facts)):
        secret = at(peer.document, "spec.passwordSecret.name", "")
        return f"its Secret {secret} is missing, or is not a {BASIC_AUTH} Secret with a password"
    return "it is invalid, or its nodeSelectors match no speaker"
