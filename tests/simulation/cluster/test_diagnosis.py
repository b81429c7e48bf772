"""The comparison of lbctl with the simulated truth objects when the two differ."""

import pytest

from tests.support.simulated_cluster.run import run_script, run_story
from tests.support.simulated_cluster.story import Ip, Layout, RemoveNode, Story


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
