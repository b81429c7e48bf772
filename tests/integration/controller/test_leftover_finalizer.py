"""The controller removes the finalizer of k3s's ServiceLB from deleted Services, if nothing else can own it."""

import asyncio
import json

import pytest

from controller import leftover_finalizer
from lab.waiting import until
from metallb_py.kube.k3s import ARGUMENTS, CLEANUP_FINALIZER
from metallb_py.kube.resources import NODES, SERVICES
from tests.integration.permissions import set_rules, tokens
from tests.support.api_servers import CLUSTER_ROLES
from tests.support.controller.cluster import ips

WAIT_S = 0.05
OFF = "server --disable servicelb"
ROLE = "metallb-system:controller"


@pytest.fixture(autouse=True)
def short_wait(monkeypatch):
    monkeypatch.setattr(leftover_finalizer, "WAIT_S", WAIT_S)


def node_metadata(arguments):
    return {"annotations": {ARGUMENTS: json.dumps(arguments.split()) if arguments else None}}


async def a_service(cluster, name, *finalizers, **spec):
    await cluster.service(name, **spec)
    await cluster.change(name, metadata={"finalizers": [CLEANUP_FINALIZER, *finalizers]})


async def delete(cluster, name):
    await cluster.client.delete(SERVICES, name, namespace="default")


async def finalizers(cluster):
    services, _ = await cluster.client.list(SERVICES, namespace="default")
    return {service.metadata.name: service.metadata.finalizers for service in services if service.metadata.name != "kubernetes"}


async def until_finalizers(cluster, **expected):
    async def as_expected():
        return await finalizers(cluster) == expected

    await until(as_expected)


async def until_released(cluster):
    async def released():
        return not ips(await cluster.get())

    await until(released)


async def test_only_the_leftover_finalizer_of_a_deleted_service_is_removed(cluster):
    await cluster.add(NODES, "n1", node_metadata(OFF))
    await cluster.add(NODES, "n2", node_metadata("agent"))
    await cluster.pool("default", "192.168.20.20/32")
    await a_service(cluster, "web")
    async with cluster.controlled(token=(await tokens(cluster))["controller"]):
        assert await cluster.address() == "192.168.20.20"
        await a_service(cluster, "live")
        await a_service(cluster, "foreign", loadBalancerClass="example.org/other")
        await delete(cluster, "foreign")
        await a_service(cluster, "held", "example.org/hold")
        await delete(cluster, "held")
        await delete(cluster, "web")
        await until_finalizers(cluster, live=(CLEANUP_FINALIZER,), foreign=(CLEANUP_FINALIZER,), held=("example.org/hold",))
        assert await cluster.address("live") == "192.168.20.20"


@pytest.mark.parametrize(
    ("first", "second"),
    [(OFF, "server"), (OFF, f"{OFF} --disable-cloud-controller"), (OFF, ""), ("agent", "agent")],
    ids=["servicelb-runs", "other-cloud-controller", "not-k3s", "no-server"],
)
async def test_the_finalizer_stays_while_it_may_have_an_owner(cluster, first, second):
    await cluster.add(NODES, "n1", node_metadata(first))
    await cluster.add(NODES, "n2", node_metadata(second))
    await cluster.pool()
    await a_service(cluster, "web")
    async with cluster.controlled():
        await cluster.address()
        await delete(cluster, "web")
        await until_released(cluster)
        await asyncio.sleep(10 * WAIT_S)  # Nothing may happen.
        assert await finalizers(cluster) == {"web": (CLEANUP_FINALIZER,)}
        await cluster.client.patch(NODES, "n2", {"metadata": node_metadata(OFF)})
        await until_finalizers(cluster)


async def test_a_role_that_only_updates_statuses_still_releases_the_ip(cluster):
    """MetalLB's Role is such."""
    token = (await tokens(cluster))["controller"]
    rules = (await cluster.client.get(CLUSTER_ROLES, ROLE)).document["rules"]
    only_update = [rule | {"verbs": ["update"]} if rule["resources"] == ["services/status"] else rule for rule in rules]
    await set_rules(cluster, CLUSTER_ROLES, ROLE, only_update)
    await cluster.add(NODES, "n1", node_metadata(OFF))
    await cluster.pool()
    await a_service(cluster, "web")
    async with cluster.controlled(token=token):
        await cluster.address()
        await delete(cluster, "web")
        await until_released(cluster)
        await set_rules(cluster, CLUSTER_ROLES, ROLE, rules)
        await until_finalizers(cluster)
