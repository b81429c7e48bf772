"""The speaker follows the IP addresses of the node's interfaces, however many there are."""

from __future__ import annotations

import asyncio
from ipaddress import IPv4Address, IPv6Address, ip_interface

import pytest

from lab.waiting import until
from metallb_py.kernel.netlink.client import MESSAGES_PER_TURN
from speaker.layer2.host.links import LinkWatch
from tests.support.networks import rack
from tests.support.networks.hosts import ip, sysctl
from tests.support.networks.rack import MAC1, NODE, SWITCH, VIP4
from tests.support.wires import Lines, at_work

pytestmark = pytest.mark.needs("root")

MANY = 10_000


async def test_ten_thousand_addresses_are_learned_in_small_steps() -> None:
    ip(SWITCH, "link set port1 up master core")
    ip(NODE, "link set eth1 up; link add kube-ipvs0 arp off type bridge")
    async with rack.responder() as (engine, watch):
        rack.announce_on(engine, "eth1")
        # The loop is blocked meanwhile, so the netlink socket overflows.
        ip(NODE, ";".join(f"address add {IPv4Address('10.96.0.1') + n}/32 dev kube-ipvs0" for n in range(MANY)))
        await until(lambda: len(watch.addresses["kube-ipvs0"]) == MANY, "all addresses")
        await rack.until_repliers(VIP4, [MAC1])

    restarted, turns = LinkWatch(asyncio.Event(), Lines()), 0
    async with at_work(restarted.run()):
        while not restarted.synced:
            turns += 1
            await asyncio.sleep(0)
    assert len(restarted.addresses["kube-ipvs0"]) == MANY
    assert turns >= MANY // MESSAGES_PER_TURN


@pytest.mark.rfc("4862", "5.4")
async def test_address_changes_are_tracked_except_tentative() -> None:
    sysctl(NODE, "ipv6/conf/eth1/accept_dad", 1)
    async with rack.responder() as (_, watch):
        ip(
            NODE,
            """link set eth1 up; address add fe80::1/64 dev eth1; address add fe80::2/64 dev eth1 nodad
            address add 192.0.2.1 peer 192.0.2.2/32 dev eth1; address add 198.51.100.1/24 dev eth1""",
        )
        usable = set(map(ip_interface, ("fe80::2/64", "192.0.2.1/32", "198.51.100.1/24")))  # Without carrier DAD never ends.
        await until(lambda: set(watch.addresses["eth1"]) == usable, "exactly the usable addresses")
        (link,) = (one for one in watch.links if one.name == "eth1")
        assert link.link_locals == (IPv6Address("fe80::2").packed,)
        assert list(map(str, link.subnets)) == ["198.51.100.0/24"]
        ip(NODE, "address flush dev eth1")
        await until(lambda: not watch.addresses["eth1"], "all addresses to go")


async def test_gateways_of_all_tables_and_next_hops_are_found_and_the_last_outlives_its_route() -> None:
    ip(SWITCH, "link set port1 up master core")
    ip(
        NODE,
        """link set eth1 up; address add 198.51.100.9/24 dev eth1; address add 2001:db8:9::9/64 dev eth1 nodad
        route add default via 198.51.100.1 metric 7; route add default via 198.51.100.9 metric 8
        route add 203.0.113.0/24 via 198.51.100.77; route add ::/0 via fe80::1 dev eth1 metric 7""",
    )
    async with rack.responder() as (_, watch):

        def gateways() -> set[str]:
            return {str(one) for link in watch.links if link.name == "eth1" for one in link.gateways}

        assert gateways() == {"198.51.100.1"}
        assert [str(one) for link in watch.links for one in link.link_local_gateways] == ["fe80::1"]
        ip(
            NODE,
            "route add default table 9 nexthop via 198.51.100.2 nexthop via 198.51.100.3; route add ::/0 via 2001:db8:9::1",
        )
        everything = {"198.51.100.1", "198.51.100.2", "198.51.100.3", "2001:db8:9::1"}
        await until(lambda: gateways() == everything, "the new gateways")
        ip(NODE, "route del ::/0 via 2001:db8:9::1; route del default table 9")
        await until(lambda: gateways() == {"198.51.100.1", "2001:db8:9::1"}, "only the last gateway of a family to stay")


@pytest.mark.rfc("4862", "5.5.4")
async def test_permanent_addresses_precede_temporary_and_deprecated() -> None:
    old, new = ip_interface("2001:db8:1::9/64"), ip_interface("2001:db8:2::9/64")
    sysctl(NODE, "ipv6/conf/eth1/use_tempaddr", 2)
    ip(SWITCH, "link set port1 up master core")
    ip(NODE, f"link set eth1 up; address add {new} dev eth1 nodad mngtmpaddr; address add {old} dev eth1 nodad")
    async with rack.responder() as (_, watch):

        def routable() -> list[object]:
            return [one for one in watch.addresses["eth1"] if not one.is_link_local]

        await until(lambda: len(routable()) == 3, "the temporary address")
        assert set(routable()[:2]) == {old, new}
        ip(NODE, f"address change {old} dev eth1 nodad preferred_lft 0")
        await until(lambda: watch.deprecated == {old}, "the deprecation")
        assert routable()[::2] == [new, old]
