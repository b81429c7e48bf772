"""A server and one agent have no majority. They keep each other's Pods ready, and still protect the clients of cluster IPs."""

import pytest

from tests.support.losses.allowed_losses import Traffic
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.story import Ip, Layout, Partition, PowerOff, Reboot, Story

IPS = (
    Ip(host=65, mode="layer2", policy="Local", workloads=("ingress",)),
    Ip(host=66, mode="layer2", policy="Cluster", workloads=("dns",)),
)


def play(event, inside_clients):
    layout = Layout(nodes=2, recommended=True, ips=IPS, inside_clients=inside_clients, control_plane=("n1",))
    outcome = run_story(Story(seed=1, sequential=event.disruption is not None, layout=layout, events=(event,)))
    assert not [line for line in outcome.timeline if "pods_marked_not_ready" in line.text]
    return outcome


@pytest.mark.parametrize(
    "event", [Reboot(node="n1", seconds=150), PowerOff(node="n1", seconds=30, embedded_s=2)], ids=["power cut", "reboot"]
)
def test_two_tiers_lose_at_most_three_seconds_with_the_server(event):
    outcome = play(event, inside_clients=("n2",))
    failed_at = [failure.at for failure in outcome.failures]  # At either tier.
    assert max(failed_at) - min(failed_at) <= 3
    assert not outcome.findings


def test_in_a_partition_both_nodes_use_their_own_pods_for_cluster_ips():
    outcome = play(Partition(nodes=("n2",), seconds=30), inside_clients=("n1", "n2"))
    lost_s = sum(failure.weight_s for failure in outcome.failures if failure.traffic is Traffic.CLUSTER_IP)
    assert lost_s <= 1.5
    assert not outcome.findings
