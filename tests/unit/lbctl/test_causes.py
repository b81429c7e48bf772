"""lbctl names the cause that it can see of a speaker that does not work, and guesses at a firewall only without one."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from config import bgp_sessions
from lbctl.analysis.doctor.checks import run_checks
from lbctl.commands import doctor, explain, members, status
from lbctl.facts.api import parse_daemon
from lbctl.facts.model import Event, Facts
from tests.support.lbctl.clusters import ADDRESS, a_node, a_pod, an_object, announced
from tests.support.lbctl.statuses import speaker
from tests.unit.lbctl.faults import FAULTS, cluster_with, view
from tests.unit.lbctl.situations import ETH

Object = dict[str, Any]
SILENT = {"type": "Ready", "status": "Unknown", "message": "Kubelet stopped posting node status."}
NO_CNI = {"type": "Ready", "status": "False", "message": "cni plugin not initialized"}
READY = {"type": "Ready", "status": "True"}
MAJORITY = tuple(
    speaker(name, announcing=name == "n1", winner="n1", addresses=[ADDRESS]) | view("alive", "alive", "dead")
    for name in ("n1", "n2")
)


def nodes(condition: Object = READY, address: str = "192.0.2.103", kind: str = "InternalIP") -> list[Object]:
    """Three nodes; n3 has this condition and address."""
    third = {"conditions": [condition], "addresses": [{"type": kind, "address": address}]}
    first, second = a_node("n1"), a_node("n2")
    second["status"]["conditions"] = [READY]
    return [first, second, a_node("n3") | {"status": third}]


def pods(third: Object) -> list[Object]:
    return [a_pod("controller", "n1"), a_pod("speaker", "n1"), a_pod("speaker", "n2"), third]


def alone(gossip: Object | None = None, **more: Any) -> Object:
    """The /status of n3, which has lost the others and announces the IP too."""
    own = view("dead", "dead", "alive")["gossip"] | {"address": "192.0.2.103"} | (gossip or {})
    return speaker("n3", announcing=True, winner="n3", addresses=[ADDRESS]) | {"gossip": own} | more


def unbound(errno: str, text: str) -> Object:
    error = {"errno": errno, "message": f"memberlist cannot bind 192.0.2.103:7946: {text}"}
    waiting = speaker("n3", reason="WAITING_FOR_MEMBERS", detail=error["message"], winner="n3")
    return waiting | {"gossip": {"members": [], "address": "192.0.2.103", "bind_error": error}}


def failing(component: str, **container: Any) -> Object:
    pod = a_pod(component, "n3", ready=False)
    pod["status"]["containerStatuses"] = [{"name": component, **container}]
    return pod


def crashing(component: str, **ended: Any) -> Object:
    return failing(component, state={"waiting": {"reason": "CrashLoopBackOff"}}, lastState={"terminated": ended})


def pending(*, pinned: bool = True) -> Object:
    pod = a_pod("speaker", "", ready=False)
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n3"]}]}] if pinned else []
    pod["spec"]["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}
    pod["status"] = {"conditions": [{"type": "PodScheduled", "status": "False", "message": "1 node(s) didn't have free ports"}]}
    return pod


def with_third(*documents: Object, own: Object | None = None) -> Facts:
    """A cluster in which n1 and n2 have lost n3, whose speaker reports `own` or does not answer."""
    return cluster_with(*documents, statuses=(*MAJORITY, *([own] if own else [])))


def marked(facts: Facts, ago_s: int, node: str = "n3") -> Facts:
    """The cluster some time after fast failover has marked a node's Pods."""
    note = "2 of 3 speakers cannot reach this node. Marked not ready: default/web-1"
    event = Event("2026-01-01T00:00:00Z", f"Node {node}", "Warning", "PodsMarkedNotReady", note)
    return replace(facts, events=(event,), read_at=1767225600 + ago_s)


