"""A preempt delay is shown and predicted, but is no fault."""

import json

import pytest

from lbctl.analysis.nodes import node_health
from lbctl.analysis.planners.prediction import predict
from lbctl.commands import members
from speaker.decide.health import UNKNOWN_END, NodeHealth, PreemptDelay, PreemptState
from speaker.health import status
from tests.support.lbctl.statuses import speaker
from tests.support.status_documents import as_document
from tests.unit.lbctl.faults import cluster_with, view

NODES = ("n1", "n2", "n3")
NOW = 1000
AFTER_BOOT = PreemptDelay(PreemptState.AFTER_BOOT, NOW + 23, covers_routes=True)


def waiting(delays, responding=NODES):
    """The clocks of the nodes without a delay are a minute behind."""
    health = {node: NodeHealth(preempt_delay=delays.get(node)) for node in NODES}
    probes = {"paths": [{"node": node, "network": "", "state": "working", "passes": True} for node in NODES]}
    statuses = []
    for node in responding:
        written = status.write(health, NOW if node in delays else NOW - 60)
        statuses.append(speaker(node) | view("alive", "alive", "alive") | {"health": as_document(written), "probes": probes})
    return cluster_with(statuses=tuple(statuses))


@pytest.mark.parametrize(
    ("delay", "responding", "seconds", "text"),
    [
        (AFTER_BOOT, NODES, 23, "OK, preempt delay 23 s"),
        (AFTER_BOOT, ("n1", "n3"), None, "OK, preempt delay"),
        (PreemptDelay(PreemptState.BOOTING, UNKNOWN_END), NODES, None, "OK, preempt delay"),
    ],
)
def test_members_shows_the_seconds_that_the_nodes_own_speaker_reports(delay, responding, seconds, text, capsys):
    facts = waiting({"n2": delay}, responding)
    assert members.render(facts, "text") == 0
    assert capsys.readouterr().out.splitlines()[2].endswith(text)
    members.render(facts, "json")
    settled, returned, _ = json.loads(capsys.readouterr().out)
    assert settled["preempt_delay"] is None
    assert (returned["health"], returned["preempt_delay"]["seconds_left"]) == ("OK", seconds)


def test_explain_notes_the_delay():
    notes = node_health.service_notes("default/web", waiting({"n2": AFTER_BOOT}))
    assert notes == {"n2": "in its preempt delay after a boot, 23 s left"}


def test_a_waiting_node_is_predicted_to_rank_last():
    usual_winner = predict(waiting({})).elected["default/web"].winner
    facts = waiting({usual_winner: AFTER_BOOT})
    assert node_health.health(facts)[usual_winner].preempt_delay == AFTER_BOOT
    assert predict(facts).elected["default/web"].ranking[-1] == usual_winner
