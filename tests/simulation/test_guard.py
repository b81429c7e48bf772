"""Forwarding checks and traces go only to nodes whose guard is loaded. tests/interop/test_guard.py has its rules."""

import asyncio
import math

import pytest

from lbctl.analysis.nodes import node_health
from metallb_py.kernel.netfilter.program import ProgramError
from speaker.steering.guard import RENEW_S
from tests.support.simulated_cluster import diagnosis, story
from tests.support.simulated_cluster.netfilter import GuardNft
from tests.support.simulated_cluster.scripts.controls import run

IP = story.Ip(host=70, mode="layer2", policy="Cluster", workloads=("web",))
NODES = {"n1", "n2", "n3"}


def simulate(script, *, recommended=True):
    """Run a script in a settled cluster. No node may ever get a check or a trace without its guard."""

    async def watched(controls):
        causes = []
        controls.cluster.packet_path.on_passed_on.append(lambda node, cause: causes.append(f"{node}: {cause}"))
        await controls.wait_for_pods()
        await asyncio.sleep(20)
        await script(controls)
        assert [cause for cause in causes if "without a guard" in cause] == []

    run(story.Layout(nodes=3, recommended=recommended, ips=(IP,), web_on=tuple(sorted(NODES))), watched)


def checked(controls):
    return node_health.forwarding(diagnosis.snapshot(controls.cluster))


@pytest.mark.parametrize("recommended", [True, False])
def test_a_booted_node_is_checked_only_once_it_has_its_guard(recommended):
    async def script(controls):
        node = controls.node("n2")
        node.quirks.holds_speaker = True
        controls.cluster.power_off(node)
        await asyncio.sleep(10)
        controls.cluster.boot(node)
        await asyncio.sleep(20)
        await controls.start_speaker(node)
        await asyncio.sleep(90)
        assert checked(controls) == (NODES if recommended else set())
        assert not node_health.unverified(diagnosis.snapshot(controls.cluster))

    simulate(script, recommended=recommended)


def test_a_node_that_cannot_load_its_guard_is_not_checked_and_lbctl_says_why():
    async def script(controls):
        node = controls.node("n2")
        node.quirks.nft_fails = True
        controls.cluster.power_off(node)
        await asyncio.sleep(10)
        await controls.start_speaker(node)
        await asyncio.sleep(90)
        assert checked(controls) == NODES - {"n2"}
        assert "cannot run nft" in node_health.unverified(diagnosis.snapshot(controls.cluster))["n2"]
        assert not controls.lines("NotForwarding")

    simulate(script)


@pytest.mark.parametrize("expression", ["limit rate", "reject"])
def test_a_kernel_that_cannot_refuse_connections_gets_the_rest_of_the_guard(monkeypatch, expression):
    def without_module(method):
        async def attempt(table, rules):
            if expression in str(rules.chains):
                raise ProgramError("nft", 1, "Error: Could not process rule: No such file or directory")
            await method(table, rules)

        return attempt

    async def script(controls):
        await asyncio.sleep(70)
        assert checked(controls) == NODES

    monkeypatch.setattr(GuardNft, "check", without_module(GuardNft.check))
    monkeypatch.setattr(GuardNft, "load", without_module(GuardNft.load))
    simulate(script)


def test_a_node_that_stops_forwarding_is_blamed_only_while_checks_can_clear_it():
    async def script(controls):
        node = controls.node("n2")
        node.quirks.drops_new_flows = True
        await controls.wait_for(lambda: controls.lines("NotForwarding", "n2"))
        healthy_before = controls.lines("node_healthy", "n2")
        controls.cluster.packet_path.on_passed_on.clear()  # Until the speaker notices, checks still come.
        node.quirks.nft_fails = True
        node.guarded_until = -math.inf
        await controls.wait_for(lambda: controls.lines("node_healthy", "n2") != healthy_before)

    simulate(script)


def test_the_guard_returns_after_a_flush_stays_in_a_restart_and_goes_in_an_uninstall(monkeypatch):
    async def script(controls):
        node = controls.node("n2")
        await controls.delete_speaker(node)
        await asyncio.sleep(60)
        assert node.guarded_until > controls.world.now
        await controls.start_speaker(node)
        await asyncio.sleep(20)

        controls.cluster.packet_path.on_passed_on.clear()
        node.guarded_until = -math.inf
        await asyncio.sleep(RENEW_S + 0.5)
        assert node.guarded_until > controls.world.now

        monkeypatch.setattr(controls.cluster.control_plane, "_sync_daemon_set", lambda *_: None)  # It has been deleted.
        await controls.uninstall()
        assert [node.guarded_until for node in controls.nodes] == [-math.inf] * 3

    simulate(script)
