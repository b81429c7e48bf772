"""When a full conntrack table explains a node's failed forwarding checks."""

import pytest
from msgspec.structs import replace

from speaker.decide.health import Check, Fault, NodeHealth
from speaker.steering.forwarding.full_conntrack import ENTRIES, LIMIT, explains_fault
from tests.support.builders_speaker import a_world

FAILING = Fault(Check.NOT_FORWARDING)


def explains(*faults, entries=100, limit=100, did_before=False):
    world = a_world()
    world = replace(world, cluster=replace(world.cluster, health={"a": NodeHealth(faults=faults)}))
    return explains_fault(world, {ENTRIES: entries, LIMIT: limit}.get, did_before=did_before)


@pytest.mark.parametrize(("entries", "limit", "is_full"), [(90, 100, True), (89, 100, False), (90, 0, False), (None, 9, False)])
def test_a_table_is_full_from_nine_tenths_of_its_limit(entries, limit, is_full):
    assert explains(FAILING, entries=entries, limit=limit) == is_full


def test_the_explanation_lasts_as_long_as_the_checks_fail():
    assert explains(FAILING, entries=1, did_before=True)
    assert not explains(replace(FAILING, recovering=True), did_before=True)
    assert not explains(Fault(Check.NO_CARRIER))
