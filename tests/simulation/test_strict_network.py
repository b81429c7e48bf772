"""The setting for a strict network. run_script() also fails every story with it in which a node sends a foreign frame."""

import asyncio

import pytest

from lab.observation.port_security import Offence
from speaker.forwarding.service_shares import STRICT_NETWORK
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.foreign_frames import ForeignFrames
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.scripts.controls import Controls, speaker_on
from tests.support.simulated_cluster.story import Ip, Layout

FLAG = "--strict-network"
CLUSTER = Ip(host=70, mode="layer2", policy="Cluster", workloads=("dns",))
DIRECT = Ip(host=71, mode="layer2", policy="Local", workloads=("dns",), direct=True)
ROUTED_DIRECT = Ip(host=72, mode="bgp-graceful", policy="Local", workloads=("dns",), direct=True)


def simulate(script, *ips, recommended=True, strict=True):
    outcome = run_script(Layout(nodes=3, recommended=recommended, ips=ips, strict_network=strict), script)
    assert [str(finding) for finding in outcome.findings.values()] == []
    return outcome


def reports(stage):
    return [speaker_on(node).report() for node in stage.cluster.nodes.values()]


async def roll_out(stage, *, strict_on):
    for name, node in stage.cluster.nodes.items():
        node.quirks.flags = (FLAG,) if name in strict_on else ()
    await stage.play_in_sequence([story.RollOutSpeakers()])


@pytest.mark.parametrize("strict", [True, False], ids=["strict", "control"])
def test_no_node_sends_a_foreign_frame_in_a_rollout_or_a_boot(strict):
    sent = set()

    async def script(stage):
        frames = ForeignFrames(stage.cluster)
        await stage.play_in_sequence([story.RollOutSpeakers(), story.Reboot(node="n2", seconds=10, kube_proxy_late_s=10)])
        sent.update((frame.offence, frame.cause) for frame in frames.sent)

    simulate(script, CLUSTER, DIRECT, strict=strict)
    without_the_setting = {
        (Offence.PROXY_ANSWER, "a speaker's frame"),
        (Offence.SOURCE_IP, "a speaker's frame"),
        (Offence.SOURCE_IP, "connection forwarding"),
        (Offence.SOURCE_IP, "a forwarding check through a node without rules"),
    }
    assert sent == (set() if strict else without_the_setting)


def test_a_pause_breaks_nothing_and_a_dead_nodes_endpoints_are_avoided():
    async def script(stage):
        pauses = [story.Pause(node=node, seconds=1.5) for node in stage.cluster.nodes]
        await stage.play_in_sequence([*pauses, story.Reboot(node="n2", seconds=30)])

    outcome = simulate(script, CLUSTER)
    power_cut = next(step for step in outcome.steps if isinstance(step.event, story.Reboot))
    assert not [broken for broken in outcome.breaks if broken.at < power_cut.began_at]
    assert any("endpoints_avoided" in line.text and "does not respond" in line.text for line in outcome.timeline)


def test_turning_it_on_removes_the_forwarding_rules_and_neither_way_fails_a_request():
    async def script(stage):
        nodes = stage.cluster.nodes
        assert any("netdev" in node.tables for node in nodes.values())
        await roll_out(stage, strict_on=nodes)
        assert not any("netdev" in node.tables for node in nodes.values())
        assert all(report.strict_network and not report.probes.pod_network for report in reports(stage))
        await roll_out(stage, strict_on=())
        assert any("netdev" in node.tables for node in nodes.values())

    layout = Layout(nodes=3, recommended=True, ips=(CLUSTER, DIRECT, ROUTED_DIRECT))
    outcome = run_script(layout, script)
    assert not outcome.failures
    assert not [line.text for line in outcome.timeline if "traffic_steering_unavailable" in line.text]


def test_in_a_mixed_cluster_a_strict_speaker_neither_stands_in_nor_has_a_stand_in():
    async def script(stage):
        controls = Controls(stage)
        await roll_out(stage, strict_on={"n2"})
        stage.world.timeline.clear()
        frames = ForeignFrames(stage.cluster)
        await roll_out(stage, strict_on={"n2"})
        assert controls.lines("restart_hold_started", "n1") == ["restart_hold_started node=n3"]
        assert controls.lines("restart_hold_started", "n3") == ["restart_hold_started node=n1"]
        assert not controls.lines("restart_hold", "n2")
        assert {frame.node for frame in frames.sent} == {"n1", "n3"}
        assert {report.gossip.profile for report in reports(stage)} == {"patient"}

    assert not run_script(Layout(nodes=3, recommended=True, ips=(CLUSTER, DIRECT)), script).failures


@pytest.mark.parametrize("recommended", [True, False], ids=["recommended", "basic"])
def test_a_service_that_asks_for_direct_server_return_is_served_and_told_why_it_gets_none(recommended):
    async def script(stage):
        await asyncio.sleep(5)
        stage.check_diagnosis()
        for report in reports(stage):
            assert report.direct_server_return.obstacles == dict.fromkeys(["default/dns-71", "default/dns-72"], STRICT_NETWORK)
            assert not report.direct_server_return.shares
        events = stage.cluster.api.documents("/api/v1/events")
        told = [event for event in events if event["reason"] == "DirectServerReturnUnavailable"]
        assert {event["involvedObject"]["name"] for event in told} == {"dns-71", "dns-72"}
        assert all(FLAG in event["message"] for event in told)

    assert not simulate(script, DIRECT, ROUTED_DIRECT, recommended=recommended).failures


@pytest.mark.parametrize(("strict_on", "traced"), [("n1 n2 n3", 0), ("n1", 1), ("", 3)])
def test_a_strict_speaker_neither_sends_nor_gets_traces(strict_on, traced):
    """Each node traces the next, and the answer comes from the Service's IP."""
    receivers = set()

    async def script(stage):
        await roll_out(stage, strict_on=strict_on.split())
        for name, node in stage.cluster.nodes.items():
            node.trace_watchers.append(lambda _network, _packet, name=name: receivers.add(name))
        await asyncio.sleep(30)

    run_script(Layout(nodes=3, recommended=True, ips=(CLUSTER,)), script)
    assert receivers.isdisjoint(strict_on.split())
    assert len(receivers) == traced
