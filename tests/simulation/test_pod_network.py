"""A node that is cut off from the Pod network is named, nothing moves, and what only looks like that names nobody."""

import asyncio

import pytest

from lbctl.analysis import overview
from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.explain.related import with_related
from lbctl.analysis.nodes import node_health
from tests.support.simulated_cluster import diagnosis
from tests.support.simulated_cluster.pods import SPEAKER
from tests.support.simulated_cluster.scripts.controls import run
from tests.support.simulated_cluster.story import Ip, Layout


def simulate(script, *, recommended=False, ping_policy="accept", web_on=("n1", "n2", "n3")):
    """Run a script on three nodes whose only Service is Local."""

    async def when_settled(controls):
        for node in controls.nodes:
            node.quirks.ping_policy = ping_policy
        await controls.wait_for_pods()
        await asyncio.sleep(12)
        await script(controls)

    ip = Ip(host=70, mode="layer2", policy="Local", workloads=("web",))
    run(Layout(nodes=3, recommended=recommended, ips=(ip,), web_on=web_on), when_settled)


def ever_named(controls):
    return {node.name for node in controls.nodes if controls.lines("node_impaired reason=PodNetworkUnreachable", node.name)}


def with_metric(controls):
    def value(node, speaker):
        labels = {"node": node.name, "reason": "PodNetworkUnreachable"}
        return speaker.context.registry.get_sample_value("metallb_speaker_node_impaired", labels)

    return {node.name for node, speaker in controls.speakers().items() if value(node, speaker)}


def owned(controls):
    return {node.name: set(speaker.layer2.ownership.owned()) for node, speaker in controls.speakers().items()}


@pytest.mark.parametrize(("ping_policy", "name", "recommended"), [("reject", "n1", False), ("accept", "n3", True)])
def test_a_cut_off_node_is_named_within_a_minute_and_nothing_moves(ping_policy, name, recommended):
    async def script(controls):
        before = owned(controls)
        controls.node(name).quirks.lacks_pod_network = True
        await asyncio.sleep(50)
        assert with_metric(controls) == {name}
        assert owned(controls) == before
        assert controls.lines("node_unhealthy reason=NotForwarding") == []

        facts = diagnosis.snapshot(controls.cluster)
        (finding,) = [finding for result in run_checks(facts) for finding in result.findings]
        assert finding.code == "LB094"
        assert finding.text.startswith(f"Node {name}: it is cut off from the IPv4 and IPv6 Pod network")
        assert name not in node_health.forwarding(facts)
        (explanation,) = overview.explanations(facts)
        assert finding in with_related(explanation, facts).warnings

        controls.node(name).quirks.lacks_pod_network = False
        await asyncio.sleep(11)
        assert with_metric(controls) == set()
        assert ever_named(controls) == {name}

    simulate(script, recommended=recommended, ping_policy=ping_policy)


def test_a_cut_off_node_without_pods_is_named():
    async def script(controls):
        controls.node("n1").quirks.lacks_pod_network = True
        await asyncio.sleep(50)
        assert ever_named(controls) == {"n1"}

    simulate(script, web_on=("n3",))


def test_a_booted_node_is_named_only_when_its_cni_has_had_time():
    async def script(controls):
        node = controls.node("n1")
        controls.cluster.power_off(node)
        await asyncio.sleep(10)
        node.quirks.lacks_pod_network = True
        controls.cluster.boot(node)
        await asyncio.sleep(170)
        assert ever_named(controls) == set()
        await asyncio.sleep(70)
        assert ever_named(controls) == {"n1"}

    simulate(script)


async def drop_everywhere(controls):
    for node in controls.nodes:
        node.quirks.ping_policy = "drop"
        await asyncio.sleep(7)


async def lose_the_only_node_with_pods(controls):
    controls.cluster.power_off(controls.node("n3"))


async def cut_one_pair(controls):
    with controls.cluster.switch.cut([controls.node("n1")], [controls.node("n3")]):
        await asyncio.sleep(60)


async def restart_the_cni(controls):
    for node in controls.nodes:
        node.quirks.lacks_pod_network = True
        await asyncio.sleep(20)
        node.quirks.lacks_pod_network = False


async def roll_out_everything(controls):
    control_plane = controls.cluster.control_plane
    control_plane.revisions["web"] += 1
    control_plane.revisions[SPEAKER] += 1
    control_plane.sync_soon()


@pytest.mark.parametrize(
    ("cause", "web_on"),
    [
        (drop_everywhere, ("n1", "n2", "n3")),
        (lose_the_only_node_with_pods, ("n3",)),
        (cut_one_pair, ("n3",)),
        (restart_the_cni, ("n1", "n2", "n3")),
        (roll_out_everything, ("n1", "n2", "n3")),
    ],
)
def test_another_cause_of_silence_names_nobody(cause, web_on):
    async def script(controls):
        await cause(controls)
        await asyncio.sleep(60)
        assert ever_named(controls) == set()

    simulate(script, ping_policy="reject", web_on=web_on)
