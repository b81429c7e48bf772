"""The Announced condition, and the first cause that the user can fix."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest
from msgspec.structs import replace

from config import bgp_sessions
from config.compile import compile_config
from controller.decide.announced import Facts, condition_for, note
from controller.decide.evidence import Claim, Speakers, evaluate
from controller.decide.world import Recorded
from tests.support.builders import a_pool_document, a_service, addresses, an_l2_document

SERVICE = dataclasses.replace(a_service("default/web"), recorded=Recorded(addresses("192.168.20.20")), labels={"app": "web"})
POOL = a_pool_document()
CONFIG = compile_config([POOL, an_l2_document()], {}, {}).config
UNANNOUNCED = compile_config([POOL], {}, {}).config
FOR_OTHERS = compile_config([POOL, an_l2_document(serviceSelectors=[{"matchLabels": {"app": "other"}}])], {}, {}).config
BGP_ONLY = an_l2_document() | {"kind": "BGPAdvertisement"}
SILENT = Facts(config=CONFIG)
L2, BGP = Claim("n1"), Claim("n1", "tor")
N1 = frozenset({"n1"})
UP = {"n1": {"tor": True}}


def claimed(*claims: Claim, **speakers: Any) -> Facts:
    return replace(SILENT, evidence=evaluate(claims, Speakers(**speakers)))


@pytest.mark.parametrize(
    ("facts", "message_part"),
    [
        (replace(claimed(L2), ready=False), "announced by layer 2"),
        (claimed(L2, BGP, sessions=UP), "announced by BGP and layer 2"),
        (claimed(L2, Claim("n2"), unreachable=N1), "layer 2"),
    ],
)
def test_a_true_condition_names_the_protocols(facts: Facts, message_part: str) -> None:
    condition = condition_for(SERVICE, facts)
    assert condition.announced is True
    assert condition.reason == "Announced"
    assert message_part in condition.message


@pytest.mark.parametrize(
    ("facts", "reason", "message_part"),
    [
        (replace(SILENT, any_speaker_running=False, ready=False), "SpeakerDown", "no speaker is running"),
        (replace(SILENT, config=UNANNOUNCED, ready=False), "NoReadyEndpoint", "no ready endpoints"),
        (replace(SILENT, config=UNANNOUNCED), "NoMatchingAdvertisement", 'selects pool "default"'),
        (replace(SILENT, config=FOR_OTHERS), "NoMatchingAdvertisement", "serviceSelectors"),
        (replace(SILENT, config=FOR_OTHERS, advertisements_synced=False, ready=True), "NoCandidate", "no node is eligible"),
        (replace(SILENT, any_node_eligible=False, ready=True), "NodeExcluded", "every node is excluded"),
        (claimed(L2, BGP, sessions=UP, unreachable=N1), "SpeakerDown", "is down"),
        (claimed(L2, stopped=N1), "SpeakerDown", "is down"),
        (claimed(L2, nodes=frozenset({"n2"})), "SpeakerDown", "is down"),
        (claimed(BGP, sessions={"n1": {"tor": False, "other": True}}), "SessionDown", "no BGP session"),
        (replace(SILENT, config=compile_config([POOL, BGP_ONLY], {}, {}).config), "NoBgpPeer", "no valid BGPPeer"),
        (replace(SILENT, sharer_announced=True), "SharersDisagree", "shared IP"),
        (SILENT, "NoCandidate", "no node is eligible"),
    ],
)
def test_a_false_condition_names_the_first_cause(facts: Facts, reason: str, message_part: str) -> None:
    condition = condition_for(SERVICE, facts)
    assert condition.announced is False
    assert condition.reason == reason
    assert message_part in condition.message


@pytest.mark.parametrize(
    ("facts", "reason", "message_part"),
    [
        (claimed(BGP), "SessionStateUnknown", "do not report"),
        (replace(SILENT, rollout=True), "SpeakerRestarting", "restarting"),
    ],
)
def test_an_unknown_condition_names_the_cause(facts: Facts, reason: str, message_part: str) -> None:
    condition = condition_for(SERVICE, facts)
    assert condition.announced is None
    assert condition.reason == reason
    assert message_part in condition.message


@pytest.mark.parametrize("sessions", [{}, {"a": True, "b": False}])
def test_session_states_survive_the_annotation(sessions: Any) -> None:
    assert bgp_sessions.read(bgp_sessions.write(sessions)) == sessions
    assert bgp_sessions.read({}) is None


def test_the_event_names_addresses_cause_and_remedy() -> None:
    text = note(SERVICE, condition_for(SERVICE, replace(SILENT, ready=False)))
    assert text.startswith("192.168.20.20: not announced: the Service has no ready endpoints. Check that the Service")