UNREADY = pods(a_pod("speaker", "n3", ready=False))
UNPLUGGED = {"eth0": ETH | {"carrier": False}, "wg0": ETH | {"subnets": ["198.51.100.0/24"]}}
CAUSES: dict[str, tuple[str, str, Facts]] = {
    "a dead node": ("LB057", "n3 is NotReady: Kubelet stopped posting", with_third(*nodes(SILENT), *UNREADY)),
    "a node that has just died": ("LB057", "n3 answers neither", replace(with_third(), silent=frozenset({"n3"}))),
    "a dead node that lbctl did not query": ("LB057", "2 of 3 speakers cannot reach", marked(with_third(), 5)),
    "a dead node behind the NAT of another": (
        "LB057",
        "n3 is NotReady",
        with_third(*nodes(SILENT, "192.0.2.102", "ExternalIP"), *UNREADY),
    ),
    "a renamed node": ("LB058", "node n2 now has its address", with_third(*nodes(SILENT, "192.0.2.102"), *UNREADY)),
    "another address while running": (
        "LB059",
        "n3 is cut off: its address 192.0.2.103 is on no interface",
        with_third(own=alone({"lost_address": "its address 192.0.2.103 is on no interface"})),
    ),
    "another address after a boot": (
        "LB059",
        "on n3, memberlist cannot bind 192.0.2.103",
        with_third(*UNREADY, own=unbound("EADDRNOTAVAIL", "Cannot assign requested address")),
    ),
    "a pulled cable": ("LB073", "eth0 of node n3 has no carrier", with_third(own=alone(interfaces=UNPLUGGED))),
    "a port in use": (
        "LB061",
        "Address already in use",
        with_third(*nodes(NO_CNI), *UNREADY, own=unbound("EADDRINUSE", "Address already in use")),
    ),
    "another key": ("LB053", "n3 has another key", with_third(own=alone({"other_key": {"n3": "n3 has another key"}}))),
    "a speaker that exits": (
        "LB054",
        "exited with status 1 (Error): speaker: unknown flag",
        with_third(*pods(crashing("speaker", exitCode=1, reason="Error", message="starting\nspeaker: unknown flag\n"))),
    ),
    "too little memory": ("LB054", "(OOMKilled)", with_third(*pods(crashing("speaker", exitCode=137, reason="OOMKilled")))),
    "an image that one node lacks": (
        "LB054",
        "container speaker waits: ErrImageNeverPull",
        with_third(*pods(failing("speaker", state={"waiting": {"reason": "ErrImageNeverPull"}}))),
    ),
    "a Pod that is not scheduled": ("LB054", "(n3) is not ready: it cannot be scheduled", with_third(*pods(pending()))),
    "a speaker that has lost a BGP session": (
        "LB054",
        "no session with BGPPeer tor",
        with_third(*UNREADY, own=speaker("n3") | {"gossip": {"members": []}, "not_ready": "no session with BGPPeer tor"}),
    ),
    "a speaker without the API server": (
        "LB054",
        "it cannot list Service",
        with_third(*UNREADY, own=speaker("n3") | {"gossip": {"members": []}, "world": {"waiting_for": ["Service"]}}),
    ),
}


@pytest.mark.parametrize("case", CAUSES)
def test_a_visible_cause_is_named_and_nothing_is_guessed(case: str, capsys: pytest.CaptureFixture[str]) -> None:
    code, words, facts = CAUSES[case]
    for render in (lambda: doctor.render(facts, "text", before=False), lambda: status.render(facts, "wide")):
        assert render() == 1
        said = " ".join(capsys.readouterr().out.split())
        assert (code in said, words in said, "LB055" in said, "UDP port 7946" in said) == (True, True, False, False), said
    assert members.render(facts, "text") == 1
    assert words in " ".join(capsys.readouterr().out.split())


def explained(facts: Facts, capsys: pytest.CaptureFixture[str]) -> list[Object]:
    explain.render(facts, "web", "default", "json")
    return list(json.loads(capsys.readouterr().out)["findings"])


@pytest.mark.parametrize("case", ["another address while running", "a pulled cable", "another key"])
def test_explain_names_the_cause_of_two_owners(case: str, capsys: pytest.CaptureFixture[str]) -> None:
    code, _, facts = CAUSES[case]
    found = explained(facts, capsys)
    assert [one["code"] for one in found] == ["LB041", code]
    assert "7946" not in str(found)


def test_the_only_speaker_cannot_bind_its_port(capsys: pytest.CaptureFixture[str]) -> None:
    own = (a_node("n3"), a_pod("controller", "n3"), a_pod("speaker", "n3", ready=False), announced("n1", "other"))
    facts = cluster_with(*own, statuses=(unbound("EADDRINUSE", "Address already in use"),))
    facts = replace(facts, layer2=())
    assert [one["code"] for one in explained(facts, capsys)] == ["LB036", "LB061"]
    results = {one.claim: one.status for one in run_checks(facts)}
    assert results["the ports 7946 and 179 are free on the nodes"] == results["speakers hear each other"] == "FAIL"


