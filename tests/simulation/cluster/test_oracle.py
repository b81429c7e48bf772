"""The oracle allows the losses of the table and no others, and a failing story shrinks to its cause."""

import asyncio
from dataclasses import replace

import pytest

from tests.simulation.cluster.shrink import LARGEST_LOSS, shrink, shrink_while
from tests.support.simulated_cluster import oracle, story
from tests.support.simulated_cluster.control_plane import SERVICES
from tests.support.simulated_cluster.run import run_script, run_story
from tests.support.simulated_cluster.story import Ip, Layout, Story

LOCAL = Ip(host=70, mode="layer2", policy="Local", workloads=("dns",))
CLUSTER = Ip(host=71, mode="layer2", policy="Cluster", workloads=("dns",))
ROUTED = Ip(host=72, mode="bgp", policy="Local", workloads=("mail",))


def owner_of(stage, ip: Ip):
    (service,) = stage.cluster.services_on(ip.host)
    return stage.clients.neighbors[service.addresses[0]]


def layout_with(ip: Ip, *, recommended=False) -> Layout:
    return Layout(nodes=3, recommended=recommended, ips=(ip,))


def symptoms_of_sabotage(layout: Layout, sabotage) -> list[str]:
    """Let a function damage the IP's owner in a step in which nothing may be lost."""

    async def script(stage):
        stage.world.after(1, sabotage, owner_of(stage, layout.ips[0]))
        await stage.play_in_sequence([story.Idle(seconds=2)])

    return sorted(run_script(layout, script).findings)


@pytest.mark.parametrize(
    ("ip", "event"),
    [
        (ROUTED, story.ReplaceSpeaker(node="n1", seconds=1)),
        (CLUSTER, story.Pause(node="n1", seconds=1.5)),
        (CLUSTER, story.Reboot(node="n1", seconds=60)),
    ],
)
def test_a_documented_loss_is_measured_and_allowed(ip, event):
    outcome = run_story(Story(sequential=True, seed=0, layout=layout_with(ip), events=(event,)))
    assert list(oracle.costs(outcome))
    assert not outcome.findings


def test_a_request_that_no_pod_could_serve_is_no_loss():
    async def script(stage):
        stage.cluster.power_off(stage.cluster.nodes["n1"])
        await asyncio.sleep(2)

    outcome = run_script(layout_with(ROUTED), script)
    assert outcome.failed["mail-72"]
    assert outcome.lost_s() == {}


def test_a_service_that_stops_answering_fails_its_step_and_the_recovery():
    on_one_node = Ip(host=70, mode="layer2", policy="Local", workloads=("mail",))
    assert symptoms_of_sabotage(layout_with(on_one_node), lambda owner: owner.kube_proxy.rules.clear()) == [
        "no recovery: new clients fail",
        "no recovery: old clients fail",
        "planned work: layer 2 requests fail",
    ]


def test_an_outage_beyond_its_limit_is_a_finding_with_its_length():
    async def script(stage):
        await stage.play_in_sequence([story.Reboot(node=owner_of(stage, LOCAL).name, seconds=12)])

    outcome = run_script(layout_with(LOCAL), script, flags=["--ml-wan-config"])
    assert outcome.findings["power cut: layer 2 requests fail"].size == pytest.approx(12, abs=0.2)


@pytest.mark.parametrize(("recommended", "expected"), [(False, []), (True, ["planned work: layer 2 connections break"])])
def test_a_broken_connection_is_a_finding_only_with_steering(recommended, expected):
    layout = layout_with(CLUSTER, recommended=recommended)
    assert symptoms_of_sabotage(layout, lambda owner: owner.conntrack.clear()) == expected


def test_a_client_may_give_up_while_no_reachable_node_has_all_pods_of_a_shared_ip():
    shared = Ip(host=72, mode="bgp-bfd", policy="Local", workloads=("mail", "dns"), direct=True)
    behind_other_router = Ip(host=73, mode="bgp-graceful-bfd", policy="Local", workloads=("dns",))
    rehashed = Ip(host=74, mode="bgp-bfd", policy="Local", workloads=("dns",))
    layout = Layout(nodes=2, recommended=True, ips=(shared, behind_other_router, rehashed), second_network=("n1", "n2"))
    event = story.RefuseSession(mode="bgp-bfd", node="n1", seconds=20)
    outcome = run_story(Story(sequential=True, seed=0, layout=layout, events=(event,)))
    assert {(broken.service, bool(broken.unservable_for_s)) for broken in outcome.breaks} == {("dns-72", True)}
    assert not outcome.findings

    # A short period does not explain why a client has waited for so long.
    outcome.breaks[:] = [replace(broken, unservable_for_s=5) for broken in outcome.breaks]
    assert [finding.symptom for finding in oracle.judge_steps(outcome)] == ["refused session: BGP connections break"]


def test_two_owners_are_no_recovery():
    async def script(stage):
        first, *others = stage.cluster.nodes.values()
        with stage.cluster.switch.cut([first], others):
            await stage.check_recovery()

    assert list(run_script(layout_with(LOCAL), script).findings) == ["no recovery: an IP has not exactly one owner"]


def test_a_service_without_its_ip_is_no_recovery():
    async def script(stage):
        stage.cluster.controller.kill()
        stage.cluster.api.patch(f"{SERVICES}/dns-70/status", {"status": {"loadBalancer": {"ingress": []}}})
        await stage.check_recovery()

    assert "no recovery: a Service has lost its IP" in run_script(layout_with(LOCAL), script).findings


def test_a_sequential_story_with_a_partition_is_rejected():
    with pytest.raises(ValueError, match="no limit is promised for Partition"):
        Story(sequential=True, seed=0, layout=layout_with(LOCAL), events=(story.Partition(nodes=("n1",), seconds=5),))


def test_shrinking_keeps_the_size_of_a_loss():
    long_outage = story.ReplaceSpeaker(node="n1", seconds=16)
    events = (long_outage, story.KillController(at=1, seconds=1))
    shrunk = shrink(Story(seed=0, layout=layout_with(ROUTED), events=events), LARGEST_LOSS)
    assert shrunk.events == (long_outage,)


def test_shrinking_leaves_only_what_the_failure_needs():
    pause = story.Pause(at=3, node="n2", seconds=1)
    events = (
        story.StopApi(at=0, seconds=5),
        pause,
        story.Reboot(at=4, node="n5", seconds=40),
        story.TogglePolicy(at=9, host=71),
    )
    layout = Layout(nodes=5, recommended=True, ips=(LOCAL, CLUSTER, ROUTED), second_network=("n1",))

    def fails(told: Story) -> bool:
        return {story.Pause, story.TogglePolicy} <= set(map(type, told.events))

    shrunk = shrink_while(Story(seed=0, layout=layout, events=events), fails)
    assert shrunk.layout == Layout(nodes=3, recommended=False, ips=(CLUSTER,))
    assert shrunk.events == (story.Pause(at=0, node="n2", seconds=1), story.TogglePolicy(at=6, host=71))
