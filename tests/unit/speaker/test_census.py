"""What a speaker tells the others about its buckets."""

import pytest

from speaker.steering.forwarding.census import Census
from speaker.steering.forwarding.moves import Holders
from tests.support.builders_speaker import VIP


@pytest.mark.parametrize(
    ("passed_on", "joining", "reported"), [(0b110, False, 0b001), (0b100, False, 0b011), (0b110, True, 0b011)]
)
def test_a_new_share_is_reported_to_the_ring_only_once_its_rules_are_loaded(passed_on, joining, reported):
    census = Census("a", {VIP: Holders("a", {"a": 0b011, "b": 0b100})}, lambda _: passed_on)
    census.answer("b", {VIP: False}, joining=joining)
    ((_, answer),) = census.take_outbox()
    assert answer.masks == {VIP: reported}
