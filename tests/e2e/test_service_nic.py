"""Nodes with a management NIC and a service NIC: a fault of the second moves only the IPs that are announced on it."""

import os
from collections.abc import Iterator

import pytest

from lab.cluster.handle import SYSTEM
from lab.harness.stage import NAMESPACE
from lab.waiting import until
from tests.e2e.processes import ip
from tests.e2e.stages import a_stage
from tests.support.labs import Lab

pytestmark = pytest.mark.needs("root", "nginx", "nft")

HOSTS = {"client": "10", "n1": "11", "n2": "12", "n3": "13"}
VIP = "198.51.100.200"
CONFIGURATION = {
    "IPAddressPool": {"addresses": [f"{VIP}/32"], "autoAssign": False},
    "L2Advertisement": {"ipAddressPools": ["second"]},
}


@pytest.fixture
def switch(lab: Lab) -> Iterator[str]:
    """The namespace of a second switch, whose ports are named after the hosts."""
    name = f"lbnic{os.getpid()}"
    ip("netns", "add", name)
    try:
        ip("-n", name, "link", "add", "br0", "up", "type", "bridge")
        for host, number in HOSTS.items():
            there = lab.topology.netns(host)
            peer = f"peer name eth1 address 02:00:00:00:01:{number} netns {there}"
            ip(*f"-n {name} link add {host} up master br0 type veth {peer}".split())
            ip("-n", there, "address", "add", f"198.51.100.{number}/24", "dev", "eth1")
            ip("-n", there, "link", "set", "eth1", "up")
        yield name
    finally:
        ip("netns", "del", name)
        for kind in CONFIGURATION:
            lab.user.delete(kind, "second", namespace=SYSTEM)


async def test_an_ip_leaves_a_silent_switch_port_and_then_a_nic_without_carrier(lab: Lab, switch: str) -> None:
    async def served_by(nodes: set[str]) -> str:
        def look() -> str | None:
            works = lab.run_on("client", "curl", "-sf", "--noproxy", "*", "-m", "1", f"http://{VIP}/").returncode == 0
            entry = lab.run_on("client", "ip", "neighbour", "show", VIP).stdout
            return next((node for node in nodes if works and f":01:{HOSTS[node]}" in entry), None)

        return await until(look, f"an answer through one of {nodes}")

    others = [f"management-{number}" for number in range(4)]
    async with a_stage(lab, *others) as stage:
        head = {"apiVersion": "metallb.io/v1beta1", "metadata": {"name": "second", "namespace": SYSTEM}}
        lab.user.apply_documents([{**head, "kind": kind, "spec": spec} for kind, spec in CONFIGURATION.items()])
        await stage.create_service("second", {"metallb.io/address-pool": "second"})
        await stage.until_proxied("second")
        await stage.until_healthy()
        nodes = {"n1", "n2", "n3"}
        owner = await served_by(nodes)
        before = [await stage.settled_owner(f"{NAMESPACE}/{name}") for name in others]
        for fault in ("nomaster", "down"):
            ip("-n", switch, "link", "set", owner, fault)
            nodes.remove(owner)
            owner = await served_by(nodes)
        assert [await stage.settled_owner(f"{NAMESPACE}/{name}") for name in others] == before
