"""Detecting convergence from the speakers' /status."""

from __future__ import annotations

from typing import Any

import pytest

from lab.observation.daemons import converged, settled_owner
from speaker.decide.health import Check, Fault, NodeHealth
from speaker.health import status as health_status

NODES = frozenset({"n1", "n2"})


def speaker_status(node: str, *announced: str, **changed: Any) -> dict[str, Any]:
    """Return the /status of a speaker that announces some of two Services; overrides go into `plan` or `gossip`."""
    members = [{"name": name, "state": "alive"} for name in changed.pop("members", NODES)]
    services = {name: {"announcing": name in announced} for name in ("a", "b")}
    plan = {"services": services, "pending": 0, "handover": {}} | changed
    return {"component": "speaker", "node": node, "gossip": {"members": members}, "plan": plan}


def test_settled_when_every_service_has_one_owner() -> None:
    found = [{"component": "controller"}, speaker_status("n1", "a"), speaker_status("n2", "b")]
    assert converged(found, NODES)
    assert (settled_owner(found, "a", NODES), settled_owner(found, "c", NODES)) == ("n1", None)


@pytest.mark.parametrize(
    "second",
    [
        speaker_status("n2"),
        speaker_status("n2", "a", "b"),
        speaker_status("n2", "b", members=["n2"]),
        speaker_status("n2", "b", pending=3),
        speaker_status("n2", "b", handover={"192.0.2.1": "n1"}),
        speaker_status("n3", "b"),
    ],
    ids=["no owner", "two owners", "a member is missing", "still deciding", "still handing over", "another node's"],
)
def test_not_settled_while_speakers_disagree_or_are_busy(second: dict[str, Any]) -> None:
    assert not converged([speaker_status("n1", "a"), second], NODES)


@pytest.mark.parametrize(
    ("node", "check", "owner"),
    [("n2", Check.KUBE_PROXY_STARTING, None), ("n3", Check.KUBE_PROXY_STARTING, "n1"), ("n2", Check.NODE_DRAINING, "n1")],
)
def test_no_owner_is_settled_while_a_booted_node_waits_for_kube_proxy(node, check, owner) -> None:
    health = health_status.write({node: NodeHealth((Fault(check),))})
    found = [speaker_status("n1", "a", "b") | {"health": health}, speaker_status("n2")]
    assert settled_owner(found, "a", NODES) == owner
