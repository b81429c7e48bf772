"""Planned moves of an address in the lab, with 200 requests a second from a client: none is lost, no question goes unanswered.

What is judged, and what a cut request is, says lab.scenarios.planned_moves; the checker reads a capture of the client's cable
and is none of the product's code.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter

import pytest

from lab.harness.stage import NAMESPACE, Stage
from lab.scenarios import planned_moves
from lab.waiting import until
from tests.e2e.stages import a_stage
from tests.support.labs import COMMAND_LIMIT_S, ROOT, Lab
from tests.support.marks import long

pytestmark = [pytest.mark.needs("root", "nginx", "nft", "tshark")]

CUT_AT_MOST = 4
"""Requests that are open in one moment, on a busy machine; usually there is none."""
TWO_RESPONDERS_S = 0.5
"""Half of what it would take if the new owner were not heard."""


# tests/cluster/test_helm.py and test_rolling_updates.py cover rollouts in every run.
@pytest.mark.parametrize("move", [pytest.param(one, marks=long if "rolling" in one else ()) for one in planned_moves.MOVES])
async def test_planned_move_loses_no_http_or_arp_request(lab: Lab, move: str) -> None:
    async with Stage.set(lab.paths) as stage:
        await stage.until_healthy()
        found = await planned_moves.once(stage, 1, move)
    assert found.flaws == []
    assert found.requests > 10
    assert found.questions > 10
    assert found.cut <= CUT_AT_MOST * (len(found.path) - 1)
    assert found.both_s <= TWO_RESPONDERS_S


def lbctl(lab: Lab, *words: str) -> tuple[int, str]:
    """What `lbctl WORDS` ends with and prints."""
    environment = os.environ | {"KUBECONFIG": str(lab.paths.kubeconfig)}
    done = subprocess.run(
        [sys.executable, "-m", "lbctl", *words],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=COMMAND_LIMIT_S,
    )
    return done.returncode, done.stdout + done.stderr


async def test_lbctl_maintenance_drains_and_restores_a_node(lab: Lab) -> None:
    async with a_stage(lab, "kept-up") as stage:
        address, service = await stage.until_external_ip("kept-up"), f"{NAMESPACE}/kept-up"
        await stage.until_healthy()
        owner = await stage.settled_owner(service)
        watched = planned_moves.WatchedService(stage, "kept-up", address)
        stage.client.start(address)
        await watched.owned_by(owner)
        try:
            status, said = lbctl(lab, "maintenance", "start", owner)
            assert (status, said.splitlines()[0]) == (0, f"node/{owner} is in maintenance and announces no IPs")
            assert await watched.away_from(owner) == await stage.settled_owner(service)
        finally:
            status, said = lbctl(lab, "maintenance", "stop", owner)
            assert (status, said.splitlines()[0]) == (0, f"node/{owner} maintenance stopped")
        await watched.owned_by(owner)
        assert lbctl(lab, "maintenance", "stop", owner) == (0, f"node/{owner} is not in maintenance\n")
        assert lbctl(lab, "maintenance", "start", "n9") == (2, "lbctl maintenance: node n9 not found\n")


async def test_balanced_addresses_are_spread_evenly(lab: Lab) -> None:
    names = [f"even-{number}" for number in range(6)]

    async def even(stage: Stage) -> bool:
        owners = Counter([await stage.settled_owner(f"{NAMESPACE}/{name}") for name in names])
        return [owners[node.name] for node in stage.topology.nodes] == [2, 2, 2]

    async with a_stage(lab, *names) as stage:
        await planned_moves.set_election(stage, "balanced")
        try:
            await until(lambda: even(stage), "two addresses on each node")
        finally:
            await planned_moves.set_election(stage, None)
