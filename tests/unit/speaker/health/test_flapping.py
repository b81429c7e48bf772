"""Two outages within a minute are flapping, and one outage counts once."""

import pytest

from speaker.health.link.flapping import WINDOW_S, Flaps


def after(*outages, now, down_since=None):
    flaps = Flaps(started_at=0)
    for began_at, ended_at in outages:
        flaps.outage_ended(began_at, ended_at)
    flaps.update(now, down_since=down_since)
    return flaps


@pytest.mark.parametrize(("up_s", "is_flapping"), [(WINDOW_S - 1, True), (WINDOW_S + 1, False)])
def test_a_second_outage_is_a_flap_only_within_the_window(up_s, is_flapping):
    ended_at = 20 + up_s + 5
    assert after((15, 20), (20 + up_s, ended_at), now=ended_at).is_flapping is is_flapping


def test_the_first_outage_is_no_flap():
    assert not after((15, 20), now=20).is_flapping


def test_two_views_of_one_outage_count_once():
    assert not after((15, 20), (16, 21), now=21).is_flapping


def test_an_outage_from_before_the_start_does_not_count():
    assert not after((-1, 5), (15, 20), now=20).is_flapping


def test_flapping_ends_when_the_link_has_lasted_as_long_as_before():
    outages = (15, 20), (30, 35)
    assert after(*outages, now=44).is_flapping
    assert after(*outages, now=44).wake_at == 45
    assert not after(*outages, now=45).is_flapping


@pytest.mark.parametrize(
    ("down_since", "now", "is_flapping"),
    [(30, 33, True), (30, 500, True), (16, 33, False), (90, 93, False)],
    ids=["second", "long second", "the same", "too late"],
)
def test_a_second_outage_counts_before_it_ends(down_since, now, is_flapping):
    assert after((15, 20), now=now, down_since=down_since).is_flapping is is_flapping
