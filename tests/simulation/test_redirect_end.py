"""A redirect to another Pod ends completely when the lost Pod returns, and resets nothing before."""

import asyncio

import pytest

from tests.support.simulated_cluster.ingress import Upstream
from tests.support.simulated_cluster.packet_path import Loss
from tests.support.simulated_cluster.plan import INGRESS
from tests.support.simulated_cluster.scripts.controls import run
from tests.support.simulated_cluster.story import Ip, Layout

LAYOUT = Layout(nodes=3, recommended=True, ips=(Ip(host=65, mode="layer2", policy="Local", workloads=(INGRESS,)),))
PROMISED_S = 10


def open_pool(controls):
    """Return connections from the ingress controller on n1 to its backends, in both families."""
    (ingress,) = controls.cluster.control_plane.pods_of(INGRESS, controls.node("n1"))
    pool = [Upstream(ingress.container, version) for version in (4, 6) * 20]
    assert losses(pool) == {None}
    return pool


def losses(pool):
    return {upstream.send().loss for upstream in pool}


async def silence_n3(controls):
    """Return the connections from before, and some that were redirected."""
    await controls.wait_for_pods()
    await asyncio.sleep(60)
    older = open_pool(controls)
    controls.set_silent(controls.node("n3"), silent=True)
    await controls.wait_for(lambda: "inet" in controls.node("n1").tables)
    return older, [upstream for upstream in open_pool(controls) if upstream.redirected_from]


@pytest.mark.parametrize("restarts", [False, True])
def test_only_the_redirected_connections_are_reset_after_a_pause(restarts):
    async def script(controls):
        older, redirected = await silence_n3(controls)
        deadline = controls.world.now + PROMISED_S
        controls.set_silent(controls.node("n3"), silent=False)
        if restarts:
            await controls.kill_speaker(controls.node("n1"))
            await controls.start_speaker(controls.node("n1"))
        await asyncio.sleep(deadline - controls.world.now)
        assert losses(redirected) == {Loss.FORGOTTEN}
        assert losses(older) == {None}

    run(LAYOUT, script)


def test_redirected_connections_outlast_the_rules_until_the_node_returns():
    async def script(controls):
        _, redirected = await silence_n3(controls)
        await controls.wait_for(lambda: "inet" not in controls.node("n1").tables)
        await asyncio.sleep(PROMISED_S)
        assert losses(redirected) == {None}
        controls.set_silent(controls.node("n3"), silent=False)
        await asyncio.sleep(PROMISED_S)
        assert losses(redirected) == {Loss.FORGOTTEN}

    run(LAYOUT, script)
