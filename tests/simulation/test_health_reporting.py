"""What a speaker shows of its health checks while the network is fine."""

import asyncio
import errno

from speaker.health.checks import RETRY_S
from tests.support.simulated_cluster.scripts.controls import run
from tests.support.simulated_cluster.sockets import ForwardingCheckProbes
from tests.support.simulated_cluster.story import Layout

ONE_NODE = Layout(nodes=1, recommended=False, ips=(), web_on=())


def test_the_metric_of_a_healthy_node_shows_no_impairment():
    async def script(controls):
        await controls.wait_for_pods()
        (speaker,) = controls.speakers().values()
        (metric,) = speaker.context.metrics.health.node_impaired.collect()
        assert {sample.value for sample in metric.samples} == {0}

    run(ONE_NODE, script)


def test_a_speaker_that_may_not_send_probes_says_so_once(monkeypatch):
    attempts = []

    def refuse(_sockets, probes):
        attempts.append(probes)
        raise PermissionError(errno.EPERM, "Operation not permitted")

    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(2 * RETRY_S)
        assert len(attempts) > 1
        (line,) = controls.lines("data_path_probes_not_sent")
        assert "Operation not permitted" in line

    monkeypatch.setattr(ForwardingCheckProbes, "send", refuse)
    run(ONE_NODE, script)
