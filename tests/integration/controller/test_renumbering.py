"""Neither a new IPv6 prefix nor a corrected typo renumbers a Service, on a real API server."""

import asyncio
import json

from controller.decide import pool_changes
from lab.waiting import until
from lbctl.__main__ import main
from metallb_py.kube.resources import SERVICES
from tests.integration.controller.retention import until_stored
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import ips


def ranges(prefix):
    return ["192.168.20.100-192.168.20.199", f"2001:db8:{prefix}::1000/120"]


def pair(number, prefix):
    return [f"192.168.20.{100 + number}", f"2001:db8:{prefix}::{0x1000 + number:x}"]


async def until_assigned(cluster, expected):
    async def assigned():
        services, _ = await cluster.client.list(SERVICES, namespace="default")
        return {service.metadata.name: ips(service).split() for service in services if ips(service)} == expected

    await until(assigned)


async def predicted(cluster, prefix, capsys):
    file = cluster.path / "pool.json"
    metadata = {"name": "lan", "namespace": NAMESPACE}
    file.write_text(json.dumps({"kind": "IPAddressPool", "metadata": metadata, "spec": {"addresses": ranges(prefix)}}))
    words = ["diff", "-f", str(file), "-o", "json", f"--kubeconfig={cluster.server.kubeconfig}"]
    capsys.readouterr()
    assert await asyncio.to_thread(main, words) == 1
    effects = json.loads(capsys.readouterr().out)["effects"]
    return {effect["service"].removeprefix("default/"): effect["after"]["addresses"] for effect in effects}


async def test_fifty_services_keep_their_host_parts(cluster, monkeypatch, capsys):
    numbers = {f"web-{age:02}": 49 - age for age in range(50)}  # Allocation by age would reverse them.

    def expected(prefix):
        return {name: pair(number, prefix) for name, number in numbers.items()}

    await cluster.pool("lan", *ranges(1))
    for name, number in numbers.items():
        policy = "PreferDualStack" if number % 2 else "RequireDualStack"
        request = {"metallb.io/loadBalancerIPs": ",".join(pair(number, 1)).replace("2001:db8:1", "")}
        await cluster.service(name, ipFamilyPolicy=policy, annotations=request if number % 5 == 4 else {})
        await cluster.write_status(name, *({"ip": ip} for ip in pair(number, 1)), pool="lan")

    assert await predicted(cluster, 2, capsys) == expected(2)
    monkeypatch.setattr(pool_changes, "CONFIRM_S", 0.2)
    async with cluster.controlled():
        await cluster.quiet()
        await cluster.change_pool("lan", addresses=ranges(2))
        await until_assigned(cluster, expected(2))

    async def change_is_pending():
        return (await cluster.status())["pending_pool_removal"]

    # The new Service and the restart come at the worst time: the new prefix is free, and no Service has moved yet.
    assert await predicted(cluster, 3, capsys) == expected(3)
    monkeypatch.setattr(pool_changes, "CONFIRM_S", 3600.0)
    new = {"new": pair(50, 3)}
    async with cluster.controlled():
        await cluster.quiet()
        await cluster.change_pool("lan", addresses=ranges(3))
        await until(change_is_pending)
        # Without a request, it would wait as long as the others.
        await cluster.service("new", ipFamilyPolicy="RequireDualStack", annotations={"metallb.io/address-pool": "lan"})
        await until_assigned(cluster, expected(2) | new)
    async with cluster.controlled():
        await until_assigned(cluster, expected(3) | new)


async def test_an_undone_typo_keeps_the_ip_across_a_restart(cluster):
    await cluster.pool()
    await cluster.service(annotations={"metallb.io/address-pool": "typo"})
    await cluster.write_status("web", {"ip": "192.168.20.22"}, pool="default")
    async with cluster.controlled():
        await until_assigned(cluster, {})
        await until_stored(cluster, "web", previous=True)
    await cluster.change("web", metadata={"annotations": {"metallb.io/address-pool": None}})
    async with cluster.controlled():
        assert await cluster.address() == "192.168.20.22"
