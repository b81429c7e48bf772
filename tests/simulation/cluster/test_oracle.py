"""The oracle allows the losses of the table and no others, and a failing story shrinks to its cause."""

import asyncio
from collections import Counter

import pytest

from tests.simulation.cluster import story
from tests.simulation.cluster.oracle import Outcome, compare
from tests.simulation.cluster.run import run_script, run_story
from tests.simulation.cluster.shrink import shrink_while
from tests.simulation.cluster.story import Ip, Layout, Story

LOCAL = Ip(host=70, mode="layer2", policy="Local", workloads=("dns",))
CLUSTER = Ip(host=71, mode="layer2", policy="Cluster", workloads=("dns",))
ROUTED = Ip(host=72, mode="bgp", policy="Local", workloads=("mail",))


def owner_of(stage, ip: Ip):
    (service,) = stage.cluster.services_on(ip.host)
    return stage.clients.neighbors[service.addresses[0]]


@pytest.mark.parametrize(
    ("ip", "event", "exception"),
    [
        (ROUTED, story.CrashPod(at=0, workload="mail", node="n1"), "Only Pod"),
        (ROUTED, story.ReplaceSpeaker(at=0, node="n1", seconds=1), "Only route"),
        (CLUSTER, story.Pause(at=0, node="n1", seconds=1.5), "Paused node"),
        (CLUSTER, story.Reboot(at=0, node="n1", seconds=60), "Dead endpoints"),
    ],
)
def test_a_documented_loss_is_seen_and_allowed(ip, event, exception):
    outcome = run_story(Story(seed=0, layout=Layout(nodes=3, recommended=False, ips=(ip,)), events=(event,)))
    assert outcome.exceptions[exception]
    assert not outcome.findings


def test_a_request_that_fails_without_a_cause_is_a_finding():
    async def script(stage):
        owner_of(stage, LOCAL).kube_proxy.rules.clear()
        await asyncio.sleep(2)

    outcome = run_script(Layout(nodes=3, recommended=False, ips=(LOCAL,)), script)
    assert list(outcome.findings) == ["layer 2 request fails: kube-proxy has no rules for it"]


def test_a_loss_that_outlasts_its_exception_is_a_finding():
    async def script(stage):
        stage.cluster.power_off(owner_of(stage, LOCAL))
        await asyncio.sleep(15)

    outcome = run_script(Layout(nodes=3, recommended=False, ips=(LOCAL,)), script, flags=["--ml-wan-config"])
    assert outcome.exceptions["Dead node, layer 2"]
    assert outcome.findings["layer 2 request fails: sent to a silent node"].first_at == pytest.approx(5, abs=0.3)


@pytest.mark.parametrize("recommended", [False, True])
def test_a_broken_connection_is_a_finding_only_with_steering(recommended):
    async def script(stage):
        owner_of(stage, CLUSTER).conntrack.clear()
        await asyncio.sleep(4)

    outcome = run_script(Layout(nodes=3, recommended=recommended, ips=(CLUSTER,)), script)
    assert outcome.broken["dns-71"]
    assert list(outcome.findings) == ["layer 2 connection breaks: its conntrack entry was deleted"] * recommended


@pytest.mark.parametrize(("failed", "is_worse"), [(60, False), (80, True)])
def test_the_recommended_install_may_lose_one_pause_more_than_the_default(failed, is_worse):
    recommended = Outcome(failed=Counter(web=failed))
    assert bool(list(compare(recommended, Outcome(failed=Counter(web=50))))) is is_worse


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
