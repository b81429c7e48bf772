"""The size and consistency of the lap's table. tests/interop/test_lap.py shows what it does in the kernel."""

import re
from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from config.model import AddressRange
from metallb_py.kernel.netfilter import ruleset
from metallb_py.kernel.netfilter.flows import Frontend
from speaker.decide.buckets import BUCKETS
from speaker.decide.world import Node
from speaker.steering.avoidance import avoid_rules
from speaker.steering.forwarding.lap import rules
from speaker.steering.forwarding.lap.ips import History
from speaker.steering.forwarding.lap.nodes import Order
from speaker.steering.forwarding.lap.rules import ONLY_ANSWERS, STEPS_PER_S, Lap
from speaker.steering.forwarding.tunnel.layout import Layout, TunnelExit
from speaker.steering.forwarding.tunnel.state import gateway_of, id_of, mac_of
from tests.support.builders_speaker import VIP, a_link

VIP6 = ip_address("2001:db8::10")
MACS = {node: mac_of(Node(node)) for node in ("b", "c", "d", *(f"n{number}" for number in range(61)))}
IDS = {node: id_of(mac) for node, mac in MACS.items()}
LAYOUT = Layout(
    ip_address("10.0.0.1"),
    mac_of(Node("a")),
    {mac: ip_address("10.0.0.2") + number for number, mac in enumerate(MACS.values())},
    tuple(TunnelExit(AddressRange(first, first + 9), a_link()) for first in (VIP, VIP6)),
    macs=MACS,
    entries=(a_link(),),
)
HALVES = ("a", "b") * (BUCKETS // 2)
THIRDS = tuple("abc"[bucket % 3] for bucket in range(BUCKETS))
HISTORIES = (History(), History(("b",)), History(HALVES), History(HALVES, THIRDS), History(HALVES, THIRDS, by_client=True))


def asking(nodes):
    return Order(tuple(nodes), tuple(nodes), *[frozenset(nodes)] * 3)


def render(ips=None, order=None, version=4, *, has_dup=True, **lap):
    wanted = Lap({VIP: History()} if ips is None else ips, order or asking("bcd"), **lap)
    return rules.render(wanted, LAYOUT, version, has_dup=has_dup)


def script(table, version=4):
    return ruleset.script(rules.KINDS[version], ruleset.Outline(), table)


def size(table):
    """Return the number of rules, and of elements outside the map of IPs."""
    elements = sum(len(list(content)) for name, content in table.elements.items() if name != "ips")
    return sum(map(len, table.chains.values())), elements


def with_histories(histories, count):
    return render({VIP + number: histories[number % len(histories)] for number in range(count)})


def test_a_tables_size_follows_the_number_of_distinct_histories_and_not_of_ips():
    many = with_histories(HISTORIES, 5000)
    assert size(many) == size(with_histories(HISTORIES, len(HISTORIES)))
    assert size(many) > size(with_histories(HISTORIES[:-1], 5000))
    assert len(many.elements["ips"]) == 5000


def test_equal_maps_of_buckets_exist_once_and_are_not_filled_again():
    table = with_histories(HISTORIES, 10)
    assert sum(name.startswith("buckets-") for name in table.maps) == 2
    again = ruleset.script(rules.KINDS[4], ruleset.outline(ruleset.Outline(), table), with_histories(HISTORIES[::-1], 10))
    assert not re.search(r"(flush map|add element) .* (buckets-|found)", again)


def test_a_map_of_buckets_has_a_key_for_each_and_names_no_node_for_this_ones():
    table = render({VIP: History(servers=THIRDS)})
    (name,) = (name for name in table.maps if name.startswith("buckets-"))
    nodes = dict(element.split(" : ") for element in table.elements[name])
    assert list(map(int, nodes.values())) == [IDS.get(node, 0) for node in THIRDS]


def test_the_number_of_rules_does_not_grow_with_the_nodes():
    assert size(render(order=asking(MACS)))[0] == size(render(order=asking("b")))[0]


@pytest.mark.parametrize("count", [1, 3, 64])
def test_the_longer_a_lap_is_the_fewer_may_begin(count):
    table = render(order=asking(list(MACS)[:count]))
    rates = map(int, re.findall(r"limit rate (\d+)/second", "\n".join(table.chains["search"])))
    assert STEPS_PER_S - count < count * max(rates) <= STEPS_PER_S


def test_each_protocol_asks_its_nodes_in_their_order_and_none_without_a_tunnel():
    table = render(order=Order(tcp=("d", "gone", "b", "c"), udp=("c", "b"), reachable=frozenset({"b", "gone"})))
    assert table.elements["after_tcp"] == [f"{IDS['d']} : {IDS['b']}", f"{IDS['b']} : {IDS['c']}"]
    assert table.elements["after_udp"] == [f"{IDS['c']} : {IDS['b']}"]
    assert table.elements["reachable"] == {IDS["b"]}
    starts = re.findall(r"set (\d+) goto ask-(\w+)", "\n".join(table.chains["search"]))
    assert set(starts) == {(str(IDS["d"]), "tcp"), (str(IDS["c"]), "udp")}


def test_with_nobody_to_ask_a_search_drops_nothing():
    assert all(rule.endswith("goto finish") for rule in render(order=Order()).chains["search"])


@pytest.mark.parametrize(("version", "address"), [(4, VIP), (6, VIP6)])
def test_a_table_has_only_the_addresses_of_its_ip_version(version, address):
    both = frozenset({VIP, VIP6})
    table = render(dict.fromkeys(both, History()), version=version, disowned=both, node_ips=both, listens=True)
    assert table.elements["disowned"] == table.elements["nodes"] == [address]
    assert table.elements["ips"] == [f"{address} : 1"]
    (other,) = both - {address}
    assert str(other) not in script(table, version)


def test_a_node_that_only_answers_answers_like_any_other_and_takes_no_clients_packet():
    answering = rules.render(ONLY_ANSWERS, LAYOUT, 4).chains
    hub = render().chains
    assert [answering[name] == hub[name] for name in ("from-node", "direct", "asked", "refuse")] == [True] * 4
    assert any("from-client" in rule for rule in hub["arrive"])
    assert not any("from-client" in rule for rule in answering["arrive"])


@pytest.mark.parametrize("listens", [True, False])
def test_clients_are_noted_only_on_request(listens):
    assert ("update @clients" in script(render(listens=listens))) == listens


@pytest.mark.parametrize("version", [4, 6])
def test_without_dup_only_the_chain_that_copies_differs(version):
    with_dup = render(version=version)
    without = render(version=version, has_dup=False)
    assert without.tee.gateways == {id_of(mac): gateway_of(mac, version) for mac in MACS.values()}
    assert replace(without, tee=None) == replace(with_dup, chains={**with_dup.chains, without.tee.chain: []})
    assert " dup " not in script(without, version)


@pytest.mark.parametrize("history", HISTORIES)
@pytest.mark.parametrize("order", [Order(), asking("bc")])
def test_every_chain_and_set_that_a_rule_names_exists(history, order):
    table = render({VIP: history}, order, listens=True)
    text = script(table)
    assert set(re.findall(r"(?:goto|jump) ([\w-]+)", text)) <= table.chains.keys()
    assert set(re.findall(r"@([\w-]+)(?![\w,-])", text)) <= {*table.sets, *table.maps, *table.leases, "lease"}


def test_every_set_and_map_has_a_name_and_typeof_for_the_sake_of_older_nft():
    avoiding = avoid_rules.render({Frontend(VIP, "tcp", 80): ((VIP, 80),)})
    text = script(with_histories(HISTORIES, 5)) + ruleset.script(avoid_rules.KIND, ruleset.Outline(), avoiding)
    assert all("{ typeof " in line for line in text.splitlines() if line.startswith(("add set", "add map")))
    assert "map {" not in text
