"""When a node that has just booted is known to forward."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from speaker.decide.health import Check, Fault
from speaker.health.boot import STARTING, BootWait
from speaker.health.kube_proxy import LATE_STARTUP_S, STARTUP_S
from tests.builders_speaker import a_service, a_world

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
