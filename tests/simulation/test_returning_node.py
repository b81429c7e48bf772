"""A node that has booted takes an IP back only once its kube-proxy serves it."""

import asyncio

import pytest

from metallb_py.kernel.local_http import Response
from speaker.health.service_proxy.kube_proxy import Result
from tests.support.simulated_cluster.scripts.controls import run, speaker_on
from tests.support.simulated_cluster.story import Ip, Layout

NO_ENDPOINT = Response(503, b'{"localEndpoints": 0}')


def announces(node):
    speaker = speaker_on(node)
    return speaker is not None and bool(speaker.layer2.ownership.owned())


@pytest.mark.parametrize(
    ("workloads", "direct", "kube_proxy_late_s"),
    [
        pytest.param(("dns", "mail"), False, 0, id="without a runner-up"),
        pytest.param(("dns",), True, 10, id="asked before kube-proxy ran"),
    ],
)
def test_a_booted_node_waits_for_its_health_check_ports(workloads, direct, kube_proxy_late_s):
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(5)
        other, home = sorted(controls.nodes, key=announces)
        controls.cluster.power_off(home)
        await controls.wait_for(lambda: announces(other))
        home.quirks.health_check = lambda _: NO_ENDPOINT if home.kube_proxy.synced else Result.REFUSED
        home.quirks.holds_speaker = True
        controls.cluster.boot(home, kube_proxy_late_s)
        await asyncio.sleep(5)  # Its Pods become ready.
        await controls.start_speaker(home)
        await controls.wait_for(lambda: home.kube_proxy.synced)
        await asyncio.sleep(4)
        assert not announces(home)
        assert announces(other)
        home.quirks.health_check = None
        await asyncio.sleep(0.5)
        assert announces(home)

    ip = Ip(host=70, mode="layer2", policy="Local", workloads=workloads, direct=direct)
    run(Layout(nodes=2, recommended=direct, ips=(ip,), web_on=()), script, flags=["--preempt-delay=0"])


def test_a_node_that_is_off_for_good_does_not_prolong_a_later_isolation():
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(5)
        controls.cluster.power_off(controls.node("n4"))
        await asyncio.sleep(60)
        node = controls.node("n1")
        reconciler = speaker_on(node).reconciler
        await controls.silence(node, 20)
        assert reconciler.world.isolation
        await asyncio.sleep(5)
        assert len(reconciler.world.cluster.members) == 3
        assert not reconciler.world.isolation

    ip = Ip(host=70, mode="layer2", policy="Local", workloads=("dns",))
    run(Layout(nodes=4, recommended=False, ips=(ip,)), script)
