"""A node whose kube-proxy is healthy, but slow to write its first rules, attracts no traffic until it has them."""

import asyncio
import math

import pytest

from speaker.health.service_proxy.proxy_client import HEALTHZ_PORT, METRICS_PORT
from tests.support.marks import long
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.scripts.controls import Controls
from tests.support.simulated_cluster.story import Ip, Layout

BOTH_PORTS = [HEALTHZ_PORT, METRICS_PORT]
RETURN_S = 25
"""From the sync until the node has its traffic back. It includes the hold-down after failed probes."""


def layout(*, recommended: bool, nodes: int = 3, health_port: bool = True) -> Layout:
    ips = []
    for mode in ("layer2", "bgp"):
        for policy in ("Cluster", "Local"):
            for direct in (False, recommended):
                ips.append(Ip(host=70 + len(ips), mode=mode, policy=policy, workloads=("dns",), direct=direct))
    return Layout(nodes=nodes, recommended=recommended, ips=tuple(ips), proxy_health_port=health_port)


@pytest.mark.parametrize("recommended", [pytest.param(False, marks=long), True])
@pytest.mark.parametrize(
    ("nodes", "ports", "late_s", "first_sync_s", "shares_kernel"),
    [
        pytest.param(3, BOTH_PORTS, 0, 12, True, id="in a container"),
        pytest.param(3, [HEALTHZ_PORT], 3, 9, False, id="no metrics"),
        pytest.param(3, [HEALTHZ_PORT], 0, 15, False, id="no metrics, and healthy before the speaker starts", marks=long),
        pytest.param(3, [], 0, 20, False, id="another proxy", marks=long),
        pytest.param(3, BOTH_PORTS, 5, 3, False, id="a little slow", marks=long),
        pytest.param(2, BOTH_PORTS, 0, 50, False, id="very slow, one of two", marks=long),
    ],
)
def test_a_slow_first_sync_fails_no_request(recommended, nodes, ports, late_s, first_sync_s, shares_kernel):
    async def script(stage):
        cluster = stage.cluster
        node = cluster.nodes["n2"]
        await node.kubelet.shut_down()
        cluster.power_off(node)
        await asyncio.sleep(10)
        stage.outcome.failed.clear()
        stage.world.timeline.clear()

        cluster.boot(node, late_s)
        node.kube_proxy.first_sync_s = first_sync_s
        node.kube_proxy.own_ports = ports
        if shares_kernel:
            node.booted_at = -math.inf  # A node in a container has its host's uptime, which shows no boot.
        await asyncio.sleep(late_s + first_sync_s)
        router = cluster.pools["bgp"].router
        controls = Controls(stage)
        assert await stage.world.until(lambda: controls.lines("node_healthy", "n2"), RETURN_S)
        await asyncio.sleep(3)
        assert all(node in hops for hops in router.next_hops.values())
        assert controls.lines("first_garp_sent", "n2")
        assert not stage.outcome.failed

    site = layout(recommended=recommended, nodes=nodes, health_port=bool(ports))
    assert not run_script(site, script, flags=["--preempt-delay=0"]).findings  # The delay would hide an early return.


@pytest.mark.parametrize("ports", [BOTH_PORTS, [HEALTHZ_PORT]], ids=["metrics", "no metrics"])
def test_a_speaker_that_is_replaced_soon_after_a_boot_does_not_wait(ports):
    async def script(stage):
        controls = Controls(stage)
        node = controls.node("n2")
        node.booted_at = stage.world.now - 60
        node.kube_proxy.own_ports = ports
        await controls.delete_speaker(node)
        await controls.start_speaker(node)
        await controls.wait_for_pods()
        assert not controls.lines("KubeProxyStarting")

    assert not run_script(layout(recommended=False), script).findings
