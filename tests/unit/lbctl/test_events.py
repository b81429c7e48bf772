"""Failover Events show the previous node and the outage, if a speaker recorded it."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from lbctl.__main__ import main
from lbctl.analysis.events import timeline
from lbctl.commands.events import render
from tests.support.lbctl.clusters import a_cluster, a_service, assigned, took_over


@pytest.mark.parametrize(
    ("status", "outage_s"),
    [
        (took_over("n2", 10.4), 0.7),
        (took_over("n1", 9.6, outage_s=0.0), 0.0),
        (took_over("n2", 10.9, outage_s=0.0), None),
        (took_over("n1", 8.0), None),
        (took_over("n2", 40.0), None),
        (took_over("n2", 10.4, "192.0.2.99"), None),
        (took_over("n3", 10.4), None),
        ({"component": "speaker", "node": "n2"}, None),
    ],
    ids=[
        "that move",
        "handed over",
        "handed on",
        "the one before",
        "a later one",
        "another address",
        "another node",
        "no report",
    ],
)
def test_move_includes_reported_outage(status: dict[str, Any], outage_s: float | None) -> None:
    facts = a_cluster(a_service(), assigned("n1", 0), assigned("n2", 10), assigned("n2", 20), statuses=(status,))
    first, move, again = timeline(facts)
    assert (first.moved_from, move.moved_from, again.moved_from) == ("", "n1", "")
    assert move.outage_s == outage_s


def test_move_message(capsys: pytest.CaptureFixture[str]) -> None:
    facts = a_cluster(a_service(), assigned("n1", 0), assigned("n2", 10), statuses=(took_over("n2", 10.4),))
    assert render(facts, "default/web", "wide") == 0
    assert "moved from n1, outage 0.7 s" in capsys.readouterr().out
    facts = a_cluster(a_service(), assigned("n1", 0), assigned("n2", 10), statuses=(took_over("n1", 9.6, outage_s=0.0),))
    assert render(facts, "default/web", "wide") == 0
    assert "moved from n1, no outage" in capsys.readouterr().out


def repeated(node, first, last):
    return assigned(node, last) | {"count": 2, "firstTimestamp": f"2026-01-01T00:00:{first:02}Z"}


@pytest.mark.parametrize(
    ("events", "moved_from"),
    [
        ([repeated("n1", 0, 20), assigned("n2", 10)], ["n1", "n2"]),
        ([repeated("n1", 0, 20), repeated("n2", 10, 30)], ["n2", "n1"]),
        ([assigned("n1", 0), repeated("n2", 10, 20)], ["", "n1"]),
        ([repeated("n1", 0, 20), assigned("n2", 10, "other")], ["", ""]),
    ],
    ids=["there and back", "and there again", "announced twice", "another Service"],
)
def test_a_repeated_event_does_not_hide_a_move(events, moved_from):
    assert [event.moved_from for event in timeline(a_cluster(a_service(), *events))] == moved_from


@pytest.mark.parametrize(
    ("age_s", "output", "shown"),
    [
        (-3, "text", "0s"),
        (45, "text", "45s"),
        (200, "text", "3m20s"),
        (7205, "text", "2h"),
        (101_000, "text", "1d4h"),
        (45, "wide", "2026-01-01T00:00:00Z"),
    ],
)
def test_events_show_ages_and_with_wide_output_times(age_s, output, shown, capsys):
    facts = replace(a_cluster(a_service(), assigned("n1", 0)), read_at=1767225600 + age_s)
    render(facts, "", output)
    assert capsys.readouterr().out.splitlines()[1].split()[0] == shown


@pytest.mark.parametrize(
    ("flags", "namespaces"),
    [
        ("", {"default", "shop"}),
        ("-n shop", {"shop"}),
        ("-n shop -A", {"default", "shop"}),
        ("-n hop", set()),
        ("-n metallb-system", set()),
    ],
)
def test_a_given_namespace_selects_its_events(flags, namespaces, capsys, monkeypatch):
    in_shop = assigned("n1", 5) | {"involvedObject": {"kind": "Service", "namespace": "shop", "name": "web"}}
    monkeypatch.setattr("lbctl.facts.collect.collect_facts", lambda *_: a_cluster(assigned("n1"), in_shop))
    assert main(["events", "-o", "json", *flags.split()]) == 0
    assert {event["object"] for event in json.loads(capsys.readouterr().out)} == {f"Service {name}/web" for name in namespaces}
