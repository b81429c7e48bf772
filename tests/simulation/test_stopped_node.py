"""A node whose Kubernetes and containers were killed costs no more than a power cut. Similar restarts break nothing."""

import asyncio

import pytest

from speaker.decide.time_limits import RULES_LEASE_S
from speaker.gossip.hosts.host_probe import KUBELET_PORT
from speaker.processes.spawner import SENTINEL_PORT
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.scripts.connections import Connections
from tests.support.simulated_cluster.scripts.controls import Controls, run
from tests.support.simulated_cluster.story import Ip, Layout

POWER_CUT_S = 1.5
INGRESS = Ip(host=65, mode="layer2", policy="Local", workloads=("ingress",))
CLUSTER = Ip(host=70, mode="layer2", policy="Cluster", workloads=("dns",))
WEB = Ip(host=70, mode="layer2", policy="Cluster", workloads=("web",))
FOUND_STOPPED = "result=stopped"


def simulate(script, nodes=3):
    layout = Layout(nodes=nodes, recommended=True, ips=(INGRESS, CLUSTER), web_on=("n1", "n2", "n3"))
    outcome = run_script(layout, lambda stage: script(Controls(stage)))
    assert not outcome.findings
    return outcome


@pytest.mark.parametrize(("node", "nodes", "halt_s"), [("n1", 3, 130), ("n3", 3, 20), ("n1", 5, 20)])
def test_a_node_with_only_its_kernel_left_is_treated_as_dead(node, nodes, halt_s):
    async def script(controls):
        await controls.stage.play(story.PowerOff(node=node, killed=True, halt_s=halt_s, seconds=5))
        assert controls.lines(FOUND_STOPPED)

    assert max(causes.total() for causes in simulate(script, nodes).lost_s().values()) <= POWER_CUT_S


@pytest.mark.parametrize("event", [story.ReplaceSpeaker, story.StopSpeaker, story.KillSpeaker])
def test_a_speaker_that_ends_during_a_restart_of_k3s_is_no_stopped_node(event):
    async def script(controls):
        node = controls.node("n1")
        ends = asyncio.create_task(controls.stage.play(event(node="n1", seconds=3)))
        await controls.wait_for(lambda: node.speaker.terminated or node.speaker.exited)
        await asyncio.gather(ends, controls.restart_k3s(node, 15))
        await asyncio.sleep(15)
        assert not controls.lines(FOUND_STOPPED)
        assert not controls.lines("host_shutting_down")

    outcome = simulate(script)
    assert outcome.breaks == []
    if event is not story.KillSpeaker:  # After a crash, nobody answers ARP for 10 s.
        assert outcome.failures == []


def test_a_deleted_pod_is_no_shutdown_although_its_speaker_cannot_ask_the_api_server():
    async def script(controls):
        node = controls.node("n1")
        speaker = node.speaker
        node.watch_stalls += 1
        controls.cluster.api.forbidden.append(speaker.pod.path)
        await controls.stage.play(story.ReplaceSpeaker(node="n1", seconds=3))
        await controls.wait_for(lambda: speaker.exited)
        node.watch_stalls -= 1
        await asyncio.sleep(15)
        assert controls.lines("cause=podStays")
        assert not controls.lines("host_shutting_down")

    assert simulate(script).breaks == []


def test_a_killed_pod_is_no_stopped_node():
    async def script(controls):
        controls.node("n1").speaker.kill()
        await asyncio.sleep(15)
        assert not controls.lines(FOUND_STOPPED)

    assert simulate(script).breaks == []


def test_a_crash_behind_firewalls_that_reject_is_no_stopped_node():
    async def script(controls):
        for node in controls.nodes:
            node.quirks.rejected_ports = (SENTINEL_PORT, KUBELET_PORT)
        await controls.stage.play(story.KillSpeaker(node="n1", seconds=5))
        await asyncio.sleep(15)
        assert not controls.lines(FOUND_STOPPED)

    assert simulate(script).breaks == []


def with_udp_flows(script, nodes=3, ip=WEB):
    """Run a script with the owner of an IP and its UDP flows."""

    async def prepared(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(60)
        flows = Connections(controls, protocol="udp")
        flows.connect()
        owner = next(iter(flows.open.values()))
        await script(controls, owner, flows)

    run(Layout(nodes=nodes, recommended=True, web_on=("n1", "n2", "n3")[:nodes], ips=(ip,)), prepared)


def stop_kubernetes(node):
    node.kubelet.process.stop()
    node.kube_proxy.process.stop()
    node.kube_proxy.is_listening = False


@pytest.mark.parametrize("nodes", [2, 3])
def test_new_udp_flows_leave_a_stopped_node_that_the_sentinel_does_not_reveal(nodes):
    async def script(controls, owner, flows):
        await controls.kill_speaker(owner)
        stop_kubernetes(owner)
        for wait_s in (12, 80):  # Before and after the Node is NotReady.
            await asyncio.sleep(wait_s)
            (serving,) = flows.serving(controls.cluster.services[0])
            assert serving not in {owner.name, "None"}
        assert not controls.lines(FOUND_STOPPED)

    with_udp_flows(script, nodes)


def test_a_speaker_that_hangs_moves_no_udp_flow():
    async def script(controls, owner, flows):
        await controls.stage.play(story.StallSpeaker(node=owner.name, seconds=20))
        await asyncio.sleep(15)
        assert not flows.reset

    with_udp_flows(script)


def test_a_long_block_of_memberlist_moves_no_udp_flow_of_a_bgp_share():
    async def script(controls, owner, flows):
        controls.block_memberlist(owner)
        await asyncio.sleep(RULES_LEASE_S + 15)
        assert not flows.reset
        controls.block_memberlist(owner, [])

    with_udp_flows(script, ip=Ip(host=70, mode="bgp-graceful", policy="Local", direct=True, workloads=("web",)))


@pytest.mark.parametrize("end", [Controls.kill_speaker, Controls.delete_speaker])
def test_a_node_without_a_speaker_keeps_its_udp_flows_as_long_as_its_rules_last_and_then_gets_no_new_ones(end):
    async def script(controls, owner, flows):
        await end(controls, owner)
        await asyncio.sleep(RULES_LEASE_S - 10)
        assert not flows.reset
        stop_kubernetes(owner)
        await asyncio.sleep(25)
        (serving,) = flows.serving(controls.cluster.services[0])
        assert serving not in {owner.name, "None"}

    with_udp_flows(script)
