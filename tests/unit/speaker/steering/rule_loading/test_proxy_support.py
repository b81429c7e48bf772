"""What traffic steering concludes from a kube-proxy that does not answer."""

import pytest

from speaker.health.reports.report import KubeProxyState
from speaker.health.service_proxy.kube_proxy import LATE_STARTUP_S, ProxyCheck, Result
from speaker.health.service_proxy.proxy_client import ProxyClient
from speaker.steering.rule_loading.proxy_support import ProxySupport


@pytest.mark.parametrize(
    ("polls", "steers"),
    [
        ({0: Result.TIMEOUT, 3: Result.TIMEOUT}, True),
        ({0: Result.REFUSED, 1: Result.TIMEOUT}, True),
        ({0: Result.REFUSED}, False),
        ({LATE_STARTUP_S: Result.REFUSED, 2 * LATE_STARTUP_S: Result.TIMEOUT}, False),
    ],
)
async def test_a_kube_proxy_that_is_slow_at_boot_does_not_turn_steering_off(polls, steers):
    support, check = ProxySupport(ProxyClient(), changed=lambda: None, check_done=lambda: None), ProxyCheck(0)
    for now, result in polls.items():
        check.polled(result, now, endpoints=0, works_elsewhere=True)
        support.polled(result, check.state is KubeProxyState.STARTING)
    assert (not support.problem) is steers


@pytest.mark.parametrize(("before", "steers"), [(Result.SYNCED, True), (Result.REFUSED, False)])
async def test_dropped_health_checks_turn_steering_neither_off_nor_on(monkeypatch, before, steers):
    support = ProxySupport(ProxyClient(), changed=lambda: None, check_done=lambda: None)
    support.polled(before, starting=False)
    monkeypatch.setattr("speaker.steering.rule_loading.proxy_support.DOWN_S", 0)
    support.polled(Result.FILTERED, starting=False)
    assert (not support.problem) is steers
