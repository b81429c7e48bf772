"""The budget of ARP frames, and the probes and link tests that wait for it."""

from ipaddress import IPv6Address

import pytest

from speaker.health.link.router_log import RouterLog
from speaker.layer2.arp_budget import RETRY_S, SHARED_MIN, WINDOW_S, ArpBudget
from speaker.layer2.probe.arp_probe import CONFLICT_DETECTION_SCHEDULE, ProbeResult, ProbeScheduler, SendProbe
from tests.support.builders_speaker import ETH0, ETH1, VIP

SIX = IPv6Address("2001:db8::7")


def use_up(budget, now=0.0, interface=ETH0):
    """Take all shared frames, and return their number."""
    return sum(budget.take_now(interface, now) for _ in range(2000))


def a_budget(ip_count):
    budget = ArpBudget()
    for number in range(ip_count):
        budget.follow(VIP + number, is_ours=True)
        budget.follow(SIX + number, is_ours=True)
    return budget


@pytest.mark.parametrize(("ip_count", "shared"), [(0, 8), (5, 8), (60, 60)])
def test_each_interface_has_eight_shared_frames_or_one_for_each_ipv4_address(ip_count, shared):
    budget = a_budget(ip_count)
    assert use_up(budget) == use_up(budget, interface=ETH1) == shared
    assert use_up(budget, now=1) == 0
    assert use_up(budget, now=WINDOW_S) == shared


def test_the_budget_shrinks_with_the_ips():
    budget = a_budget(10)
    budget.follow(VIP, is_ours=False)
    assert use_up(budget) == 9


def test_only_one_announcement_of_an_ip_in_a_second_needs_no_shared_frame():
    budget = ArpBudget()
    use_up(budget)
    assert [budget.take_announcement(ETH0, VIP, at) for at in (0.5, 1, 1.1)] == [True, False, True]
    assert use_up(budget, now=1.1) == SHARED_MIN - 1


def test_repeats_leave_half_to_the_others():
    budget = ArpBudget()
    assert sum(budget.take_now(ETH0, 0, leave_half=True) for _ in range(20)) == use_up(budget) == SHARED_MIN // 2


def test_a_sender_that_waits_keeps_a_frame_until_it_stops_asking():
    budget = ArpBudget()
    use_up(budget)
    assert not budget.take_in_turn("link test", [ETH0], 1)
    assert not budget.take_in_turn("cancelled", [ETH0], 1)
    assert sum(budget.take_in_turn("probes", [ETH0], WINDOW_S) for _ in range(20)) == SHARED_MIN - 2
    assert budget.take_in_turn("link test", [ETH0], WINDOW_S)
    assert not budget.take_in_turn("probes", [ETH0], 1 + 4 * RETRY_S)
    assert budget.take_in_turn("probes", [ETH0], 1 + 6 * RETRY_S)


def probe_timeline(budget, addresses):
    scheduler = ProbeScheduler(CONFLICT_DETECTION_SCHEDULE, lambda: 0, budget)
    for address in addresses:
        scheduler.probe(address, [ETH0, ETH1], now=0)
    timeline = []
    while (at := scheduler.wake_at()) is not None:
        timeline += [(at, effect) for effect in scheduler.tick(at)]
    return timeline


def test_an_ip_counts_as_free_only_after_its_probes_were_sent():
    budget = ArpBudget()
    use_up(budget, interface=ETH1)
    timeline = probe_timeline(budget, [VIP, SIX])
    first_at, second_at = (at for at, effect in timeline if effect == SendProbe(ETH0, VIP))
    assert first_at >= WINDOW_S
    assert timeline[-1] == (second_at + CONFLICT_DETECTION_SCHEDULE.listen_s, ProbeResult(VIP, ()))
    assert (CONFLICT_DETECTION_SCHEDULE.max_duration_s, ProbeResult(SIX, ())) in timeline


@pytest.mark.parametrize("ip_count", [5, 60, 1000])
def test_any_number_of_new_ips_is_probed_within_seconds(ip_count):
    timeline = probe_timeline(a_budget(ip_count), [VIP + number for number in range(ip_count)])
    assert sum(isinstance(effect, SendProbe) for _, effect in timeline) == 4 * ip_count
    ended_at, _ = timeline[-1]
    assert ended_at < 2.5


@pytest.mark.parametrize(("held_s", "is_silent"), [(0, True), (2.8, False)])
def test_the_wait_of_a_link_test_is_no_silence(held_s, is_silent):
    log = RouterLog()
    log.record(VIP, 0, answered=False, counts_loss=True, busy=False)
    log.held_back(held_s)
    log.record(VIP, 3, answered=False, counts_loss=True, busy=False)
    assert log.is_silent == is_silent
