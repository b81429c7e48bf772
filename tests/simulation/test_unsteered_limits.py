"""Limits of docs/explanation/disruptions.md for which stories have no event or layout."""

import asyncio

import pytest

from tests.support.simulated_cluster.control_plane import SERVICES
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.story import Ip, Layout

IPS = (Ip(host=65, mode="layer2", policy="Cluster", workloads=("dns",)),)
STACKED = {"control_plane": ("n1", "n2", "n3"), "watched": "n1"}


def outage_s(script, **layout):
    outcome = run_script(Layout(nodes=3, ips=IPS, **layout), script)
    assert not outcome.findings
    return outcome.failures[-1].at - outcome.failures[0].at


async def lose_rules_for_20_s(stage):
    await asyncio.sleep(20)
    stage.cluster.nodes["n1"].kube_proxy.rules = {}
    stage.world.changed()
    await asyncio.sleep(20)


def test_the_ip_leaves_a_node_that_loses_its_rules():
    assert outage_s(lose_rules_for_20_s, recommended=True) <= 11


def test_the_ip_stays_there_in_the_basic_install_which_has_no_forwarding_checks():
    assert outage_s(lose_rules_for_20_s, recommended=False) > 19


@pytest.mark.parametrize(
    ("spec", "layout", "limit_s"),
    [({"loadBalancerSourceRanges": ["0.0.0.0/0", "::/0"]}, {}, 5), ({"sessionAffinity": "ClientIP"}, STACKED, 74)],
)
def test_a_service_that_is_not_steered_recovers_with_the_mark(spec, layout, limit_s):
    async def script(stage):
        stage.cluster.api.patch(f"{SERVICES}/dns-65", {"spec": spec})
        await asyncio.sleep(5)
        stage.cluster.power_off(stage.cluster.nodes["n1"])
        await asyncio.sleep(limit_s + 5)

    assert outage_s(script, recommended=True, **layout) <= limit_s
