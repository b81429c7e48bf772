"""Endpoint avoidance does its job without connection forwarding."""

import asyncio

from speaker.steering import runner
from tests.support.marks import system
from tests.support.simulated_cluster.scripts.controls import run, speaker_on
from tests.support.simulated_cluster.story import Ip, Layout

pytestmark = system


def test_avoidance_alone_bypasses_a_dead_node_and_loads_no_forwarding_rules(monkeypatch):
    steering = runner.Steering

    def without_forwarding(*arguments, **options):
        return steering(*arguments, **options | {"forwarding": False})

    monkeypatch.setattr(runner, "Steering", without_forwarding)

    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(12)
        controls.cluster.power_off(controls.node("n3"))
        await asyncio.sleep(5)
        for name in ("n1", "n2"):
            node = controls.node(name)
            status = speaker_on(node).steering.report()
            assert (status.problem, status.avoided) == ("", {"n3": "does not respond"})
            assert set(node.tables) == {"inet"}
        assert not controls.lines("the netdev table")

    ip = Ip(host=70, mode="layer2", policy="Cluster", workloads=("web",))
    run(Layout(nodes=3, recommended=True, ips=(ip,), web_on=("n1", "n2", "n3")), script)
