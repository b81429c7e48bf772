"""Addresses that nodes have, or that no client can reach: the controller hears of them from the API server and speakers."""

from __future__ import annotations

import pytest

from api_ip.interface import Interface
from lab.cluster.handle import SYSTEM
from lab.network.setns import inside
from metallb_py.kube.objects import SERVICE_NAME_LABEL
from metallb_py.kube.resources import ENDPOINT_SLICES, IP_ADDRESS_POOLS
from tests.e2e.installed import HOME, install, opened
from tests.support.labs import Lab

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


async def test_a_service_loses_an_ip_that_api_ip_binds_and_does_not_get_it_back_during_a_failover(installed: Lab) -> None:
    ip = installed.topology.network[9]  # No other test's pool has it: the controller remembers it.
    namespace = installed.topology.netns(installed.topology.nodes[0].name)
    async with opened(installed) as user:
        await user.pool("lan", f"{ip}/32", "192.168.20.20/31")
        await user.service("first")
        await user.has("first", str(ip))
        with inside(namespace):
            Interface(ip, "").bind(lifetime_s=600)
        await user.has("first", "192.168.20.20")
        with inside(namespace):
            Interface(ip, "").unbind()
        await user.service("second")
        await user.has("second", "192.168.20.21")


async def test_the_default_gateway_is_assigned_only_on_request_and_never_announced(installed: Lab) -> None:
    lab, node = installed, installed.topology.nodes[0].name
    gateway = lab.topology.network[1]  # No other test's pool has it: a node's last gateway is remembered.
    route = ("default", "via", str(gateway), "table", "99")
    for one in lab.topology.nodes:
        lab.handle.execute(one.name, "ip", "route", "add", *route, check=True)
    try:
        async with opened(lab) as user:
            await user.pool("lan", f"{gateway}/32", "192.168.20.20/32")
            await user.write("L2Advertisement", "lan")
            assert "default gateway" in await user.told("lan", "ConfigurationQuestionable", SYSTEM, IP_ADDRESS_POOLS)
            await user.service("first")
            await user.has("first", "192.168.20.20")
            await user.service("second", loadBalancerIP=str(gateway), selector=None)
            await user.has("second", str(gateway))
            await user.told("second", "AddressOfGateway")
            endpoints = {"addressType": "IPv4", "endpoints": [{"addresses": ["198.18.0.9"], "nodeName": node}]}
            metadata = {"name": "second", "labels": {SERVICE_NAME_LABEL: "second"}}
            await user.kube.create(ENDPOINT_SLICES, {"metadata": metadata, **endpoints}, namespace=HOME)
            assert "default gateway" in await user.told("second", "announceFailed")
            await user.kube.delete(ENDPOINT_SLICES, "second", namespace=HOME)
    finally:
        for one in lab.topology.nodes:
            lab.run_on(one.name, "ip", "route", "del", *route)
