"""There is never more than one leader, and takeover is not delayed needlessly."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count

import pytest

from metallb_py.kube.lease import (
    EXTENDED_FOR_S,
    FORBIDDEN_GRACE_S,
    IDLE_S,
    REST_S,
    Candidate,
    ClockReading,
    LeaseRecord,
    LeaseTiming,
    Probe,
    Put,
    Read,
    Rests,
    Wait,
    Wakes,
)

TIMING = LeaseTiming()


def at(seconds: float) -> ClockReading:
    return ClockReading(seconds, seconds)


def leading(since: float = 0.0, identity: str = "a") -> Candidate:
    """A candidate that wrote the Lease at that time."""
    made = Candidate(identity, TIMING)
    made.observed(None, None, at(since))
    step = made.next(at(since))
    assert isinstance(step, Put)
    made.written(step.record, "1", at(since), at(since))
    return made


class TestTaking:
    """When a Lease may be taken."""

    def test_the_lease_is_read_first(self) -> None:
        assert Candidate("a", TIMING).next(at(0)) == Read()

    def test_a_missing_lease_is_made_at_once(self) -> None:
        made = Candidate("a", TIMING)
        made.observed(None, None, at(0))
        assert made.next(at(0)) == Put(LeaseRecord("a", 15), None, acquires=True)
        assert not made.leads(at(0))
        made.written(LeaseRecord("a", 15), "1", at(0), at(0))
        assert made.leads(at(9.9))
        assert not made.leads(at(10))

    def test_a_released_lease_is_taken_at_once(self) -> None:
        made = Candidate("b", TIMING)
        made.observed(LeaseRecord("", 1, transitions=4), "7", at(0))
        assert made.next(at(0)) == Put(LeaseRecord("b", 15, transitions=5), "7", acquires=True)

    def test_own_lease_from_before_a_restart_is_taken_at_once(self) -> None:
        made = Candidate("a", TIMING)
        made.observed(LeaseRecord("a", 15, "then", "then", 3), "7", at(0))
        assert made.next(at(0)) == Put(LeaseRecord("a", 15, "then", "then", 3), "7", acquires=True)

    def test_unrenewed_lease_expires_relative_to_its_observation(self) -> None:
        made = Candidate("b", TIMING)
        now, steps = 100.0, []
        while True:
            step = made.next(at(now))
            steps.append(step)
            if isinstance(step, Read):
                made.observed(LeaseRecord("a", 15), "7", at(now))
            elif isinstance(step, Wait):
                now += step.for_s
            else:
                break
        assert now == pytest.approx(115.0)
        assert step == Put(LeaseRecord("b", 15, transitions=1), "7", acquires=True)

    def test_renewal_resets_the_expiry(self) -> None:
        made = Candidate("b", TIMING)
        for number in range(20):
            made.observed(LeaseRecord("a", 15), str(number), at(number * 5.0))
            assert isinstance(made.next(at(number * 5.0)), Wait)
            made.next(at(number * 5.0 + 2))

    def test_holders_lease_duration_applies(self) -> None:
        made = Candidate("b", LeaseTiming.of(2))
        made.observed(LeaseRecord("a", 60), "7", at(0))
        made.next(at(0))
        made.observed(LeaseRecord("a", 60), "7", at(59))
        assert isinstance(made.next(at(59)), Wait)


def refused(made: Candidate, now: float, *, others_served: bool) -> None:
    """Deny a read of the Lease with 403, and report the result of the RBAC probe."""
    assert made.next(at(now)) == Read()
    made.forbidden(at(now), at(now))
    if made.next(at(now)) == Probe():
        made.probed(at(now), served=others_served)


class TestWithoutLeaseRbac:
    """A Role without permission for Leases is distinguished from a starting API server."""

    def test_leads_without_a_lease_if_only_leases_are_denied(self) -> None:
        made = Candidate("a", TIMING)
        refused(made, 0, others_served=True)
        assert not made.leads(at(0)), "the server may have learnt our Role between the two requests"
        refused(made, 0, others_served=True)
        assert made.leads(at(0))
        assert made.leads(at(10_000))

    def test_wait_on_a_server_that_denies_everything_is_bounded(self) -> None:
        made, now = Candidate("a", TIMING), 0.0
        while not made.leads(at(now)):
            refused(made, now, others_served=False)
            now += TIMING.retry_s
        assert FORBIDDEN_GRACE_S <= now <= FORBIDDEN_GRACE_S + 2 * TIMING.retry_s

    def test_outage_resets_the_denial_period(self) -> None:
        made = Candidate("a", TIMING)
        refused(made, 0, others_served=False)
        made.next(at(2))
        made.failed(at(2))
        refused(made, 100, others_served=False)
        assert not made.leads(at(100))

    def test_leaseless_leader_polls_and_yields_to_a_holder(self) -> None:
        made = Candidate("a", TIMING)
        refused(made, 0, others_served=True)
        refused(made, 0, others_served=True)
        assert made.next(at(0)) == Wait(TIMING.renew_s)
        refused(made, 5, others_served=True)
        assert made.next(at(10)) == Read()
        made.observed(LeaseRecord("b", 15), "3", at(10))
        assert not made.leads(at(10))

    def test_leaseless_leader_acquires_a_free_lease_without_a_gap(self) -> None:
        made = Candidate("a", TIMING)
        refused(made, 0, others_served=True)
        refused(made, 0, others_served=True)
        assert made.next(at(5)) == Read()
        made.observed(None, None, at(5))
        assert made.leads(at(5))
        step = made.next(at(5))
        assert isinstance(step, Put)
        made.written(step.record, "1", at(5), at(5))
        assert made.leads(at(5))
        assert not made.leads(at(15)), "it leads by the Lease now"

    def test_observed_holder_keeps_its_lease_duration(self) -> None:
        made = Candidate("a", TIMING)
        made.observed(LeaseRecord("b", 15), "3", at(0))
        made.next(at(0))
        for now in (2, 4, 14):
            refused(made, now, others_served=True)
            assert not made.leads(at(now))
        refused(made, 16, others_served=True)
        assert made.leads(at(16))

    def test_denied_leader_leads_until_the_renew_deadline(self) -> None:
        made = leading()
        assert isinstance(made.next(at(5)), Put)
        made.forbidden(at(5), at(5))
        assert made.next(at(5)) == Probe()
        made.probed(at(5), served=False)
        assert made.leads(at(9.9))
        assert not made.leads(at(10))


class TestLeading:
    """What a leader does."""

    def test_it_renews_after_a_third_of_the_duration(self) -> None:
        made = leading()
        assert made.next(at(0)) == Wait(5.0)
        assert made.next(at(5)) == Put(LeaseRecord("a", 15), "1", acquires=False)

    def test_it_stops_by_itself_if_it_cannot_renew(self) -> None:
        made = leading()
        made.failed(at(5))
        assert made.leads(at(9.9))
        assert made.next(at(5)) == Wait(1.25)
        assert made.next(at(7)) == Read()
        assert not made.leads(at(10))
        assert made.remaining_s(at(10)) == 0.0

    def test_time_counts_from_before_the_request(self) -> None:
        made = leading()
        made.written(LeaseRecord("a", 15), "2", at(5), at(5))
        assert not made.leads(at(15))

    def test_leadership_expires_by_the_fastest_clock(self) -> None:
        assert not leading().leads(ClockReading(1.0, 11.0))

    def test_leader_stops_when_the_lease_is_overwritten(self) -> None:
        made = leading()
        made.refused()
        assert not made.leads(at(1))
        made = leading()
        made.observed(LeaseRecord("b", 15), "9", at(1))
        assert not made.leads(at(1))

    def test_lease_is_released(self) -> None:
        made = leading()
        assert made.release() == Put(LeaseRecord("", 1), "1", acquires=False)
        assert not made.leads(at(1))
        assert Candidate("a", TIMING).release() is None

    def test_releases_only_its_own_lease_after_a_lost_renewal_response(self) -> None:
        made = leading()
        made.observed(LeaseRecord("a", 15), "9", at(1))
        assert made.release() == Put(LeaseRecord("", 1), "9", acquires=False)
        made.observed(LeaseRecord("b", 15), "10", at(1))
        assert made.release() is None


def resting() -> Candidate:
    made = leading()
    made.next(at(0), alone=True)
    assert isinstance(made.role, Rests)
    return made


class TestResting:
    """A lone leader that has nothing to write."""

    def test_it_rests_only_if_it_is_alone_and_idle(self) -> None:
        made = leading(since=IDLE_S - 1)
        made.wants_to_write(at(0))
        made.next(at(IDLE_S - 1), alone=True)
        made.next(at(IDLE_S), alone=False)
        assert not made.must_renew_first
        made.next(at(IDLE_S), alone=True)
        assert isinstance(made.role, Rests)

    def test_an_expired_leadership_does_not_return_as_a_rest(self) -> None:
        made = leading()
        made.next(at(10), alone=True)
        assert not made.leads(at(10))

    @pytest.mark.parametrize("cause", ["a write", "a standby", "time"])
    def test_it_wakes_by_replacing_its_own_revision(self, cause: str) -> None:
        made = resting()
        assert isinstance(made.next(at(REST_S - 1), alone=True), Wait)
        now = at(REST_S if cause == "time" else REST_S - 1)
        if cause == "a write":
            made.wants_to_write(now)
        assert made.next(now, alone=cause != "a standby") == Put(LeaseRecord("a", 15), "1", acquires=False)
        assert isinstance(made.role, Wakes)

    def test_a_step_of_the_clock_does_not_end_its_term(self) -> None:
        assert resting().leads(ClockReading(1, 10_000))

    def test_it_steps_down_if_it_cannot_wake_in_time(self) -> None:
        made = resting()
        made.wants_to_write(at(100))
        made.failed(at(109))
        assert made.leads(at(109))
        made.failed(at(110))
        assert not made.leads(at(110))


def renew(made: Candidate, sent_s: float, took_s: float = 0.0) -> int:
    """Return the duration in the renewal."""
    step = made.next(at(sent_s))
    assert isinstance(step, Put)
    made.written(step.record, str(sent_s), at(sent_s), at(sent_s + took_s))
    return step.record.duration_s


class TestSlowApiServer:
    """A Lease of 4 s, whose renewals come late."""

    def extended(self) -> Candidate:
        made = Candidate("a", LeaseTiming.of(4))
        made.observed(None, None, at(0))
        assert [renew(made, 0), renew(made, 1.5, took_s=1.5), renew(made, 3)] == [4, 4, 15]
        return made

    def test_the_duration_is_longer_until_renewals_have_been_in_time_for_a_while(self) -> None:
        made = self.extended()
        assert made.leads(at(12.9))
        durations = {second: renew(made, second) for second in range(5, 400, 2)}
        assert durations == {second: 15 if second < 3 + EXTENDED_FOR_S else 4 for second in durations}

    def test_the_shorter_duration_counts_even_if_the_response_is_lost(self) -> None:
        made = self.extended()
        last_s = 3 + int(EXTENDED_FOR_S)
        for second in range(5, last_s, 2):
            renew(made, second)
        assert made.next(at(last_s)).record.duration_s == 4
        assert not made.leads(at(last_s + 2.7))

    def test_a_step_of_the_wall_clock_extends_nothing(self) -> None:
        made = Candidate("a", LeaseTiming.of(4))
        made.observed(None, None, at(0))
        renew(made, 0)
        assert made.next(ClockReading(1.5, 1000)).record.duration_s == 4


@pytest.mark.parametrize(
    ("timing", "said"),
    [
        (LeaseTiming(), ""),
        (LeaseTiming.of(2), ""),
        (LeaseTiming.of(1), ""),
        (LeaseTiming(0), "at least one second"),
        (LeaseTiming(10, 10.0), "must exceed the renew deadline"),
        (LeaseTiming(15, 4.0, 5.0), "must exceed the renew interval"),
        (LeaseTiming(retry_s=0), "retry period"),
    ],
)
def test_unsafe_timings_are_rejected(timing: LeaseTiming, said: str) -> None:
    assert said in timing.problem()
    assert bool(said) == bool(timing.problem())


@dataclass
class Server:
    """The Lease, with a version."""

    record: LeaseRecord | None = None
    version: int = 0
    starts: tuple[float, ...] = ()

    def refuses(self, now: float) -> bool:
        """It has just started, and answers everything with 403."""
        return any(start <= now < start + 8 for start in self.starts)

    def put(self, put: Put) -> str | None:
        expected = str(self.version) if self.record is not None else None
        if put.version != expected:
            return None
        self.record, self.version = put.record, self.version + 1
        return str(self.version)


@dataclass
class Process:
    """A candidate on its own host, which may stall or be suspended at any point."""

    candidate: Candidate
    offset_s: float
    hurry: float
    believes_it_is_alone: bool = False
    slept_s: float = 0.0
    stopped_until: float = 0.0

    def now(self, real: float) -> ClockReading:
        return ClockReading(real - self.slept_s + self.offset_s, real * self.hurry)

    def may_write(self, real: float) -> bool:
        return self.candidate.leads(self.now(real)) and not self.candidate.must_renew_first


@dataclass
class Cluster:
    """Processes and one server in real time; every message may take long, get lost, or be overtaken."""

    rng: random.Random
    server: Server = field(default_factory=Server)
    real: float = 0.0
    queue: list[tuple[float, int, Callable[[], None]]] = field(default_factory=list)
    numbers: count[int] = field(default_factory=count)
    leaders: set[str] = field(default_factory=set)

    def later(self, delay_s: float, deed: Callable[[], None]) -> None:
        heapq.heappush(self.queue, (self.real + delay_s, next(self.numbers), deed))

    def delay(self) -> float:
        return self.rng.choice([0.01, 0.01, 0.1, 1.0, 4.0, 20.0]) * self.rng.random()

    def go_on(self, process: Process, deed: Callable[[], None]) -> None:
        """Do it once the process runs; sometimes it is stopped first, or its machine is suspended."""
        if self.rng.random() < 0.05:
            pause_s = 40 * self.rng.random()
            process.stopped_until = self.real + pause_s
            if self.rng.random() < 0.5:
                process.slept_s += pause_s
        if self.real < process.stopped_until:
            self.later(process.stopped_until - self.real, deed)
        else:
            deed()

    def turn(self, process: Process) -> None:
        now = process.now(self.real)
        if self.rng.random() < 0.02:
            process.candidate.wants_to_write(now)
        step = process.candidate.next(now, alone=process.believes_it_is_alone)
        if isinstance(step, Wait):
            self.later(step.for_s, lambda: self.go_on(process, lambda: self.turn(process)))
        elif isinstance(step, Read):
            self.later(self.delay(), lambda: self.read(process, now))
        elif isinstance(step, Probe):
            self.later(self.delay(), lambda: self.probe(process))
        else:
            self.later(self.delay(), lambda: self.put(process, step, now))

    def answer(self, process: Process, told: Callable[[], None]) -> None:
        def arrive() -> None:
            if self.rng.random() < 0.1:
                process.candidate.failed(process.now(self.real))
            else:
                told()
            self.turn(process)

        self.later(self.delay(), lambda: self.go_on(process, arrive))

    def read(self, process: Process, sent: ClockReading) -> None:
        if self.server.refuses(self.real):
            self.answer(process, lambda: process.candidate.forbidden(sent, process.now(self.real)))
            return
        record, version = self.server.record, str(self.server.version)
        self.answer(process, lambda: process.candidate.observed(record, version if record else None, process.now(self.real)))

    def probe(self, process: Process) -> None:
        served = not self.server.refuses(self.real)
        self.answer(process, lambda: process.candidate.probed(process.now(self.real), served=served))

    def put(self, process: Process, step: Put, sent: ClockReading) -> None:
        if self.rng.random() < 0.1:
            self.answer(process, lambda: process.candidate.failed(process.now(self.real)))
            return
        if self.server.refuses(self.real):
            self.answer(process, lambda: process.candidate.forbidden(sent, process.now(self.real)))
            return
        version = self.server.put(step)
        if version is None:
            self.answer(process, process.candidate.refused)
        else:
            self.answer(process, lambda: process.candidate.written(step.record, version, sent, process.now(self.real)))


@pytest.mark.parametrize("seed", range(40))
def test_two_processes_never_lead_at_one_moment(seed: int) -> None:
    """An hour with three processes: stalls, suspended hosts, delayed and lost messages, and API server restarts."""
    rng = random.Random(seed)  # noqa: S311 - a simulation
    cluster = Cluster(rng, Server(starts=tuple(range(0, 3600, 600))))
    processes = [
        Process(
            Candidate(name, LeaseTiming.of(rng.choice([2, 15]))),
            offset_s=rng.uniform(0, 1000),
            hurry=rng.choice([1.0, 1.0, 1.2]),
            believes_it_is_alone=rng.random() < 0.5,
        )
        for name in "abc"
    ]
    for process in processes:
        cluster.turn(process)
    led = 0
    while cluster.real < 3600:
        cluster.real, _, deed = heapq.heappop(cluster.queue)
        deed()
        now = [one.candidate.identity for one in processes if cluster.real >= one.stopped_until and one.may_write(cluster.real)]
        assert len(now) <= 1, (cluster.real, now)
        led += len(now)
    assert led, "somebody leads now and then"
