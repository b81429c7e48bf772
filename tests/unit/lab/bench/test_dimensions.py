"""No input of one namespace slows the daemons down. Work is counted in function calls, so the host's load plays no part."""

from contextlib import contextmanager
from functools import cache

import pytest

from lab.bench.scale.dimensions import inputs, measure
from lab.bench.scale.dimensions.loop import counting_calls
from lab.bench.scale.dimensions.measure import Phase
from tests.support.marks import system

DIMENSIONS = {dimension.name: dimension for dimension in inputs.DIMENSIONS}
SETUPS = {setup.name: setup for setup in measure.SETUPS}
STEERING = ["default, layer 2", "default, BGP"]
FACTOR = 4
SMALL = {
    "Services": 60,
    "Services with direct server return": 60,
    "sharers": 60,
    "sharers with direct server return": 60,
    "ports": 200,
    "endpoints": 200,
    "slices": 200,
    "source ranges": 200,
    "annotations": 200,
    "advertisements": 10,
    "peers": 10,
    "edits": 10,
}
"""Sizes from which a quadratic cost would show, and at which there is more than one batch."""
OF_ONE_SERVICE_OR_IP = ["sharers", "sharers with direct server return", "ports", "endpoints", "slices", "annotations"]


@cache
def small_and_large(setup, dimension):
    sizes = (SMALL[dimension], FACTOR * SMALL[dimension])
    with counting_calls() as meter:
        return [measure.costs(SETUPS[setup], DIMENSIONS[dimension], size, meter) for size in sizes]


@system
@pytest.mark.parametrize("dimension", SMALL)
@pytest.mark.parametrize("setup", ["controller", *STEERING])
def test_work_grows_no_faster_than_the_input(setup, dimension):
    small, large = small_and_large(setup, dimension)
    growth = {phase: large[phase].total / small[phase].total for phase in Phase}
    assert max(growth.values()) < 1.4 * FACTOR, growth


@system
@pytest.mark.parametrize("dimension", OF_ONE_SERVICE_OR_IP)
@pytest.mark.parametrize("setup", ["controller", *STEERING])
def test_an_unrelated_change_costs_the_same_beside_a_large_service(setup, dimension):
    small, large = small_and_large(setup, dimension)
    for phase in (Phase.UNRELATED, Phase.UNRELATED_AFTER_DEATH):
        assert large[phase].total < 1.05 * small[phase].total, phase


@pytest.mark.parametrize("setup", STEERING)
def test_the_measured_speaker_announces_shares_and_steers(setup):
    (burst,) = DIMENSIONS["sharers with direct server return"].bursts(120, False)
    with measure.running(SETUPS[setup], lambda: 0) as run:
        speaker = run.daemon.speaker
        run.put(burst)
        assert speaker.layer2.direct_return.shares[inputs.FIRST_IP].weights.keys() == set(inputs.NODES)
        run.lose_node(burst)
        assert speaker.layer2.direct_return.shares[inputs.FIRST_IP].weights.keys() == set(inputs.SURVIVORS)
        assert len(speaker.steering.steering.avoidance.kernel.redirects_loaded.backends) == 120
        routed = [key for key, decision in speaker.bgp.announcer.table.decisions.items() if decision.offers]
        announced = speaker.context.plan.services_at(inputs.FIRST_IP)
        assert len({*routed, *announced} - {"shop/web"}) == 120


@contextmanager
def with_route_failover(nodes, services):
    """Run a speaker until its rules are loaded, and yield it with the lap's tables. Its meter counts calls."""
    (burst,) = inputs.more_nodes(services).bursts(nodes, True)
    counters = []

    def calls_so_far():
        return sum(counter() for counter in counters)

    with measure.running(SETUPS["default, route failover"], calls_so_far) as run:
        run.put(burst)
        run.wait(2 * measure.SETTLE_S)
        tables = run.daemon.speaker.steering.steering.forwarding.tables
        assert sum(bool(history.servers) for history in tables.loaded.ips.values()) == services + 1
        with counting_calls() as counter:
            counters.append(counter)
            yield run, tables


