"""Which traces a speaker sends, and what it concludes from those that it gets."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from metallb_py.kernel.packets import ip, trace
from metallb_py.kernel.packets.syn import Flow
from metallb_py.kernel.packets.trace import TCP, UDP, Sighting
from speaker.health.forwarding_check.path import SCAN
from speaker.health.forwarding_check.probes import Watched
from speaker.health.forwarding_check.targets import groups
from speaker.health.forwarding_check.traces import REMEMBERED, Reach, TraceResults, TraceSender
from tests.support.builders_speaker import a_link, a_service, a_world
from tests.unit.speaker.health.builders import LINK, address_of, with_health

MACS = {address_of("b").ip: b"b"}
VIP = ip_address("192.0.2.100")
INTACT = Sighting(address_of("b").ip, VIP, translated=False)
TRANSLATED = Sighting(address_of("b").ip, ip_address("10.0.0.1"), translated=True)
FROM_A_CLIENT = Sighting(ip_address("192.0.2.77"), VIP, translated=True)
PASSES = [INTACT], [INTACT]
TAKEN = [INTACT], []


def service(name, address="192.0.2.100", **ports):
    return replace(a_service(), key=f"default/{name}", addresses=(ip_address(address),), **ports)


def sent(*services, unguarded="", rounds=3):
    """Return the protocol and port of each trace."""
    world = with_health(a_world("a b", *services, me="a"), unguarded=unguarded)
    own_groups = groups(world, {address_of("a"): LINK}).values()
    sender = TraceSender()
    return [(probe.protocol, probe.port) for _ in range(rounds) for probe in sender.traces(world, own_groups, MACS)]


def test_services_take_turns_and_udp_is_used_only_without_tcp():
    web = service("web", probe_port=80)
    mail = service("mail", probe_port=25)
    dns = service("dns", udp_ports=(53,))
    game = service("game", udp_ports=(7777,))
    assert sent(web, dns, mail) == [(TCP, 80), (TCP, 25), (TCP, 80)]
    assert sent(dns, game) == [(UDP, 53), (UDP, 7777), (UDP, 53)]


def test_the_search_for_a_service_continues_in_the_next_round():
    elsewhere = [service(f"routed-{number}", "198.51.100.1", probe_port=1) for number in range(SCAN + 1)]
    assert sent(*elsewhere, service("web", probe_port=80), rounds=2) == [(TCP, 80)]


def test_the_last_service_is_traced_again_while_the_search_finds_none():
    elsewhere = [service(f"routed-{number}", "198.51.100.1", probe_port=1) for number in range(3 * SCAN)]
    assert sent(service("web", probe_port=80), *elsewhere) == [(TCP, 80)] * 3


def test_traces_are_expected_only_while_the_subnet_has_a_service():
    sender = TraceSender()
    expected = []
    for services in ([], [service("web", probe_port=80)], [service("routed", "198.51.100.1", probe_port=80)]):
        world = with_health(a_world("a b", *services, me="a"))
        (group,) = groups(world, {address_of("a"): LINK}).values()
        list(sender.traces(world, [group], {}))
        expected.append(sender.is_traced(group))
    assert expected == [False, True, False]


def test_a_node_without_a_guard_gets_no_trace():
    assert sent(service("web", probe_port=80), unguarded="b") == []


def reach_after(*rounds, nodes="a b", links=(LINK,)):
    world = replace(with_health(a_world(nodes, me="a")), links=links)
    own_groups = groups(world, {address_of("a"): LINK}).values()
    results = TraceResults()
    for arrived, passed in rounds:
        results.record(Watched(LINK, arrived, passed), own_groups, world)
    return results.reach(world)


@pytest.mark.parametrize(
    ("rounds", "expected"),
    [
        pytest.param([([], [])] * 20, Reach.UNSEEN, id="lost on the network"),
        pytest.param([PASSES, *[([], [])] * 20], Reach.SEEN, id="the last result stays"),
        pytest.param([PASSES, TAKEN], Reach.SEEN, id="one missed"),
        pytest.param([TAKEN, TAKEN], Reach.BYPASSED, id="taken by tc"),
        pytest.param([TAKEN, PASSES, TAKEN, PASSES], Reach.BYPASSED, id="one of two Services"),
        pytest.param([([INTACT], [TRANSLATED])] * 2, Reach.BYPASSED, id="translated by tc"),
        pytest.param([([TRANSLATED], [TRANSLATED])] * 2, Reach.BYPASSED, id="translated by XDP"),
        pytest.param([TAKEN, TAKEN, *[PASSES] * (REMEMBERED - 1)], Reach.BYPASSED, id="recovering"),
        pytest.param([TAKEN, TAKEN, *[PASSES] * REMEMBERED], Reach.SEEN, id="recovered"),
        pytest.param([([FROM_A_CLIENT], [])] * 2, Reach.UNSEEN, id="not from a node"),
    ],
)
def test_result(rounds, expected):
    assert reach_after(*rounds) is expected


def test_kube_proxy_may_translate_behind_the_port_of_a_bridge():
    port = a_link("eth1", index=LINK.index + 1, bridge=LINK.index)
    assert reach_after(([TRANSLATED], [TRANSLATED]), links=(LINK, port)) is Reach.SEEN


def test_a_single_node_needs_no_trace():
    assert reach_after(nodes="a") is Reach.IRRELEVANT


@pytest.mark.parametrize("protocol", [TCP, UDP])
@pytest.mark.parametrize("ends", [("192.0.2.1", "192.0.2.100", "10.0.0.1"), ("2001:db8::1", "2001:db8::100", "fd00::1")])
def test_a_trace_shows_whether_its_destination_was_translated(ends, protocol):
    source, target, pod = map(ip_address, ends)
    frame = trace.frame(Flow(bytes(6), bytes(6), source, target, trace.SOURCE_PORT, 80), protocol)
    assert trace.read(frame, source.version) == Sighting(source, target, translated=False)
    assert trace.read(frame.replace(target.packed, pod.packed), source.version) == Sighting(source, pod, translated=True)


def test_another_protocol_is_no_trace():
    assert trace.read(bytes(12) + ip.packet(bytes(8), 1, bytes(20), ttl=1), 4) is None
