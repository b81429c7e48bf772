"""A whole speaker loads the return path when a gateway asks for it, and to clean up after an earlier speaker."""

import pytest

from config.gateway import DEFAULT_PRIORITY, GATEWAY
from lab.waiting import until
from metallb_py.kernel.host import LINUX
from metallb_py.kernel.netlink.model import Action, Rule
from metallb_py.kube.resources import IP_ADDRESS_POOLS, L2_ADVERTISEMENTS, NODES
from tests.integration.speaker.whole_speaker import ME, a_speaker
from tests.support.builders import NAMESPACE, a_pool_document
from tests.support.controller.cluster import a_cluster

pytestmark = pytest.mark.needs("root", "nft")


async def test_the_rule_of_an_earlier_speaker_is_removed_without_any_gateway(tmp_path):
    async def has_rule():
        return DEFAULT_PRIORITY in [rule.priority async for rule in LINUX.routing.rules()]

    async def is_clean():
        return not await has_rule()

    async with a_cluster(tmp_path) as cluster:
        await LINUX.routing.add(Rule(4, DEFAULT_PRIORITY, Action.NOP, incoming="lo"))
        assert await has_rule()
        async with a_speaker(cluster):
            await until(is_clean, "the rule's removal")


async def test_a_running_speaker_follows_its_first_gateway(cluster):
    await cluster.add(NODES, ME)
    await cluster.client.create(IP_ADDRESS_POOLS, a_pool_document("vlan", ["192.0.2.64/28"]), namespace=NAMESPACE)
    async with a_speaker(cluster) as speaker:
        return_paths = speaker.layer2.return_paths
        await speaker.reconciler.caches_synced.wait()
        await return_paths._settled.wait()
        assert return_paths._part is None
        await cluster.add(L2_ADVERTISEMENTS, "vlan", {"annotations": {GATEWAY: "192.0.2.1"}})
        (problem,) = await until(lambda: return_paths.report().problems, "the report")
        assert "no usable interface" in problem.problem  # All of them are excluded.