def test_with_route_failover_a_changed_service_reviews_only_its_own_ip():
    def calls(services):
        with with_route_failover(3, services) as (run, tables):
            histories = tables.loaded.ips
            same_shares = sum(run.put(inputs.small_service(1, inputs.SURVIVORS)))
            assert tables.loaded.ips == histories
            local = inputs.local_service(inputs.NODES)
            run.put(local)
            run.wait()
            histories = tables.loaded.ips
            new_shares = sum(run.put(inputs.local_service(inputs.SURVIVORS)) + run.wait())
            assert sum(tables.loaded.ips[ip] != history for ip, history in histories.items()) == 1
            return same_shares, new_shares

    few, many = calls(20), calls(220)
    assert many[0] < 1.05 * few[0]
    # Each load of the table writes all IPs out once, which takes a few calls for each.
    assert (many[1] - few[1]) / 200 < 150


@system
def test_with_route_failover_a_death_costs_each_service_the_same_among_many_nodes():
    def calls(nodes, services):
        with with_route_failover(nodes, services) as (run, tables):
            held_before = tables.loaded.ips[inputs.FIRST_IP].servers.count(inputs.ME)
            turns = run.lose_node([])
            assert tables.loaded.ips[inputs.FIRST_IP].servers.count(inputs.ME) > held_before
            arrived_together = [history for ip, history in tables.loaded.ips.items() if ip >= inputs.FIRST_IP]
            assert len(set(map(id, arrived_together))) == 1
            return sum(turns)

    def per_service(nodes):
        calls(nodes, 1)  # This fills the caches of the process.
        # Both numbers of Services fit into one batch, so the table is loaded equally often.
        return (calls(nodes, 25) - calls(nodes, 5)) / 20

    assert per_service(50) < 1.5 * per_service(3)


def test_a_service_over_a_limit_keeps_its_ip_and_gets_an_event():
    (burst,) = DIMENSIONS["ports of 1,000 endpoints"].bursts(11, False)
    with measure.running(SETUPS["default, layer 2"], lambda: 0) as run:
        speaker = run.daemon.speaker
        run.put(burst)
        run.lose_node(burst)
        assert speaker.context.plan.services_at(inputs.FIRST_IP) == ("games/large",)
        assert "exceed 10,000" in speaker.steering.report().skipped["games/large"]
        correlator = speaker.api.recorder.correlator
        reasons = []
        while event := correlator.take(("Service", "games", "large", "large")):
            reasons += [event.occurrence.reason] * event.repeats
            correlator.given_up(event)
        assert reasons.count("EndpointsNotAvoided") == 1


@pytest.mark.parametrize("setup", ["controller", *STEERING])
@system
def test_edits_leave_no_memory_behind(setup):
    few, many = (measure.memory(SETUPS[setup], DIMENSIONS["edits"], edits) for edits in (20, 100))
    assert many.left - few.left < 100_000  # Each version has about 15 kB of ports.


@system
def test_a_speaker_reads_many_services_in_several_turns():
    with counting_calls() as meter, measure.running(SETUPS["basic, layer 2"], meter) as run:
        (burst,) = DIMENSIONS["Services of 100 endpoints"].bursts(600, False)
        turns = run.put(burst)[len(burst) :]
    assert max(turns) < sum(turns) / 4


def test_the_speakers_of_more_nodes_take_their_part_of_the_ips():
    (burst,) = inputs.more_nodes(services=60).bursts(30, False)
    with measure.running(SETUPS["basic, layer 2"], lambda: 0) as run:
        run.put(burst)
        run.wait()
        plan = run.daemon.speaker.context.plan
        announced = [number for number in range(60) if plan.services_at(inputs.FIRST_IP + number)]
    assert 0 < len(announced) < 8  # One of three speakers would have about 20.
