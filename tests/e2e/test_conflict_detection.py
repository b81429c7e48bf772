"""Speakers ask the lab's switch before they announce a new address."""

from __future__ import annotations

import os
import signal

import pytest

from lab.cluster.handle import SYSTEM
from lab.waiting import wait_for
from tests.e2e.installed import install, opened
from tests.e2e.workloads import a_deployment, curl
from tests.support.labs import Lab
from tests.support.networks.wire import questions

pytestmark = [pytest.mark.needs("root", "nginx", "nft")]


@pytest.fixture
def installed(lab: Lab) -> Lab:
    install(lab)
    return lab


async def test_conflicting_ip_is_replaced(installed: Lab) -> None:
    """The client has the first address of a pool."""
    lab = installed
    async with opened(lab) as user:
        taken, free = lab.topology.network[150], lab.topology.network[151]
        lab.run_on("client", "ip", "address", "add", f"{taken}/32", "dev", "eth0")
        try:
            metadata = {"name": "asking", "namespace": SYSTEM}
            pool = {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "metadata": metadata}
            lab.user.apply_documents([pool | {"spec": {"addresses": [f"{taken}-{free}"]}}])
            await user.write("L2Advertisement", "asking", ipAddressPools=["asking"])
            lab.user.apply_documents([a_deployment("asked")])
            await user.service("asked", namespace="default", selector={"app": "asked"})
            note = await user.told("asked", "AddressTaken", namespace="default")
            assert note.startswith(f"{lab.topology.machine('client').mac} has {taken}, so no node announces it")
            await user.has("asked", str(free), namespace="default")
            await user.told("asked", "nodeAssigned", namespace="default")
            wait_for(lambda: "Welcome to nginx" in curl(lab, "client", f"http://{free}"), "the client gets the page")
        finally:
            lab.run_on("client", "ip", "address", "delete", f"{taken}/32", "dev", "eth0")
            lab.user.delete("Deployment", "asked", namespace="default")


async def test_restarted_speakers_probe_an_ip_that_was_assigned_while_they_were_away(installed: Lab) -> None:
    """A rollout causes this: the report of a conflict goes with its speaker, and the controller assigns the IP again."""
    lab, taken = installed, installed.topology.network[152]
    async with opened(lab) as user:
        lab.run_on("client", "ip", "address", "add", f"{taken}/32", "dev", "eth0")
        speakers = lab.pids("speaker", "speaker").values()
        try:
            metadata = {"name": "asking", "namespace": SYSTEM}
            pool = {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "metadata": metadata}
            lab.user.apply_documents([pool | {"spec": {"addresses": [f"{taken}/32"]}}, a_deployment("pinned")])
            await user.write("L2Advertisement", "asking")
            try:
                for pid in speakers:
                    os.kill(pid, signal.SIGSTOP)
                await user.service("pinned", namespace="default", selector={"app": "pinned"}, loadBalancerIP=str(taken))
                await user.has("pinned", str(taken), namespace="default")
            finally:
                for pid in speakers:
                    os.kill(pid, signal.SIGKILL)
            await user.told("pinned", "AddressTaken", namespace="default")
            await user.has("pinned", namespace="default")
            with questions(lab.topology, "client") as client:
                assert not client.macs_of(taken)
        finally:
            lab.run_on("client", "ip", "address", "delete", f"{taken}/32", "dev", "eth0")
            lab.user.delete("Deployment", "pinned", namespace="default")
