"""lbctl names a bad link or a starved speaker, and blames no other node for it."""

import pytest

from lbctl.analysis.doctor.probes import Probe, evaluate, plan
from lbctl.analysis.nodes import node_health
from memberlist import Starved
from speaker.decide.health import UNRELIABLE_LINK, NodeHealth
from speaker.health import status
from speaker.health.link import impairments
from tests.support.lbctl.clusters import a_cluster, a_service, announced, endpoints
from tests.support.lbctl.statuses import speaker

OWN_LOSS = impairments.own_loss(0.5)
UNLOCATED_LOSS = impairments.unlocated_loss(0.5, ["n3"])
PROBE = Probe("default/web", "192.0.2.10", 80, "n1")
NO_ARP_REPLY = {"replies": [], "all_known": True, "connection": None}
TIMEOUT = {"replies": [{"mac": "02:00:00:00:00:01", "node": "n1"}], "all_known": True, "connection": {"said": "nothing"}}


def with_impaired_n2(kind, impairment, *, responds=True, pod_on="n1"):
    faults = (UNRELIABLE_LINK,) if impairment.ranks_last else ()
    common = {"health": status.write({"n2": NodeHealth(faults)}), "probes": {"ever_answered": True}}
    statuses = [speaker("n3") | common]
    if responds:
        statuses.append(speaker("n2") | common | {"impairments": {kind: impairment._asdict()}})
    return a_cluster(a_service(), announced("n1"), endpoints("web", pod_on), statuses=tuple(statuses))


@pytest.mark.parametrize(
    ("kind", "impairment", "code", "is_warning"),
    [
        ("PacketLoss", OWN_LOSS, "LB180", False),
        ("PacketLoss", UNLOCATED_LOSS, "LB180", True),
        ("LinkFlapping", impairments.OWN_FLAPPING, "LB180", False),
        ("SpeakerStarved", impairments.of_starvation(Starved(0.5)), "LB181", True),
    ],
)
def test_an_impairment_is_one_finding_with_its_remedy(kind, impairment, code, is_warning):
    facts = with_impaired_n2(kind, impairment)
    (finding,) = node_health.findings(facts)
    assert (finding.code, finding.advisory, finding.remedy) == (code, is_warning, impairment.remedy)
    assert "n2" in finding.text
    assert kind in node_health.summary("n2", facts)


def test_a_lossy_node_is_named_although_its_speaker_does_not_respond():
    (finding,) = node_health.findings(with_impaired_n2("PacketLoss", OWN_LOSS, responds=False))
    assert "n2 is unhealthy: UnreliableLink" in finding.text


def test_a_lossy_node_probes_only_if_no_other_can():
    facts = with_impaired_n2("PacketLoss", OWN_LOSS)
    assert plan(facts, ["n1", "n2", "n3"]).probes.keys() == {"n3"}
    assert plan(facts, ["n1", "n2"]).probes.keys() == {"n2"}


@pytest.mark.parametrize(
    ("prober", "pod_on", "result", "codes"),
    [
        ("n2", "n1", NO_ARP_REPLY, []),
        ("n2", "n1", TIMEOUT, []),
        ("n3", "n2", TIMEOUT, []),
        ("n3", "n2", NO_ARP_REPLY, ["LB070"]),
        ("n3", "n1", TIMEOUT, ["LB072"]),
    ],
)
def test_silence_counts_only_if_the_probe_crossed_no_lossy_link(prober, pod_on, result, codes):
    facts = with_impaired_n2("PacketLoss", UNLOCATED_LOSS, pod_on=pod_on)
    outcome = evaluate(facts, [(prober, PROBE, result)])
    assert [warning.code for warning in outcome.warnings] == codes
