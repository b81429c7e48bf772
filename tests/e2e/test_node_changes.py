"""A node's address and links change under its speaker."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import pytest

from lab.harness.stage import Stage
from lab.observation import daemons
from lab.waiting import until
from tests.e2e.owners import answering, owners, split
from tests.support.labs import Lab
from tests.support.marks import long
from tests.support.networks.hosts import ip

pytestmark = pytest.mark.needs("root", "nginx", "nft")


@contextmanager
def restored(lab: Lab, name: str) -> Iterator[None]:
    """Give a node its address, routes and Node status back afterwards."""
    node, saved = lab.topology.node(name), lab.paths.root / "routes"
    lab.run_on(name, "sh", "-c", f"ip -4 route save dev eth0 > {saved}").check_returncode()
    default = lab.run_on(name, "ip", "-4", "route", "show", "default").stdout.split()
    try:
        yield
    finally:
        lab.command("heal")
        lab.run_on(name, "ip", "link", "del", "wlan0")
        script = f"ip -4 address flush dev eth0; ip address add {node.address} dev eth0; ip route restore < {saved}"
        lab.run_on(name, "sh", "-c", script).check_returncode()
        lab.run_on(name, "ip", "route", "replace", *default)
        report_address(lab, name, str(node.ip))


def report_address(lab: Lab, name: str, address: str) -> None:
    """Do what the kubelet does when it notices another address."""
    patch = [{"op": "replace", "path": "/status/addresses/0/address", "value": address}]
    lab.user.run("patch", "node", name, "--subresource=status", "--type=json", "-p", json.dumps(patch))


async def until_given_up(stage: Stage, node: str, addresses: Mapping[str, str], cause: str) -> None:
    async def gave_up() -> bool:
        status = next(one for one in await daemons.statuses(stage.paths) if one.get("node") == node and "gossip" in one)
        gossip, plan = status["gossip"], status["plan"]
        probing = any("conflicts" in one["detail"] for one in plan["services"].values())
        return cause in gossip["lost_address"] and len(gossip["members"]) == 1 and not probing and not plan["owned"]

    await until(gave_up, f"{node} to give its IPs up")
    for address in addresses.values():
        await until(lambda address=address: len(found := answering(stage, address)) == 1 and found < {*stage.nodes} - {node})


async def test_a_node_with_another_address_gives_its_ips_up_until_its_speaker_has_followed(lab: Lab) -> None:
    async with split(lab) as (stage, addresses):
        before = await owners(stage)
        name, new = min(before.values()), lab.topology.network[9]
        with restored(lab, name):
            ip(lab.topology.netns(name), "address flush dev eth0 to 0.0.0.0/0")
            ip(lab.topology.netns(name), f"address add {new}/24 dev eth0")
            await until_given_up(stage, name, addresses, "is on no interface")

            report_address(lab, name, str(new))
            lab.handle.kill_container(name, "speaker")  # It starts with the old Pod IP, as it may after a reboot.

            async def followed() -> bool:
                views = [one["gossip"]["members"] for one in await daemons.statuses(lab.paths) if "gossip" in one]
                return sum((one["name"], one["address"]) == (name, str(new)) for view in views for one in view) == 3

            await until(followed, "all speakers to know the new address")
        lab.handle.kill_container(name, "speaker")  # Its watches from the second address would take 30 s to fail.
        assert await owners(stage) == before


@pytest.mark.parametrize("cause", ["is on no interface", pytest.param("has no carrier", marks=long)])
async def test_wifi_in_the_same_subnet_does_not_keep_the_ips_of_a_node_without_its_cable(lab: Lab, cause: str) -> None:
    async with split(lab) as (stage, addresses):
        name = min((await owners(stage)).values())
        node, switch = lab.topology.netns(name), lab.topology.netns("sw")
        with restored(lab, name):
            ip(switch, f"link add air up master br0 type veth peer name wlan0 netns {node}")
            ip(node, f"address add {lab.topology.network[9]}/24 dev wlan0 metric 600")
            ip(node, "link set wlan0 up")
            lab.command("link", "down", name)
            if cause == "is on no interface":
                ip(node, "address flush dev eth0 to 0.0.0.0/0")
            await until_given_up(stage, name, addresses, cause)
        await owners(stage)
