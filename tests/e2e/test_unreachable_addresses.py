"""Addresses that nodes have, or that no client can reach: the controller hears of them from the API server and from the speakers."""

from __future__ import annotations

import pytest

from tests.e2e.conftest import Lab
from tests.e2e.installed import install, opened

pytestmark = [pytest.mark.needs("root", "nginx", "nft")]


@pytest.fixture
def installed(lab: Lab) -> Lab:
    install(lab)
    return lab


async def test_no_service_gets_an_address_that_cannot_work(installed: Lab) -> None:
    lab = installed
    nodes, broadcast = lab.topology.nodes, str(lab.topology.network.broadcast_address)
    before, after = nodes[0].ip - 1, nodes[-1].ip + 1
    async with opened(lab) as user:
        await user.pool("main", f"{before}-{after}", f"{broadcast}/32")
        await user.write("L2Advertisement", "main")
        for name, expected in (("a", before), ("b", after)):
            await user.service(name)
            await user.has(name, str(expected))
        await user.service("c", loadBalancerIP=str(nodes[0].ip))
        assert "it is the address of a Node" in await user.told("c", "AllocationFailed")
        await user.service("d", loadBalancerIP=broadcast)
        assert "it is the broadcast address of the nodes' subnet" in await user.told("d", "AllocationFailed")
        await user.service("e")
        await user.has("e")