@pytest.mark.parametrize(
    "facts",
    [
        with_third(own=alone()),
        with_third(*nodes(NO_CNI), own=alone()),
        with_third(own=alone({"address": "198.51.100.3"}, interfaces=UNPLUGGED)),
    ],
    ids=["nothing else is wrong", "a missing CNI does not stop memberlist", "memberlist does not use the dead link"],
)
def test_without_a_visible_cause_the_firewall_is_called_a_guess(facts: Facts, capsys: pytest.CaptureFixture[str]) -> None:
    first, *guesses = explained(facts, capsys)
    assert (first["code"], {one["code"] for one in guesses}) == ("LB041", {"LB055"})
    assert all("guess" in one["remedy"] and "7946" in one["remedy"] for one in guesses)


@pytest.mark.parametrize(
    "facts",
    [marked(with_third(), 600), marked(with_third(), 5, "n2"), marked(with_third(own=alone()), 5)],
    ids=["an earlier outage", "another node", "the speaker answers"],
)
def test_an_event_of_fast_failover_does_not_always_mean_a_dead_node(facts: Facts) -> None:
    (result,) = (one for one in run_checks(facts) if one.claim == "speakers hear each other")
    assert {one.code for one in result.findings} == {"LB055"}


@pytest.mark.parametrize("silent", [frozenset(), frozenset({"n2"})], ids=["it answers lbctl", "it is too slow for lbctl"])
def test_a_suspicion_is_no_failure(silent: frozenset[str]) -> None:
    views = tuple(speaker(node) | view("alive", "suspect", "alive") for node in ("n1", "n3"))
    facts = replace(cluster_with(statuses=views), silent=silent)
    assert [finding for result in run_checks(facts) for finding in result.findings] == []
    assert members.render(facts, "json") == 0


def test_a_dead_node_does_not_hide_a_firewall_between_the_others() -> None:
    apart = (speaker("n1") | view("alive", "dead", "dead"), speaker("n2") | view("dead", "alive", "dead"))
    facts = cluster_with(*nodes(SILENT), *UNREADY, statuses=apart)
    (result,) = (one for one in run_checks(facts) if one.claim == "speakers hear each other")
    assert [one.code for one in result.findings] == ["LB057", "LB055", "LB055"]


def test_a_dead_node_is_not_blamed_for_a_service_without_endpoints(capsys: pytest.CaptureFixture[str]) -> None:
    dead = with_third(*nodes(SILENT), *UNREADY)
    facts = replace(FAULTS["no Pod is ready"][1], nodes=dead.nodes, daemons=dead.daemons, layer2=())
    assert [one["code"] for one in explained(facts, capsys)] == ["LB012"]


def test_the_router_is_not_blamed_for_the_session_of_a_dead_node() -> None:
    metadata = {"labels": {"metallb.io/node-name": "n3"}, "annotations": bgp_sessions.write({"tor": True})}
    documents = an_object("BGPPeer", "tor", spec={}), an_object("ConfigurationState", "speaker-n3", metadata=metadata)
    facts = with_third(*nodes(SILENT), *UNREADY, *documents)
    (result,) = (one for one in run_checks(facts) if one.claim == "BGP sessions are up")
    assert [one.code for one in result.findings] == ["LB057"]


@pytest.mark.parametrize(
    ("documents", "words"),
    [
        ((*nodes(SILENT), a_pod("controller", "n3", ready=False)), "node n3 is NotReady"),
        ((crashing("controller", exitCode=1, message="controller: unknown flag"),), "controller: unknown flag"),
    ],
)
def test_a_controller_that_is_not_ready_has_its_cause(documents: tuple[Object, ...], words: str) -> None:
    found = [one for result in run_checks(cluster_with(*documents)) for one in result.findings if one.code == "LB050"]
    assert [words in one.text for one in found] == [True]


@pytest.mark.parametrize(("pinned", "pod"), [(True, "speaker-"), (False, "")])
def test_members_lists_no_node_without_a_name(*, pinned: bool, pod: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert members.render(with_third(*pods(pending(pinned=pinned))), "json") == 1
    listed = json.loads(capsys.readouterr().out)
    assert [(one["node"], one["pod"]) for one in listed] == [("n1", "speaker-n1"), ("n2", "speaker-n2"), ("n3", pod)]


@pytest.mark.parametrize("registry", ["localhost", "example.org"])
def test_only_an_image_without_a_registry_must_be_loaded(registry: str) -> None:
    pod = failing("controller", state={"waiting": {"reason": "ImagePullBackOff"}})
    pod["spec"]["containers"] = [{"name": "controller", "image": f"{registry}/metallb-py:1"}]
    assert ("make deploy" in parse_daemon(pod).problem) == (registry == "localhost")
