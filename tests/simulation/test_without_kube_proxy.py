"""Where an eBPF proxy replaces kube-proxy, nobody forwards, so every move breaks connections. A rollout moves no IP there."""

import asyncio

import pytest

from speaker.decide.time_limits import PATIENCE_S, PREEMPT_DELAY_S, REPLACEMENT_S
from speaker.health.service_proxy.proxy_client import HEALTHZ_PORT
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.scripts.controls import Controls
from tests.support.simulated_cluster.story import Ip, Layout

CLUSTER = [Ip(host=host, mode="layer2", policy="Cluster", workloads=("dns",)) for host in (67, 68, 69)]
LOCAL = [Ip(host=host, mode="layer2", policy="Local", workloads=("dns",)) for host in (72, 73, 74)]
SHARED = Ip(host=70, mode="layer2", policy="Local", workloads=("dns", "web"))
SINGLE_POD = Ip(host=71, mode="layer2", policy="Local", workloads=("mail",))
ALL = (*CLUSTER, *LOCAL, SHARED, SINGLE_POD)
SETTLED_S = PREEMPT_DELAY_S + 20
"""By then, a node that has booted has its IPs back."""


def play(script, ips=ALL, *, nodes=3, recommended=True, health_port=False, seed=0):
    """Run a script with clients of both IP families, and return what they have lost."""

    async def on_stage(stage):
        controls = Controls(stage)
        for node in controls.nodes:
            node.quirks.takes_in_tc = True
            node.kube_proxy.own_ports = [HEALTHZ_PORT] if health_port else []
        await asyncio.sleep(30)
        forget_losses(controls)
        await script(controls)

    layout = Layout(nodes=nodes, recommended=recommended, ips=tuple(ips), proxy_health_port=health_port)
    outcome = run_script(layout, on_stage, seed=seed)
    assert not outcome.findings
    return outcome


def forget_losses(controls):
    controls.stage.outcome.failures.clear()
    controls.stage.outcome.breaks.clear()


def owners(controls):
    return {ip: node for node, speaker in controls.speakers().items() for ip in speaker.layer2.ownership.owned()}


async def roll_out(controls):
    before = [node.speaker for node in controls.nodes]
    await controls.stage.play(story.RollOutSpeakers())
    await controls.wait_for(lambda: all(node.speaker not in before for node in controls.nodes))
    await controls.wait_for_pods()
    await asyncio.sleep(SETTLED_S)


@pytest.mark.parametrize("health_port", [False, True], ids=["no health port", "health port"])
def test_a_rollout_breaks_no_connection(health_port):
    async def script(controls):
        assert set(owners(controls).values()) == set(controls.nodes)
        await roll_out(controls)

    outcome = play(script, health_port=health_port)
    assert (outcome.breaks, outcome.failures) == ([], [])


@pytest.mark.parametrize("health_port", [False, True], ids=["no health port", "health port"])
@pytest.mark.parametrize("booted", [["n2"], ["n1", "n2", "n3"]], ids=["one node", "all nodes"])
def test_a_rollout_soon_after_a_boot_breaks_no_connection(booted, health_port):
    async def script(controls):
        before = owners(controls)
        nodes = [controls.node(name) for name in booted]
        for node in nodes:
            controls.cluster.power_off(node)
        await asyncio.sleep(10)
        for node in nodes:
            controls.cluster.boot(node)
            node.kube_proxy.own_ports = [HEALTHZ_PORT] if health_port else []
        await asyncio.sleep(SETTLED_S + 30)
        assert owners(controls) == before
        forget_losses(controls)
        await roll_out(controls)

    outcome = play(script, health_port=health_port)
    assert (outcome.breaks, outcome.failures) == ([], [])


def test_an_ip_that_only_a_booting_node_can_serve_does_not_end_its_wait():
    async def script(controls):
        n1 = controls.node("n1")
        before = n1.speaker
        reboot = asyncio.create_task(controls.stage.play(story.Reboot(node="n1", seconds=10, kube_proxy_late_s=60)))
        await controls.wait_for(lambda: n1.speaker not in {None, before})
        await asyncio.sleep(8)
        waiting = owners(controls)
        assert n1 in waiting.values()
        await controls.delete_speaker(n1)
        await controls.start_speaker(n1)
        await asyncio.sleep(8)
        assert owners(controls) == waiting
        await reboot

    play(script, [*CLUSTER, SINGLE_POD])


def test_a_speaker_that_is_replaced_before_its_node_has_served_still_waits():
    async def script(controls):
        n2 = controls.node("n2")
        controls.cluster.power_off(n2)
        await asyncio.sleep(10)
        await controls.start_speaker(n2)
        await asyncio.sleep(10)
        await controls.delete_speaker(n2)
        await controls.start_speaker(n2)
        await asyncio.sleep(10)
        assert n2 not in owners(controls).values()
        await asyncio.sleep(SETTLED_S)
        assert n2 in owners(controls).values()

    play(script, CLUSTER + LOCAL)


def test_without_net_admin_the_ips_move_because_no_kernel_answers():
    outcome = play(roll_out, CLUSTER + LOCAL, recommended=False)
    assert outcome.breaks
    assert not outcome.failures


def test_the_ips_move_without_an_outage_if_no_speaker_returns():
    async def script(controls):
        before = owners(controls)
        await controls.delete_speaker(controls.node("n1"))
        await asyncio.sleep(REPLACEMENT_S - 5)
        assert not controls.stage.outcome.breaks
        await asyncio.sleep(10)
        assert owners(controls).keys() == before.keys()

    assert not play(script, CLUSTER + LOCAL).failures


def test_the_ips_leave_a_node_that_dies_without_a_speaker():
    async def script(controls):
        before = owners(controls)
        await controls.delete_speaker(controls.node("n1"))
        await asyncio.sleep(5)
        controls.cluster.power_off(controls.node("n1"))
        await asyncio.sleep(PATIENCE_S + 1)
        assert owners(controls).keys() == before.keys()

    play(script, CLUSTER + LOCAL)


def test_maintenance_takes_the_ips_off_a_node_without_a_speaker():
    async def script(controls):
        before = owners(controls)
        await controls.delete_speaker(controls.node("n1"))
        controls.set_maintenance(controls.node("n1"))
        await asyncio.sleep(2)
        assert owners(controls).keys() == before.keys()

    assert not play(script, CLUSTER + LOCAL).failures


def test_the_ips_leave_a_node_without_a_speaker_that_their_advertisement_no_longer_selects():
    async def script(controls):
        before = owners(controls)
        await controls.delete_speaker(controls.node("n1"))
        edit = asyncio.create_task(controls.stage.play(story.Deselect(mode="layer2", node="n1", seconds=3)))
        await asyncio.sleep(2)
        assert owners(controls).keys() == before.keys()
        await edit

    assert not play(script, CLUSTER + LOCAL).failures


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("nodes", [3, 7])
def test_the_ips_leave_a_host_that_shuts_down_at_once(nodes, seed):
    async def script(controls):
        before = owners(controls)
        node = next(iter(before.values()))
        node.kubelet.stop_with_host()
        await asyncio.sleep(1)
        assert {ip for ip, owner in owners(controls).items() if owner is not node} == before.keys()

    play(script, CLUSTER + LOCAL, nodes=nodes, seed=seed)
