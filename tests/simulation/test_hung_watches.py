"""Redirects follow the speaker's watch in place of kube-proxy's. Either can hang while a node is avoided."""

import asyncio

import pytest

from tests.support.losses.allowed_losses import Traffic
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.run import run_script

NODES = ("n1", "n2", "n3")
IP = story.Ip(host=65, mode="layer2", policy="Cluster", workloads=("web",))
LAYOUT = story.Layout(nodes=3, recommended=True, ips=(IP,), web_on=NODES, inside_clients=("n1",))
DEAD_NODE_S = 1.5

overrides_kube_proxy = pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="a speaker cannot tell a hung watch from a quiet one before it times out"
)


def lost_s(script, traffic):
    outcome = run_script(LAYOUT, script, seed=0)
    return sum(failure.weight_s for failure in outcome.failures if failure.traffic is traffic)


async def delete_a_pod_unseen(stage):
    await asyncio.sleep(6)
    stall = story.StallWatches(node="n1", seconds=30)
    await asyncio.gather(stage.play(stall), stage.play(story.ToggleWebPod(node="n2")))


def test_a_cluster_ip_avoids_a_marked_pod_while_the_watch_of_kube_proxy_hangs():
    async def script(stage):
        nodes = stage.cluster.nodes
        nodes["n1"].kube_proxy.informer.is_watching = False
        stage.cluster.power_off(nodes["n3"])
        await asyncio.sleep(45)

    assert lost_s(script, Traffic.CLUSTER_IP) <= DEAD_NODE_S


@overrides_kube_proxy
def test_a_cluster_ip_leaves_a_deleted_pod_while_a_dead_node_is_avoided():
    async def script(stage):
        stage.cluster.power_off(stage.cluster.nodes["n3"])
        await delete_a_pod_unseen(stage)

    assert lost_s(script, Traffic.CLUSTER_IP) <= DEAD_NODE_S


def test_an_external_ip_leaves_a_deleted_pod_while_a_booted_node_is_avoided():
    async def script(stage):
        await stage.play(story.Reboot(node="n3", seconds=6))
        await delete_a_pod_unseen(stage)

    assert lost_s(script, Traffic.NEW_CONNECTION) <= DEAD_NODE_S
