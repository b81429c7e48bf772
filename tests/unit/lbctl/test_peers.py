"""The table of `lbctl peers`, and `lbctl explain` for Services announced over BGP."""

from __future__ import annotations

from typing import Any

import pytest

from config.compile import compile_config
from config.cross_validation import ValidationContext
from config.problem import error_summary
from lbctl.analysis.bgp.peers import sessions
from lbctl.analysis.explain.explanation import explain
from lbctl.commands import peers
from lbctl.commands.peers import lines
from lbctl.facts.model import ReadFailure
from tests.support.lbctl.clusters import an_object, of_daemons
from tests.support.lbctl.statuses import DOWN, UP, bgp, controller, speaker
from tests.unit.lbctl.faults import cluster_with
from tests.unit.lbctl.situations import a_peer


def test_lists_sessions_with_down_reason() -> None:
    six = {**UP, "address": "2001:db8::1", "peer_asn": None}
    found = sessions(of_daemons([bgp("b", DOWN), controller(), bgp("a", six, "BGPPeer x: no VRF")]).statuses)
    assert lines(found) == [
        "NODE  PEER    ADDRESS            ASN    STATE  PREFIXES  REASON",
        "a     router  [2001:db8::1]:179  any    up     2/2",
        "b     router  192.0.2.1:179      64513  down   0/2       it refuses connections to port 179",
        "a: BGPPeer x: no VRF",
    ]


@pytest.mark.parametrize(("peer", "status"), [(UP, 0), (DOWN, 1)])
def test_exit_status_reflects_session_state(capsys: pytest.CaptureFixture[str], peer: dict[str, Any], status: int) -> None:
    facts = of_daemons((bgp("a", peer),), read_failures=(ReadFailure("/b.sock", "refused"),))
    assert peers.render(facts, "text") == status
    assert peers.render(facts, "json") == status
    assert '"peer": "router"' in capsys.readouterr().out


def test_bgp_advertised_service_is_announced() -> None:
    found = explain("default/web", of_daemons((controller(), bgp("b", UP), bgp("a", UP), bgp("c", DOWN))))
    assert found is not None
    assert found.sentence == "default/web has 192.0.2.1 from pool public, announced over BGP: advertised to router by a and b."
    assert (found.announced_by, found.routers, found.reason) == (None, {"router": ["a", "b"]}, "BGP_ANNOUNCED")


def test_a_service_may_be_announced_by_both_protocols_or_by_none() -> None:
    owner = bgp("b", UP) | {"plan": speaker("b", announcing=True, detail="b is alone")["plan"]}
    found = explain("default/web", of_daemons((controller(), owner)))
    assert found is not None
    assert found.sentence.endswith("announced by b: b is alone. BGP: advertised to router by b.")
    silent = explain("default/web", of_daemons((controller(), bgp("b", UP, prefixes=()))))
    assert silent is not None
    assert silent.sentence.endswith(
        "its announcement status is unknown. b does not announce it: no L2Advertisement."
    )  # Other nodes may tell a router.


def test_a_peer_that_no_speaker_has_loaded_names_its_missing_secret(capsys: pytest.CaptureFixture[str]) -> None:
    peer = a_peer(passwordSecret={"name": "tor-password"})
    summary = error_summary(compile_config([peer], {}, {}, ValidationContext(secrets={})).problems)
    state = an_object("ConfigurationState", "speaker-n1", status={"result": "Invalid", "errorSummary": summary})
    for objects, named in (([peer, state], True), ([peer], False)):
        peers.render(cluster_with(*objects), "wide")
        assert ("tor-password" in capsys.readouterr().out) == named
