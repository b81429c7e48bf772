"""Faults in a node's network: a blocked memberlist port, lost carrier, a bad uplink and reverse path filtering."""

from __future__ import annotations

import asyncio

import pytest

from lab.harness import events
from lab.harness.stage import NAMESPACE, Stage
from lab.observation import daemons
from lab.waiting import until, wait_for
from tests.e2e.doctor import configured, doctor
from tests.e2e.owners import ALL, answering, owners, split, until_answered_by
from tests.e2e.stages import a_stage
from tests.support.labs import Lab
from tests.support.networks.hosts import ip
from tests.support.networks.service_network import NIC, service_network

pytestmark = [pytest.mark.needs("root", "nginx", "nft")]


async def test_speaker_restarted_with_tcp_blocked_takes_only_unowned_ips(lab: Lab) -> None:
    async with split(lab) as (stage, addresses):

        async def defers() -> bool:
            plans = (one["plan"] for one in await daemons.statuses(lab.paths) if one.get("node") == "n1" and "gossip" in one)
            return sum("answers for" in one["detail"] for plan in plans for one in plan["services"].values()) == len(addresses)

        with events.close_memberlist_port(stage, "n1", "tcp"):
            events.replace_speaker(stage, "n1")
            await until(defers, "n1 has found that others answer for every IP")
            for address in addresses.values():
                await until_answered_by(stage, address, (ALL - {"n1"},))
                assert "n1" not in answering(stage, address)

            with events.partition(stage, ["n1"]):
                for address in addresses.values():
                    await until_answered_by(stage, address, (frozenset({"n1"}),))
            await until(defers, "n1 has yielded again")
        await owners(stage)


def test_doctor_names_rp_filter_and_lost_carrier(lab: Lab) -> None:
    def until_reported(code: str) -> None:
        wait_for(lambda: {one["code"] for one in doctor(lab) if one["code"].startswith("LB07")} == {code}, code)

    async def create_service() -> None:
        async with Stage.set(lab.paths) as stage:
            lab.user.apply_documents(config)
            await stage.create_service("second", {"metallb.io/address-pool": "servers"})
            await stage.settled_owner(f"{NAMESPACE}/second")

    only_n1 = [{"matchLabels": {"kubernetes.io/hostname": "n1"}}]
    config = [
        configured("IPAddressPool", "servers", addresses=["192.0.2.200/32"]),
        configured("L2Advertisement", "servers", ipAddressPools=["servers"], interfaces=[NIC], nodeSelectors=only_n1),
    ]
    with service_network(lab.topology):
        try:
            asyncio.run(create_service())
            ip(lab.topology.netns("n1"), f"address flush dev {NIC} scope global")
            until_reported("LB074")
            ip(lab.topology.netns("client"), "link set to-n1 down")
            until_reported("LB073")
        finally:
            lab.user.delete("Service", "second", namespace=NAMESPACE)
            lab.user.delete_documents(config)


async def test_doctor_names_both_sides_of_a_lossy_uplink(lab: Lab) -> None:
    def names_both_sides() -> bool:
        findings = [finding["finding"] for finding in doctor(lab, "warnings") if finding["code"] == "LB180"]
        return any("of n2, n3 unanswered, and answers n1; no IP moves" in text for text in findings)

    async with a_stage(lab, "web") as stage:
        await stage.settled_owner(f"{NAMESPACE}/web")
        stage.set_gateway(present=True)
        try:
            with events.lose_on_uplink(stage, ["n2", "n3"], 0.15):
                await until(lambda: asyncio.to_thread(names_both_sides), "a finding about both sides")
        finally:
            stage.set_gateway(present=False)
        await stage.until_healthy()
