"""Fills in the fields of /status that older daemons state only in sentences. Pure.

The phrases here are those of released versions, so they must not follow a rewording in the daemons.
"""

from __future__ import annotations

import re
from typing import Final

from metallb_py.status.bgp import BgpStatus, PeerProblem
from metallb_py.status.controller import ControllerStatus
from metallb_py.status.layer2 import ElectionStatus, SpeakerPlan
from metallb_py.status.speaker import SpeakerStatus
from metallb_py.status.steering import SteeringStatus
from speaker.decide.reason import Reason
from speaker.rule_loading.pod_networks import bypassing_cni

DISPENSABLE_SECTIONS: Final = frozenset({"revision", "has_lost_session", "not_ready", "routing", "strict_network"})
"""Sections that some releases since 0.10 lack. No check passes because of them, so their absence needs no warning."""
RANKING: Final = re.compile(r"(\S+) (keeps it and )?is first of ((?:[^ ,]+, )*[^ ,]*\w)(?: for [\da-f.:]*[\da-f])?")
"""An election's result: the winner, whether it is sticky, and all eligible nodes."""
_WITHOUT_INTERFACE: Final = re.compile(r"; (\S+) is not announced: (.*)")
_FILTER_REASONS: Final = {
    "the session does not carry routes of this address family": Reason.FAMILY_NOT_CARRIED,
    "this node has no IP of this address family to use as the next hop": Reason.NO_NEXT_HOP,
}
_WARNINGS_UP_TO_0_3: Final = {
    "spec.externalIPs": "EXTERNAL_IP_CONFLICT",
    "of a Node": "ADDRESS_OF_NODE",
    "outside the cluster": "ADDRESS_TAKEN",
}


def complete(status: ControllerStatus | SpeakerStatus) -> None:
    """Add to a status that was just decoded what a daemon of this release would have reported."""
    if isinstance(status, ControllerStatus):
        _complete_controller(status)
        return
    if status.revision == 0:
        _complete_speaker(status)
    _complete_steering(status)


def _complete_steering(status: SpeakerStatus) -> None:
    """Up to 0.12, only a speaker's list of interfaces shows its CNI."""
    steering = status.steering
    if isinstance(steering, SteeringStatus) and steering.bypassing_cni is None and status.routing is not None:
        steering.bypassing_cni = bypassing_cni(status.routing.links)


def _complete_controller(status: ControllerStatus) -> None:
    if status.plan is None:
        return
    for allocation in status.plan.services.values():
        if allocation.warning and not allocation.warnings:
            allocation.warnings = {_reason_of_warning(allocation.warning): allocation.warning}


def _reason_of_warning(text: str) -> str:
    for words, reason in _WARNINGS_UP_TO_0_3.items():
        if words in text:
            return reason
    return "OUTSIDE_NETWORKS"


def _complete_speaker(status: SpeakerStatus) -> None:
    if status.not_ready is not None:
        status.has_lost_session = status.not_ready.startswith("no session with BGPPeer")
    if status.plan is not None:
        _complete_plan(status.plan)
    if status.bgp is not None:
        _complete_bgp(status.bgp)


def _complete_plan(plan: SpeakerPlan) -> None:
    for election in plan.services.values():
        _complete_election(election)
    for claims in plan.conflicts.values():
        for claim in claims:
            if claim.foreign is None:  # Up to 0.4.
                claim.foreign = not claim.speaker


def _complete_election(election: ElectionStatus) -> None:
    if ranking := RANKING.search(election.detail):
        election.ranking_text = ranking[0]
        election.sticky = bool(ranking[2])
    if election.reason == Reason.NODE_UNHEALTHY:
        election.own_faults, _, _ = election.detail.rpartition("; ")
    election.without_interface = dict(_WITHOUT_INTERFACE.findall(election.detail))


def _complete_bgp(bgp: BgpStatus) -> None:
    bgp.peer_problems = [_peer_problem(text) for text in bgp.problems]
    for verdicts in bgp.services.values():
        for verdict in verdicts.values():
            verdict.filter_reasons = [reason for words, reason in _FILTER_REASONS.items() if words in verdict.detail]


def _peer_problem(text: str) -> PeerProblem:
    subject, _, _ = text.partition(":")  # "BGPPeer NAMESPACE/NAME".
    _, _, peer = subject.rpartition("/")
    return PeerProblem(peer=peer, text=text, keeps_last_valid="the session keeps its last valid settings" in text)
