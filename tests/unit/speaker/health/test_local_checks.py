"""Interfaces, the Node, kube-proxy, and the damping of what they report."""

from ipaddress import ip_interface, ip_network
from itertools import groupby

import msgspec
import pytest
from msgspec.structs import replace

from metallb_py.kube import objects
from speaker.decide.health import Check, Fault, NodeHealth
from speaker.health.damping import COMMON_RECOVERY_S, HOLD_DOWN_S, CommonFaults, Damper
from speaker.health.forwarding_check.targets import scopes
from speaker.health.from_api import speaker_nodes
from speaker.health.local import LocalChecks, own_addresses
from speaker.health.reports.report import KubeProxyState
from speaker.health.service_proxy.kube_proxy import ProxyCheck, Result, parse
from speaker.inputs import cache_transform
from speaker.inputs.observe import node_of
from speaker.inputs.stores import probe_port
from tests.support.builders_speaker import a_config, a_link, a_world, an_advertisement
from tests.unit.speaker.health.builders import LINK, SUBNET, address_of

UNPLUGGED = Fault(Check.NO_CARRIER, SUBNET)
OTHER = a_link("eth1", 3, subnets=(ip_network("198.51.100.0/24"),))


def test_lost_carrier_counts_only_for_the_last_interface_of_a_subnet_with_a_pool():
    checks, dead, spare = LocalChecks(), replace(LINK, carrier=False), replace(LINK, name="eth2")
    assert checks.failing(a_world(links=(LINK, replace(OTHER, carrier=False)))) == set()
    assert checks.failing(world := a_world(links=(dead, spare))) == set()
    assert own_addresses(world, {"eth0": [address_of("a")], "eth2": [address_of("b")]}) == {address_of("b"): spare}
    assert checks.failing(a_world(links=(replace(dead, subnets=()), OTHER))) == {UNPLUGGED}


def test_wifi_hides_no_dead_cable_that_has_the_route_and_is_no_fault_when_it_drops():
    wifi = replace(LINK, name="wlan0", routed_elsewhere=LINK.subnets)
    assert LocalChecks().failing(a_world(links=(replace(LINK, carrier=False), wifi))) == {UNPLUGGED}
    assert LocalChecks().failing(a_world(links=(LINK, replace(wifi, carrier=False)))) == set()


def test_overlapping_vpn_subnet_is_ignored():
    address = ip_interface("192.0.0.9/16")
    vpn = a_link("tap0", 3, subnets=(address.network,))
    assert LocalChecks().failing(a_world(links=(LINK, replace(vpn, carrier=False)))) == set()
    assert LocalChecks().failing(a_world(links=(replace(LINK, carrier=False), vpn))) == {UNPLUGGED}
    assert scopes(a_world(), [address, address_of("a")]).keys() == {SUBNET}


def test_a_docker_bridge_neither_causes_nor_hides_a_fault():
    bridge = replace(LINK, name="br-0123456789ab")
    assert LocalChecks().failing(a_world(links=(OTHER, replace(bridge, carrier=False)))) == set()
    assert UNPLUGGED in LocalChecks().failing(world := a_world(links=(replace(LINK, carrier=False), bridge)))
    assert own_addresses(world, {bridge.name: [address_of("a")]}) == {}


def test_not_ready_counts_only_until_the_node_has_been_ready():
    checks, world = LocalChecks(), a_world()
    assert [checks.failing(world, ready=one) for one in (False, True, False)] == [{Fault(Check.NODE_NOT_READY)}, set(), set()]


def test_a_named_interface_must_exist_and_have_carrier():
    config = a_config(an_advertisement(interfaces="eth1"))
    for links, check in ((LINK,), Check.NO_INTERFACE), ((LINK, replace(OTHER, up=False)), Check.NO_CARRIER):
        assert LocalChecks().failing(a_world(config=config, links=links)) == {Fault(check, "0.0.0.0/0", "default")}


@pytest.mark.parametrize(
    ("node", "drains"),
    [
        ({"metadata": {"name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z"}}, True),
        ({"spec": {"taints": [{"key": "node.kubernetes.io/out-of-service"}]}}, True),
        ({"status": {"conditions": [{"type": "Ready", "status": "False", "message": "[x, node is shutting down]"}]}}, True),
        ({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}, False),
        ({"spec": {"unschedulable": True, "taints": [{"key": "node.kubernetes.io/unschedulable"}]}}, False),
    ],
)
def test_shutdown_and_removal_drain_a_node_but_a_cordon_does_not(node, drains):
    world = a_world(node={"a": node_of(cache_transform.node(msgspec.convert(node, objects.Node)))})
    assert LocalChecks().failing(world) == ({Fault(Check.NODE_DRAINING)} if drains else set())


@pytest.mark.parametrize(
    ("spec", "port"), [({}, 80), ({"sessionAffinity": "ClientIP"}, 0), ({"loadBalancerSourceRanges": [SUBNET]}, 0)]
)
def test_a_service_whose_answer_depends_on_the_source_is_not_probed(spec, port):
    service = {"spec": {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 80}], **spec}}
    assert probe_port(cache_transform.service(msgspec.convert(service, objects.Service))) == port


@pytest.mark.parametrize(("down_s", "period_s", "demotions"), [(0.2, 1, 0), (1, 2, 1), (1, 10, 1), (1, 50, 3)])
def test_a_flapping_link_does_not_bounce_ips(down_s, period_s, demotions):
    damper = Damper()
    unhealthy = [
        bool(damper.update({UNPLUGGED} if step / 10 % period_s >= period_s - down_s else set(), step / 10, carrier_delay_s=0.3))
        for step in range(6000)
    ]
    assert sum(state for state, _ in groupby(unhealthy)) == demotions


