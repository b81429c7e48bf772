"""The announcer passes decided routes to ExaBGP, and reports the peers of each Service."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

import msgspec
import pytest
from prometheus_client import CollectorRegistry, generate_latest

from config.model import Config, PeerName, ServiceKey
from speaker.bgp import announcer
from speaker.bgp.announcer import Announcer
from speaker.bgp.exabgp.api import Negotiated, PeerNotification, PeerOpen, StateChange, decode
from speaker.bgp.model import Family
from speaker.bgp.peers.model import Peering
from speaker.bgp.peers.router_watch import RouterWatch
from speaker.bgp.sessions.session_metrics import SessionMetrics
from speaker.decide.world import Node
from tests.support.status_documents import as_document
from tests.support.wires import Lines
from tests.unit.speaker.bgp.builders import ME, NO_SIX, ONE, SITE, TWO, a_cluster, an_ad, router, web
from tests.unit.speaker.bgp.stage import OTHER, WEB, Stage


async def test_only_end_of_rib_waits_for_all_decisions(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE, TWO)
    stage.decide(WEB, web())
    stage.announcer.flush(all_decided=True, configured=False)
    assert stage.wanted() == {}
    stage.announcer.flush(all_decided=False)
    assert stage.wanted() == {"192.0.2.1": ["198.51.100.0/24"], "192.0.2.2": ["198.51.100.0/24"]}
    assert (stage.completed, stage.supervisor.sessions.complete) == (0, False)
    stage.announcer.flush(all_decided=True)
    stage.announcer.flush(all_decided=False)
    assert (stage.completed, stage.supervisor.sessions.complete) == (1, True)


async def test_node_exclusion_is_graceful_but_service_removal_is_not(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE)
    stage.decide(WEB, web())
    stage.announcer.flush(all_decided=True)
    (state,) = stage.supervisor.sessions.states.values()
    stage.decide(WEB, None)
    stage.announcer.flush(all_decided=True)
    assert (state.desired, state.draining_until) == ({}, {})
    stage.decide(WEB, web())
    stage.cluster = a_cluster(an_ad(aggregation_length=24), node=Node(ME, excluded=True))
    stage.decide(WEB, web())
    stage.announcer.flush(all_decided=True)
    assert state.desired == {}
    assert state.draining_until


async def test_graceful_withdrawal_does_not_delay_a_later_one(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE)
    stage.decide(WEB, web())
    stage.decide(OTHER, msgspec.structs.replace(web(), key=OTHER))
    stage.announcer.flush(all_decided=True)
    stage.decide(WEB, msgspec.structs.replace(web(), nodes_without_sharers=frozenset({ME})))
    stage.announcer.flush(all_decided=True)  # The other Service keeps the aggregate.
    stage.decide(OTHER, None)
    stage.announcer.flush(all_decided=True)
    (state,) = stage.supervisor.sessions.states.values()
    assert (state.desired, state.draining_until) == ({}, {})


async def test_peerings_are_passed_to_bfd(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    told: list[Sequence[Peering]] = []
    stage.announcer = Announcer(stage.supervisor, lambda: SITE, stage, RouterWatch(lambda: None, Lines()), told.append)
    stage.look(ONE, TWO)
    assert [[one.peer for one in peerings] for peerings in told] == [["one", "two"]]


def test_services_in_one_aggregate_report_the_same_peers(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE, TWO)
    stage.cluster = a_cluster(an_ad(aggregation_length=24, peers="one"))
    stage.decide(WEB, web())
    stage.cluster = a_cluster(an_ad(aggregation_length=24, peers="two"))
    stage.decide(OTHER, msgspec.structs.replace(web("198.51.100.8"), key=OTHER))
    assert stage.heard[0] == (WEB, ("one",))
    assert sorted(stage.heard[1:]) == [(OTHER, ("one", "two")), (WEB, ("one", "two"))]
    stage.decide(WEB, None)
    assert dict(stage.heard) == {WEB: (), OTHER: ("two",)}


async def test_removed_peer_updates_status_and_sessions(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE, TWO)
    stage.decide(WEB, web())
    stage.announcer.flush(all_decided=True)
    stage.look(TWO)
    stage.announcer.flush(all_decided=True)
    assert dict(stage.heard) == {WEB: ("two",)}
    assert list(stage.wanted()) == ["192.0.2.2"]


async def test_dynamic_asn_is_remembered(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    config = Config(peers=(replace(router("any", 9), peer_asn=None, dynamic_asn="external"),))
    stage.announcer.sync(config)
    stage.announcer.flush(all_decided=True)
    (peering,) = stage.announcer.peering_set.peerings
    stage.supervisor.sessions.handle(PeerOpen(peering.neighbor.key, 4200000000, "192.0.2.9", 90, None), 0.0)
    stage.announcer.sync(config)
    assert stage.announcer.peering_set.peerings == (peering,)
    assert stage.announcer.report().peers["any"].peer_asn == 4200000000


def test_node_change_updates_peer_problems(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    dual = router("dual", 3, dual_stack=True)
    stage.look(dual)
    assert list(stage.said) == []
    stage.site = NO_SIX
    stage.look(dual)
    assert [one.code for one in stage.said] == ["no-next-hop"]


def test_the_report_says_which_problem_keeps_the_last_valid_settings(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE)
    stage.look(replace(ONE, vrf="missing"), replace(TWO, vrf="missing"))
    problems = stage.announcer.report().peer_problems
    assert {problem.peer: problem.keeps_last_valid for problem in problems} == {"one": True, "two": False}


def test_the_report_says_why_a_family_is_left_out(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE)
    stage.decide(WEB, web("2001:db8:9::7"))
    verdict = stage.announcer.report().services[WEB]["one"]
    assert (verdict.reason, verdict.filter_reasons) == ("FAMILY_NOT_CARRIED", ["FAMILY_NOT_CARRIED"])


async def test_the_metrics_and_the_report_show_each_session(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE, router("six", 4, address=ip_address("2001:db8:1::4")))
    stage.decide(WEB, web())
    stage.announcer.flush(all_decided=True)
    key = stage.announcer.peering_set.peerings[0].neighbor.key
    stage.supervisor.sessions.started()
    up = msgspec.structs.replace(key, local=ip_address("192.0.2.10"))
    stage.supervisor.sessions.handle(Negotiated(up, frozenset({Family.IPV4}), 90), 0.0)
    stage.supervisor.sessions.handle(StateChange(up, up=True), 0.0)
    registry = CollectorRegistry()
    registry.register(SessionMetrics(stage.announcer))
    lines = generate_latest(registry).decode().splitlines()
    for name in ("session_up", "announced_prefixes_total", "pending_prefixes_total", "updates_total"):
        assert f'metallb_bgp_{name}{{peer="192.0.2.1:179"}} 1.0' in lines
    assert 'metallb_bgp_acknowledged_prefixes_total{peer="192.0.2.1:179"} 0.0' in lines
    assert 'metallb_bgp_session_up{peer="[2001:db8:1::4]:179"} 0.0' in lines
    report = as_document(stage.announcer.report())
    assert {name: one["up"] for name, one in report["peers"].items()} == {"one": True, "six": False}
    assert report["services"][WEB]["one"]["prefixes"] == ["198.51.100.0/24"]


@pytest.mark.parametrize(
    ("bgp_type", "series"),
    [
        ("", ['metallb_bgp_opens_sent{peer="192.0.2.1:179"} 4.0']),
        ("frr", ['metallb_bgp_opens_sent{peer="192.0.2.1:179",vrf="default"} 4.0']),
        (
            "frr-k8s",
            [
                'metallb_bgp_opens_sent{peer="192.0.2.1:179",vrf="default"} 4.0',
                'frrk8s_bgp_opens_sent{peer="192.0.2.1",vrf="default"} 4.0',
            ],
        ),
    ],
)
async def test_message_counters_add_up_across_exabgp_restarts(tmp_path: Path, bgp_type: str, series: list[str]) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE)
    stage.announcer.flush(all_decided=True)
    key = stage.announcer.peering_set.peerings[0].neighbor.key
    neighbor = {
        "address": {"peer": str(key.peer), "local": "None"},
        "asn": {"local": key.local_as},
        "router-id": str(key.router_id),
    }
    event = {"exabgp": "", "type": "counters", "neighbor": neighbor, "counts": {"send-open": 2, "receive-open": 1}}
    for _ in range(2):
        stage.supervisor.sessions.started()
        stage.supervisor.sessions.handle(decode(json.dumps(event)), 0.0)
    registry = CollectorRegistry()
    registry.register(SessionMetrics(stage.announcer, bgp_type))
    assert [line for line in generate_latest(registry).decode().splitlines() if "opens_sent{" in line] == series


async def test_frr_mode_labels_an_ipv6_peer_without_brackets(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(router("six", 4, address=ip_address("2001:db8:1::4")))
    registry = CollectorRegistry()
    registry.register(SessionMetrics(stage.announcer, "frr"))
    assert 'metallb_bgp_session_up{peer="2001:db8:1::4:179",vrf="default"} 0.0' in generate_latest(registry).decode()


async def test_two_sessions_with_one_router_have_distinct_series(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE, router("twin", 1, source_address=ip_address("192.0.2.10")))
    registry = CollectorRegistry()
    registry.register(SessionMetrics(stage.announcer))
    lines = [line for line in generate_latest(registry).decode().splitlines() if line.startswith("metallb_bgp_session_up{")]
    assert len(lines) == len(set(lines)) == 2


async def test_the_end_of_a_session_shows_in_metrics_and_report_with_its_meaning(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE)
    stage.announcer.flush(all_decided=True)
    key, sessions = stage.announcer.peering_set.peerings[0].neighbor.key, stage.supervisor.sessions
    sessions.started()
    sessions.handle(StateChange(key, up=True), 0.0)
    sessions.handle(PeerNotification(key, True, 6, 2, "good night"), 1.0)
    sessions.handle(StateChange(key, up=False, reason="notification received (6,2)"), 1.0)
    stage.announcer.causes[PeerName("one")] = "it refuses connections"
    registry = CollectorRegistry()
    registry.register(SessionMetrics(stage.announcer))
    text, peer = generate_latest(registry).decode(), 'peer="192.0.2.1:179"'
    assert f"metallb_bgp_session_flaps_total{{{peer}}} 1.0" in text
    told = "Cease, Administrative Shutdown (6/2): the session was shut down by an administrator"
    assert f'metallb_bgp_last_notification{{code="6/2",meaning="{told}",{peer}}} 1.0' in text
    shown = as_document(stage.announcer.report().peers["one"])
    assert shown["notification"] == {"received": True, "meaning": told, "text": "good night"}
    assert (shown["reason"], shown["cause"]) == (f"the router sent NOTIFICATION {told}", "it refuses connections")


async def test_route_count_warning_is_emitted_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(announcer, "ROUTE_WARNING_THRESHOLD", 2)
    stage = Stage(tmp_path)
    stage.cluster = a_cluster(an_ad())
    stage.look(ONE, TWO)
    for host in range(1, 4):
        stage.decide(
            ServiceKey(f"default/{host}"), msgspec.structs.replace(web(f"198.51.100.{host}"), key=ServiceKey(f"default/{host}"))
        )
        stage.announcer.flush(all_decided=True)
    assert stage.many == [4]
