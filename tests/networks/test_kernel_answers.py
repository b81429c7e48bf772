"""Between two speakers, the node's kernel answers ARP and NDP for the IPs that stay on it."""

from __future__ import annotations

import asyncio
import contextlib
import socket

import pytest
from msgspec.structs import replace

from lab.network.setns import inside
from lab.waiting import until
from metallb_py.kernel.host import LINUX
from metallb_py.kernel.packets import arp, ndp
from speaker.decide.world import Link
from speaker.restart import answer_rules
from speaker.restart.kernel_answers import KernelAnswers
from tests.support.marks import core
from tests.support.networks import rack
from tests.support.networks.hosts import execute, ip, neighbour, sysctl
from tests.support.networks.rack import CLIENT, CLIENT4, CLIENT6, CLIENT_MAC, MAC1, NODE, SWITCH, VIP4, VIP6, VIPS

pytestmark = pytest.mark.needs("root", "nft")

OWN_MAC = bytes.fromhex(MAC1.replace(":", ""))
ASKER_MAC = bytes.fromhex(CLIENT_MAC.replace(":", ""))
LINK_LOCAL = socket.inet_pton(socket.AF_INET6, "fe80::ff:fe00:1")
GROUP = "ff02::1:ff00:200"
PLAIN = "link set port1 up master core"
TRUNK = "link set port1 up; link add port1.20 link port1 up master core type vlan id 20"
BOND = "link add bond0 type bond mode active-backup; link set eth1 master bond0; link set bond0 up"
STACKS = {
    "eth1": (PLAIN, "link set eth1 up"),
    "br0": (PLAIN, f"link add br0 address {MAC1} up type bridge; link set eth1 up master br0"),
    "bond0": (PLAIN, BOND),
    "bond0.20": (TRUNK, f"{BOND}; link add bond0.20 link bond0 up type vlan id 20"),
}


def plug_in(top="eth1"):
    switch, node = STACKS[top]
    ip(SWITCH, switch)
    ip(NODE, f"link set lo up; {node}")
    rack.add_node_ips(top)
    return link_of(top)


def link_of(name):
    return Link(socket.if_nametoindex(name), name, OWN_MAC, link_locals=(LINK_LOCAL,))


async def start(ips_by_link, *, proxy_starting=False):
    await KernelAnswers(LINUX, lambda _: None).start(ips_by_link, proxy_starting=proxy_starting)


async def exchange(frame):
    """Send a frame from the client, and return the ARP and NDP frames that come back to its MAC address."""
    with inside(CLIENT):
        wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK)
    frames = []
    with wire, contextlib.suppress(BlockingIOError):
        wire.bind(("eth0", rack.ETH_P_ALL))
        wire.send(frame)
        await asyncio.sleep(0.05)
        while True:
            frames.append(wire.recv(2048))
    return [frame for frame in frames if frame[:6] == ASKER_MAC]


@pytest.mark.parametrize(
    "top",
    [
        pytest.param("eth1", marks=core),
        pytest.param("br0", marks=core),
        pytest.param("bond0", marks=pytest.mark.kernel("bond")),
        pytest.param("bond0.20", marks=pytest.mark.kernel("bond", "vlan")),
    ],
)
async def test_a_new_client_reaches_the_ips_in_both_families(top):
    link = plug_in(top)
    sysctl(NODE, "ipv4/conf/all/arp_ignore", 1)
    ip(NODE, f"address add {VIP4} dev lo; address add {VIP6} dev lo")
    below = {link_of("bond0"): VIPS} if top == "bond0.20" else {}
    await start({link: VIPS} | below)
    await rack.until_delivered(*VIPS)
    for vip in VIPS:
        assert neighbour(CLIENT, vip) == MAC1
        await rack.until_repliers(vip, [MAC1])
        assert await rack.repliers(vip + 1) == []


@pytest.mark.kernel("bond", "vlan")
async def test_an_interface_does_not_answer_in_the_vlans_above_it():
    plug_in("bond0.20")
    await start({link_of("bond0.20"): [VIP4 + 1], link_of("bond0"): VIPS})
    await rack.until_repliers(VIP4 + 1, [MAC1])
    assert [await rack.repliers(vip) for vip in VIPS] == [[], []]