def test_the_hold_down_is_reset_after_a_stable_time_and_skipped_for_a_common_fault():
    damper, fault = Damper(), Fault(Check.UNREACHABLE)
    for now in (0, 1000):
        damper.update({fault}, now)
        assert damper.update(set(), now) == (replace(fault, recovering=True),)
        assert damper.wake_at(now) == now + HOLD_DOWN_S
        assert damper.update(set(), now + HOLD_DOWN_S) == ()
    damper.update({fault}, 2000, everywhere={fault})
    assert damper.update(set(), 2001) == ()


def test_lost_carrier_counts_from_when_the_node_is_in_contact_with_the_others():
    damper = Damper()
    for now in (0, 2.5, 20):
        assert damper.update({UNPLUGGED}, now, carrier_delay_s=2.5, cut_off=True) == ()
    assert damper.update({UNPLUGGED}, 22.5, carrier_delay_s=2.5) == ()
    assert damper.is_undecided(22.5)
    assert damper.update({UNPLUGGED}, 25, carrier_delay_s=2.5) == (UNPLUGGED,)


def test_common_fault_ends_on_recovery_or_timeout():
    def faulty(common, now, names):
        health = {name: NodeHealth((UNPLUGGED,) * (name in names)) for name in "abc"}
        return "".join(name for name, one in common.apply(health, now).items() if one.faults)

    common = CommonFaults()
    assert [faulty(common, *step) for step in enumerate(["ab", "b", "abc", "bc", "c", ""])] == ["ab", "b", *["abc"] * 3, ""]
    assert [faulty(common, 10, "abc"), faulty(common, 11, "c")] == ["abc", "abc"]
    assert common.wake_at() == 11 + COMMON_RECOVERY_S
    assert faulty(common, 11 + COMMON_RECOVERY_S, "c") == "c"


@pytest.mark.parametrize(
    ("code", "body", "result"),
    [
        (200, '{"lastUpdated": "2026-01-01", "healthy": true, "status": {"IPv4": {}}}', Result.SYNCED),
        (200, '{"lastUpdated": "2026-01-01", "healthy": true, "status": {"IPv4": {}, "IPv6": {}}}', Result.BOTH_SYNCED),
        (200, '{"lastUpdated": "2026-01-01", "healthy": true}', Result.NOT_SYNCED),
        (200, '{"lastUpdated": "0001-01-01 00:00:00 +0000 UTC"}', Result.NOT_SYNCED),
        (200, '{"lastUpdated": "2026-01-01", "currentTime": "2026-01-01"}', Result.SYNCED),  # Before 1.33, synced or not.
        (503, '{"lastUpdated": "2026-01-01"}', Result.STALE),
        (503, '{"lastUpdated": "2026-01-01", "nodeEligible": false}', Result.SYNCED),
        (404, "not found", Result.REFUSED),
    ],
)
def test_responses_of_kube_proxy(code, body, result):
    assert parse(code, body.encode()) is result


def polled(results, *, churn=True, elsewhere=True):
    check, now = ProxyCheck(0), 0
    for number, result in enumerate(results):
        check.polled(result, now, endpoints=number * churn, works_elsewhere=elsewhere)
        now += check.interval_s
    return check.state, check.failing


def test_kube_proxy_must_be_checked_again_after_endpoints_change():
    check = ProxyCheck(0)
    check.polled(Result.SYNCED, 0, endpoints=1, works_elsewhere=True)
    assert (check.is_current(1), check.is_current(2)) == (True, False)


def test_a_restart_or_the_absence_of_kube_proxy_is_no_fault():
    assert polled([Result.SYNCED, *[Result.REFUSED] * 15, Result.NOT_SYNCED]) == (KubeProxyState.UNKNOWN, False)
    assert polled([Result.REFUSED] * 100) == (KubeProxyState.STARTING, False), "the other nodes have one, so it is late"
    assert polled([Result.REFUSED] * 400) == (KubeProxyState.UNKNOWN, False)
    assert polled([Result.NOT_SYNCED] * 100) == (KubeProxyState.STARTING, False)
    assert polled([Result.NOT_SYNCED] * 400) == (KubeProxyState.UNKNOWN, False)


def test_a_hung_kube_proxy_is_a_fault_once_endpoints_change_unless_all_hang():
    hung = [Result.SYNCED, *[Result.TIMEOUT] * 3]
    assert polled(hung)[1]
    assert not polled(hung, churn=False)[1]
    assert not polled(hung, elsewhere=False)[1]
    assert not polled([*hung, Result.SYNCED])[1]
    assert polled([Result.SYNCED, *[Result.REFUSED] * 30], churn=False)[1]


def test_a_speaker_restart_does_not_heal_a_hung_kube_proxy_and_a_firewall_is_not_one():
    assert polled([Result.TIMEOUT] * 3, churn=False)[1]
    assert not polled([Result.TIMEOUT, Result.SYNCED, Result.TIMEOUT])[1]
    assert polled([Result.TIMEOUT, Result.NOT_SYNCED]) == (KubeProxyState.STARTING, False)
    assert polled([Result.FILTERED] * 100) == (KubeProxyState.UNKNOWN, False)


def test_without_memberlist_speaker_pods_count_only_while_all_run_the_same_image():
    def pod(node, image="new", component="speaker"):
        spec = {"nodeName": node, "containers": [{"image": image}]}
        return msgspec.convert({"metadata": {"labels": {"component": component}}, "spec": spec}, objects.Pod)

    assert speaker_nodes(pod("a"), [pod("a"), pod("b"), pod("c", "old", "controller")]) == {"a", "b"}
    assert speaker_nodes(pod("a"), [pod("a"), pod("b", "old")]) is None
