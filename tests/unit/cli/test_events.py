"""Failover Events show the previous node and the outage, if a speaker recorded it."""

from __future__ import annotations

from typing import Any

import pytest

from cli.analysis.events import timeline
from cli.commands.events import render
from tests.unit.cli.clusters import a_cluster, a_service, assigned, took_over


@pytest.mark.parametrize(
    ("status", "outage_s"),
    [
        (took_over("n2", 10.4), 0.7),
        (took_over("n1", 9.6, outage_s=0.0), 0.0),
        (took_over("n2", 40.0), None),
        (took_over("n2", 10.4, "192.0.2.99"), None),
        (took_over("n3", 10.4), None),
        ({"component": "speaker", "node": "n2"}, None),
    ],
    ids=["that move", "handed over", "a later one", "another address", "another node", "an older speaker"],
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
