"""When a node that has just booted is known to forward."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from speaker.decide.health import Check, Fault
from speaker.health.service_proxy.boot import FIRST_SPEAKER_S, STARTING, BootWait
from speaker.health.service_proxy.kube_proxy import LATE_STARTUP_S, STARTUP_S, FirstSync, Result, parse_metrics
from tests.support.builders_speaker import a_service, a_world

DUAL_STACK = replace(a_service(), addresses=(ip_address("192.0.2.100"), ip_address("2001:db8::100")))
IPV4 = Fault(Check.NOT_FORWARDING, "192.0.2.0/24")
IPV6 = Fault(Check.NOT_FORWARDING, "2001:db8::/64")


def started(world, uptime_s=20):
    wait = BootWait(0, uptime_s)
    wait.follow(world)
    return wait


def test_a_probe_must_pass_in_each_ip_family():
    wait = started(a_world("a b", DUAL_STACK))
    wait.probe_passed(IPV4)
    wait.probe_passed(replace(IPV6, check=Check.UNREACHABLE))
    assert wait.failing(1) == [STARTING]
    wait.probe_passed(IPV6)
    assert wait.failing(1) == []


def test_the_wait_ends_without_any_probe():
    wait = started(a_world("a b", DUAL_STACK))
    assert wait.wake_at() == STARTUP_S
    assert wait.failing(STARTUP_S) == []
    assert wait.wake_at() is None


@pytest.mark.parametrize(
    ("world", "uptime_s"),
    [
        pytest.param(a_world("a b", DUAL_STACK), LATE_STARTUP_S, id="only the speaker restarts"),
        pytest.param(a_world("a", DUAL_STACK), 20, id="no other node"),
        pytest.param(a_world("a b"), 20, id="no Service"),
    ],
)
def test_no_wait(world, uptime_s):
    assert started(world, uptime_s).failing(0) == []


@pytest.mark.parametrize("uptime_s", [20, 86400])
@pytest.mark.parametrize(
    ("first", "from_10_s_on", "ends_at"),
    [
        (FirstSync.DONE, FirstSync.PENDING, 0),
        (FirstSync.ONLY_IPV4, FirstSync.DONE, 10),
        (FirstSync.PENDING, FirstSync.DONE, 10),
        (FirstSync.PENDING, FirstSync.PENDING, LATE_STARTUP_S),
        (FirstSync.PENDING, FirstSync.UNKNOWN, 9 + STARTUP_S),
        (FirstSync.NOT_STARTED, FirstSync.UNKNOWN, 10 + STARTUP_S),
    ],
)
def test_the_proxy_decides_when_the_wait_ends_whatever_the_uptime(uptime_s, first, from_10_s_on, ends_at):
    wait = started(a_world("a b", DUAL_STACK), uptime_s)
    waited_until = 0
    for now in range(400):
        wait.proxy_polled(first if now < 10 else from_10_s_on, now)
        if wait.failing(now):
            waited_until = now + 1
    assert waited_until == ends_at


@pytest.mark.parametrize(("uptime_s", "waits"), [(FIRST_SPEAKER_S - 1, True), (FIRST_SPEAKER_S, False), (86400, False)])
def test_only_the_first_speaker_after_a_boot_waits_for_a_healthy_proxy_without_metrics(uptime_s, waits):
    wait = started(a_world("a b", DUAL_STACK), uptime_s)
    for now in (0, STARTUP_S - 1):
        wait.proxy_polled(FirstSync.UNKNOWN, now)
        assert bool(wait.failing(now)) == waits
    assert wait.failing(STARTUP_S) == []


@pytest.mark.parametrize("polls_first", [False, True])
@pytest.mark.parametrize(
    ("ips", "first_sync", "waits"),
    [
        (DUAL_STACK.addresses[:1], FirstSync.ONLY_IPV4, False),
        (DUAL_STACK.addresses[:1], FirstSync.ONLY_IPV6, True),
        (DUAL_STACK.addresses[1:], FirstSync.ONLY_IPV6, False),
        (DUAL_STACK.addresses, FirstSync.ONLY_IPV4, True),
    ],
)
def test_only_the_ip_families_of_the_services_need_a_sync(ips, first_sync, waits, polls_first):
    wait = BootWait(0, uptime_s=86400)
    if polls_first:
        wait.proxy_polled(first_sync, 0)
    wait.follow(a_world("a b", replace(DUAL_STACK, addresses=ips)))
    if not polls_first:
        wait.proxy_polled(first_sync, 0)
    assert bool(wait.failing(0)) == waits


def test_passing_probes_overrule_the_metrics():
    wait = started(a_world("a b", DUAL_STACK))
    wait.probe_passed(IPV4)
    wait.probe_passed(IPV6)
    wait.proxy_polled(FirstSync.PENDING, 1)
    assert wait.failing(1) == []


@pytest.mark.parametrize(
    ("samples", "health", "expected"),
    [
        (['{ip_family="IPv4"} 1.7e+09', '{ip_family="IPv6"} 1.7e+09'], Result.BOTH_SYNCED, FirstSync.DONE),
        (['{ip_family="IPv6"} 1.7e+09'], Result.BOTH_SYNCED, FirstSync.ONLY_IPV6),
        (['{ip_family="IPv4"} 1.7e+09', '{ip_family="IPv6"} 0'], Result.BOTH_SYNCED, FirstSync.ONLY_IPV4),
        (['{ip_family="IPv4"} 1.7e+09'], Result.SYNCED, FirstSync.DONE),
        ([" 0"], Result.SYNCED, FirstSync.PENDING),
        ([" 1.7e+09"], Result.SYNCED, FirstSync.UNKNOWN),
        pytest.param([], Result.SYNCED, FirstSync.UNKNOWN, id="another program"),
    ],
)
def test_the_metrics_must_show_a_sync_of_each_ip_family(samples, health, expected):
    lines = [f"kubeproxy_sync_proxy_rules_last_timestamp_seconds{sample}" for sample in samples]
    content = "\n".join(["go_threads 9", *lines])
    assert parse_metrics(content.encode(), health) is expected
