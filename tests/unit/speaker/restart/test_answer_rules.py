"""The table that answers between two speakers. tests/networks/test_kernel_answers.py runs it in the kernel."""

from ipaddress import ip_address

from metallb_py.kernel.packets.ndp import solicited_node
from speaker.decide.world import Link
from speaker.restart.answer_rules import UNCLAIMED, group_anchor, key, render

IPV4, IPV6 = ip_address("192.0.2.7"), ip_address("2001:db8::12:3456:789a")
LINK_LOCAL = ip_address("fe80::ffff:ffff:fe00:1").packed


def test_each_interface_answers_only_for_its_own_ips_and_families():
    without_ipv6 = Link(2, "eth0", bytes(6))
    dual_stack = Link(3, "eth1", bytes(6), link_locals=(LINK_LOCAL,))
    rules = render({without_ipv6: [IPV4, IPV6], dual_stack: [IPV6]}, proxy_starting=False)
    answered = {chain: [ip for ip in (IPV4, IPV6) if str(key(ip)) in "".join(rules.chains[chain])] for chain in rules.chains}
    assert answered == {"at-2": [IPV4], "at-3": [IPV6]}
    assert rules.elements[UNCLAIMED] == {key(IPV4), key(IPV6)}


def test_a_group_anchor_has_the_ips_group_and_sorts_after_every_eui_64_address():
    anchor = group_anchor(IPV6)
    assert anchor.is_link_local
    assert solicited_node(anchor.packed) == solicited_node(IPV6.packed)
    assert anchor.packed > LINK_LOCAL