@core
async def test_the_replies_are_those_of_a_speaker():
    await start({plug_in(): VIPS})
    await rack.until_repliers(VIP4, [MAC1])
    for request in (arp.request(ASKER_MAC, CLIENT4, VIP4), arp.probe(ASKER_MAC, VIP4)):
        assert await exchange(request) == [arp.reply_to(arp.read(request), OWN_MAC)]
    solicitation = ndp.solicitation(ASKER_MAC, CLIENT6, VIP6)
    assert await exchange(solicitation) == [ndp.reply_to(ndp.read(solicitation), OWN_MAC, LINK_LOCAL)]


@core
async def test_a_unicast_solicitation_without_an_option_gets_a_valid_reply():
    from scapy.layers import inet6, l2  # noqa: PLC0415 - The guest kernel would import it slowly.

    await start({plug_in(): VIPS})
    await rack.until_repliers(VIP6, [MAC1])
    packet = inet6.IPv6(src=str(CLIENT6), dst=str(VIP6), hlim=255) / inet6.ICMPv6ND_NS(tgt=str(VIP6))
    answer = inet6.IPv6(src="fe80::ff:fe00:1", dst=str(CLIENT6), hlim=255) / inet6.ICMPv6ND_NA(tgt=str(VIP6), R=0, S=1, O=0)
    replies = await exchange(bytes(l2.Ether(src=CLIENT_MAC, dst=MAC1) / packet))
    assert replies == [bytes(l2.Ether(src=MAC1, dst=CLIENT_MAC) / answer)]


@core
@pytest.mark.parametrize(("claimed", "other"), [VIPS, VIPS[::-1]], ids=["ARP", "NDP"])
async def test_the_answers_for_an_ip_end_when_another_host_claims_it(claimed, other):
    await start({plug_in(): VIPS})
    await rack.until_repliers(claimed, [MAC1])
    is_arp = claimed.version == 4
    await exchange(arp.announcement(ASKER_MAC, claimed) if is_arp else ndp.announcement(ASKER_MAC, CLIENT6.packed, claimed))
    await rack.until_repliers(claimed, [])
    await rack.until_repliers(other, [MAC1])


@core
async def test_the_next_speaker_removes_the_table_only_once_it_answers():
    await start({plug_in(): VIPS})
    answers = asyncio.Event()
    published = []
    taking_over = asyncio.create_task(KernelAnswers(LINUX, published.append).take_over(answers.is_set))
    await until(lambda: published, "the new speaker's start")
    await rack.until_repliers(VIP4, [MAC1])
    answers.set()
    await taking_over
    assert execute(NODE, "nft", "list", "tables") == ""
    assert all(published)


@pytest.mark.parametrize("proxy_starting", [False, True])
async def test_the_listing_shows_whether_the_speaker_still_waited_for_its_proxy(proxy_starting):
    await start({plug_in(): VIPS}, proxy_starting=proxy_starting)
    await rack.until_repliers(VIP4, [MAC1])
    listing = await LINUX.open_table(answer_rules.KIND).listing()
    assert listing
    assert (answer_rules.PROXY_STARTING in listing) == proxy_starting


async def test_the_answers_and_the_multicast_group_end_with_the_lease(monkeypatch):
    monkeypatch.setattr(answer_rules, "KIND", replace(answer_rules.KIND, lease_s=8))
    link = plug_in()
    addresses = ip(NODE, "address show", "-brief")
    assert GROUP not in ip(NODE, "maddress show dev eth1")
    await start({link: VIPS})
    await until(lambda: GROUP in ip(NODE, "maddress show dev eth1"), "the node to join the group")
    assert "src fe80::ff:fe00:1 " in ip(NODE, "route get fe80::ffff:ffff:ff00:1 dev eth1")
    await until(lambda: GROUP not in ip(NODE, "maddress show dev eth1"), "the node to leave the group")
    for vip in VIPS:
        await rack.until_repliers(vip, [])
    assert ip(NODE, "address show", "-brief") == addresses
