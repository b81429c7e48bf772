"""The comparison of lbctl with the simulated truth objects when the two differ."""

import pytest

from lbctl.facts.statuses import decode
from tests.support.lbctl.sites import SiteBuilder
from tests.support.simulated_cluster import diagnosis
from tests.support.simulated_cluster.run import run_script, run_story
from tests.support.simulated_cluster.story import Ip, Layout, RemoveNode, Story
from tests.support.status_documents import as_document


def poison_the_neighbor_cache(stage):
    neighbors = stage.clients.neighbors
    for ip, owner in neighbors.items():
        neighbors[ip] = next(node for node in stage.cluster.nodes.values() if node is not owner)


def drop_a_session_unnoticed(stage):
    stage.cluster.pools["bgp"].router.end_session(stage.cluster.nodes["n1"])


def kill_the_pods_unnoticed(stage):
    for pod in stage.cluster.control_plane.pods_of("dns"):
        pod.container.kill()


def kill_the_controller(stage):
    stage.cluster.controller.kill()


@pytest.mark.parametrize(
    ("mode", "sabotage", "symptom"),
    [
        ("layer2", poison_the_neighbor_cache, "lbctl explain names the wrong nodes"),
        ("bgp", drop_a_session_unnoticed, "lbctl explain names the wrong nodes"),
        ("layer2", kill_the_pods_unnoticed, "lbctl doctor passes a Service that no node serves"),
        ("layer2", kill_the_controller, "lbctl doctor fails a healthy cluster with LB050"),
    ],
)
def test_a_difference_is_a_finding(mode, sabotage, symptom):
    async def script(stage):
        stage.check_diagnosis()
        assert not stage.outcome.findings
        sabotage(stage)
        stage.check_diagnosis()

    layout = Layout(nodes=3, recommended=False, ips=(Ip(host=70, mode=mode, policy="Cluster", workloads=("dns",)),))
    assert list(run_script(layout, script).findings) == [symptom]


@pytest.mark.parametrize(
    ("mode", "web_on"),
    [("layer2", ("n3",)), ("bgp", ("n3",)), ("layer2-second", ("n1", "n3"))],
)
def test_doctor_reports_a_service_whose_last_serving_node_was_removed(mode, web_on):
    ip = Ip(host=70, mode=mode, policy="Local", workloads=("web",))
    layout = Layout(nodes=3, recommended=False, ips=(ip,), web_on=web_on, second_network=("n2", "n3"))
    removal = Story(seed=0, layout=layout, events=(RemoveNode(node="n3"),), sequential=True)
    assert not run_story(removal).findings


def differences(built, real, path=""):
    """Yield the fields that a real document lacks, or for which it has a value where the built one has none."""
    for key, value in built.items():
        if key not in real or (value is None and real[key] is not None):
            yield f"{path}{key}"
        elif isinstance(value, dict):
            yield from differences(value, real[key], f"{path}{key}.")


def test_the_unit_tests_of_lbctl_start_from_the_status_of_a_real_speaker():
    documents = []

    async def script(stage):
        documents.extend(diagnosis.snapshot(stage.cluster).status_documents)

    ip = Ip(host=70, mode="layer2", policy="Cluster", workloads=("dns",))
    run_script(Layout(nodes=3, recommended=True, ips=(ip,)), script)
    real = documents[0]
    built = SiteBuilder().statuses["n1"]
    with_defaults = as_document(decode(built).status)
    assert built.keys() == real.keys()
    assert {*differences(built, real), *differences(with_defaults, real)} == set()
