"""Whole speakers replace their API connections for a node of the control plane, and a false alarm does no harm."""

import asyncio

import pytest

from speaker.inputs.stores import CONTROL_PLANE_LABEL
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.control_plane import NODES
from tests.support.simulated_cluster.scripts.controls import run

BOTH_INSTALLS = pytest.mark.parametrize("recommended", [False, True], ids=["basic", "recommended"])


def layout(recommended):
    return story.Layout(nodes=3, recommended=recommended, ips=(), web_on=())


async def give_n1_the_role(controls):
    await controls.wait_for_pods()
    controls.cluster.api.patch(f"{NODES}/n1", {"metadata": {"labels": {CONTROL_PLANE_LABEL: ""}}})
    await asyncio.sleep(5)


@BOTH_INSTALLS
def test_the_survivors_reconnect_once_and_no_watch_fails(recommended):
    async def script(controls):
        await give_n1_the_role(controls)
        await controls.silence(controls.node("n1"), 8)
        for survivor in ("n2", "n3"):
            assert len(controls.lines("api_server_lost", survivor)) == 1
            assert controls.lines("watch_failed", survivor) == []

    run(layout(recommended), script)


@BOTH_INSTALLS
def test_a_speaker_that_was_cut_off_follows_the_api_server_again(recommended):
    async def script(controls):
        await give_n1_the_role(controls)
        cut_off = controls.node("n2")
        await controls.silence(cut_off, 8)
        controls.cluster.api.patch(f"{NODES}/n3", {"metadata": {"labels": {CONTROL_PLANE_LABEL: ""}}})
        await asyncio.sleep(10)
        assert controls.speakers()[cut_off].api.stores.runs_api_server("n3")
        assert controls.lines("api_server_lost", "n3") == []
        if recommended:  # Without host probes, it cannot tell that the fault is its own.
            assert controls.lines("api_server_lost", "n2") == []

    run(layout(recommended), script)
