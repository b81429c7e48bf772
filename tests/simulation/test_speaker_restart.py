"""In a speaker's restart its IPs move, except those that no other node can serve in full. The kernel answers for those."""

import asyncio

import pytest

from speaker.decide.time_limits import PATIENCE_S, REPLACEMENT_S
from tests.support.simulated_cluster import plan, story
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.scripts.controls import run
from tests.support.simulated_cluster.story import Ip, Layout, Story

SHARED = Ip(host=70, mode="layer2", policy="Local", workloads=("dns", "mail"))
"""`dns` runs on all nodes, and `mail` only on n1."""
SINGLE_POD = Ip(host=71, mode="layer2", policy="Local", workloads=("mail",))
EVERYWHERE = Ip(host=67, mode="layer2", policy="Cluster", workloads=("dns",))
SECOND_NETWORK = Ip(host=72, mode="layer2-second", policy="Cluster", workloads=("dns",))


def layout(*ips, nodes=3, recommended=True):
    second_network = ("n1",) if SECOND_NETWORK in ips else ()
    return Layout(nodes=nodes, recommended=recommended, ips=ips, web_on=(), second_network=second_network)


def answering(controls, ip):
    """Return who would answer ARP or NDP for either of a Service's IPs."""
    names = set()
    for address in plan.external_ips(ip):
        for node, speaker in controls.speakers().items():
            if address in speaker.layer2.ownership.owned():
                names.add(node.name)
        for node in controls.nodes:
            if node.kernel_answers and node.kernel_answers.answers(address.packed, FIRST):
                names.add(f"kernel of {node}")
    return names


async def delete_first_speaker(controls):
    await controls.wait_for_pods()
    await asyncio.sleep(10)
    await controls.delete_speaker(controls.node("n1"))
    return controls.node("n1")


@pytest.mark.parametrize("event", [story.ReplaceSpeaker(node="n1", seconds=15), story.StopSpeaker(node="n1", seconds=15)])
def test_a_restart_fails_no_request_and_breaks_no_connection(event):
    outcome = run_story(Story(seed=0, layout=layout(SHARED, SINGLE_POD, EVERYWHERE, SECOND_NETWORK), events=(event,)))
    assert (outcome.findings, outcome.failures, outcome.breaks) == ({}, [], [])


def test_only_an_ip_that_no_other_node_serves_in_full_stays_until_the_next_speaker_answers():
    async def script(controls):
        n1 = await delete_first_speaker(controls)
        await asyncio.sleep(20)
        assert answering(controls, SHARED) == answering(controls, SINGLE_POD) == {"kernel of n1"}
        assert answering(controls, EVERYWHERE) in ({"n2"}, {"n3"})
        await controls.start_speaker(n1)
        await controls.wait_for(lambda: n1.kernel_answers is None)
        assert answering(controls, SHARED) == answering(controls, SINGLE_POD) == {"n1"}

    run(layout(SHARED, SINGLE_POD, EVERYWHERE), script)


def test_a_pause_of_the_node_without_a_speaker_moves_no_shared_ip():
    async def script(controls):
        n1 = await delete_first_speaker(controls)
        await controls.silence(n1, 1.5)
        await asyncio.sleep(5)
        assert answering(controls, SHARED) == {"kernel of n1"}

    run(layout(SHARED), script)


def power_cut(controls, node):
    controls.cluster.power_off(node)


def drain(controls, node):
    taint = {"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}
    controls.cluster.api.patch(f"/api/v1/nodes/{node}", {"spec": {"taints": [taint]}})


def nothing(_controls, _node):
    pass


@pytest.mark.parametrize(("event", "within_s"), [(power_cut, PATIENCE_S + 1), (drain, 1), (nothing, REPLACEMENT_S)])
def test_another_node_takes_a_shared_ip_if_no_speaker_will_return(event, within_s):
    async def script(controls):
        n1 = await delete_first_speaker(controls)
        await asyncio.sleep(2)
        event(controls, n1)
        await asyncio.sleep(within_s)
        assert answering(controls, SHARED) in ({"n2"}, {"n3"})

    run(layout(SHARED), script)


def test_without_traffic_steering_a_shared_ip_moves_at_once():
    async def script(controls):
        await delete_first_speaker(controls)
        await asyncio.sleep(1)
        assert answering(controls, SHARED) in ({"n2"}, {"n3"})

    run(layout(SHARED, recommended=False), script)


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_kernel_answers_after_all_speakers_were_deleted_at_once(nodes):
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(10)
        await asyncio.gather(*map(controls.delete_speaker, controls.nodes))
        await asyncio.sleep(20)
        assert answering(controls, SINGLE_POD) == {"kernel of n1"}
        assert all(node.tunnel and node.guarded_until > controls.world.now for node in controls.nodes)
        await asyncio.sleep(REPLACEMENT_S)
        assert controls.stage.clients.ask(plan.external_ips(SINGLE_POD)[0], FIRST) == []

    run(layout(SINGLE_POD, nodes=nodes), script)


def test_the_refused_token_of_a_pod_that_is_deleted_by_force_is_no_uninstall():
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(10)
        n1 = controls.node("n1")
        path = n1.speaker.pod.path
        controls.world.after(0.1, controls.cluster.api.delete, path)
        controls.world.after(0.1, controls.cluster.api.forbidden.append, path)
        await controls.delete_speaker(n1)
        assert n1.tunnel is not None
        assert answering(controls, SINGLE_POD) == {"kernel of n1"}

    run(layout(SINGLE_POD), script)


def test_a_refusal_in_a_rollout_is_no_uninstall():
    """An API server that has just started refuses requests until it has read the roles."""

    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(10)
        n1 = controls.node("n1")
        controls.cluster.api.forbidden.append(n1.speaker.pod.path)
        await controls.delete_speaker(n1)
        assert n1.tunnel is not None
        assert answering(controls, SINGLE_POD) == {"kernel of n1"}

    run(layout(SINGLE_POD), script)


def test_an_uninstall_is_recognized_if_the_other_pods_are_deleted_later():
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(10)
        n1, *others = controls.nodes
        controls.cluster.api.forbidden.append(n1.speaker.pod.path)
        first = asyncio.create_task(controls.delete_speaker(n1))
        await asyncio.sleep(3)
        await asyncio.gather(first, *map(controls.delete_speaker, others))
        assert (n1.tunnel, n1.kernel_answers) == (None, None)

    run(layout(SINGLE_POD), script)


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_last_speaker_does_not_delay_its_successor_while_its_routes_are_gone(nodes):
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(20)
        began_at = controls.world.now
        await asyncio.gather(*map(controls.delete_speaker, controls.nodes))
        assert controls.world.now - began_at < 2

    run(layout(Ip(host=73, mode="bgp", policy="Cluster", workloads=("dns",)), nodes=nodes), script)


@pytest.mark.parametrize("nodes", [1, 3])
def test_an_uninstall_leaves_no_answers_behind(nodes):
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(10)
        await controls.uninstall()
        assert [node.kernel_answers for node in controls.nodes] == [None] * nodes

    run(layout(SINGLE_POD, nodes=nodes), script)
