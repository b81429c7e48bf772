"""The loss budget: what a fixed set of stories costs the clients, against a recorded baseline.

Every loss counts for which a Pod could have served, whether the promise allows it or not. Any change to the daemons shifts
their timing, and with it the losses. To measure that noise, the baseline has several runs of each story, with different delays.
"""

from __future__ import annotations

import gc
import statistics
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from tests.support.simulated_cluster import generate, story
from tests.support.simulated_cluster.outcome import Outcome
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.story import Story

BASELINE: Final = Path(__file__).with_name("baseline.jsonl")
STORED: Final = Path(__file__).with_name("stories")
SEEDS: Final = range(8)
INSTALLS: Final = ("basic", "recommended")
RUNS: Final = 3
DEVIATIONS: Final = 3
"""The noise of a total is this many standard deviations."""
JUMP_FACTOR: Final = 1.5
LISTED: Final = 5


class Measure(NamedTuple):
    field: str
    unit: str
    margin: float
    """What a story may lose beyond JUMP_FACTOR times its worst recorded run. One that never lost anything has no margin."""


MEASURES: Final = (Measure("lost_s", "seconds lost", 2), Measure("broken", "connections broken", 10))


class Cost(NamedTuple):
    """Of one run, added up over its Services."""

    lost_s: float
    broken: int
    lost_s_by_cause: Mapping[str, float]


class Recorded(msgspec.Struct, frozen=True):
    """A line of the baseline, with a value for each run. `checksum` tells whether the story is still the same."""

    story: str
    checksum: int
    lost_s: Sequence[float]
    broken: Sequence[int]


def stories() -> dict[str, Story]:
    """Return the stored stories, and those of SEEDS with both installs."""
    by_name = {path.stem: story.load(path) for path in sorted(STORED.glob("*.yaml"))}
    for kind, seed, install in product(generate.KINDS, SEEDS, INSTALLS):
        name = f"{kind}/{seed}/{install}"
        by_name[name] = _with_short_shutdowns(generate.by_name(name))
    return by_name


def _with_short_shutdowns(told: Story) -> Story:
    """A long one would mostly measure how long the basic install waits for Kubernetes."""
    plain = {"halt_s": None, "embedded_s": 0, "killed": False}
    events = (replace(event, **plain) if isinstance(event, story.PowerOff) else event for event in told.events)
    return replace(told, events=tuple(events))


def cost_of(outcome: Outcome) -> Cost:
    by_cause = sum(outcome.lost_s().values(), Counter())
    return Cost(round(by_cause.total(), 1), len(outcome.breaks), by_cause)


def measure(by_name: Mapping[str, Story], jobs: int, run: int = 0) -> dict[str, Cost]:
    """Run stories. Each number of a `run` gives them other delays."""
    varied = [replace(told, seed=told.seed + run * 10**9) for told in by_name.values()]
    with ProcessPoolExecutor(jobs, initializer=gc.disable) as workers:
        return dict(zip(by_name, workers.map(_run, varied), strict=True))


def _run(told: Story) -> Cost:
    gc.collect()
    return cost_of(run_story(told))


# The baseline.


def read_baseline() -> dict[str, Recorded]:
    lines = msgspec.json.Decoder(Recorded).decode_lines(BASELINE.read_bytes())
    return {line.story: line for line in lines}


def unrecorded(by_name: Mapping[str, Story], baseline: Mapping[str, Recorded]) -> list[str]:
    """Return the stories that are new, or have changed since they were recorded."""
    return [name for name, told in by_name.items() if name not in baseline or baseline[name].checksum != _checksum(told)]


def record(by_name: Mapping[str, Story], jobs: int) -> dict[str, Cost]:
    """Replace the lines of some stories, and drop those of deleted ones. Return the costs of the first run."""
    runs = [measure(by_name, jobs, run) for run in range(RUNS)]
    baseline = read_baseline()
    for name, told in by_name.items():
        costs = [run[name] for run in runs]
        baseline[name] = Recorded(name, _checksum(told), [cost.lost_s for cost in costs], [cost.broken for cost in costs])
    lines = [baseline[name] for name in stories() if name in baseline]
    BASELINE.write_bytes(msgspec.json.Encoder().encode_lines(lines))
    return runs[0]


def _checksum(told: Story) -> int:
    return zlib.crc32(msgspec.json.encode(replace(told, about="", fails_with="")))


# The comparison.


def jumps(cost: Cost, recorded: Recorded) -> Iterator[str]:
    """Yield an objection for each measure in which a story has become much worse."""
    for field, unit, margin in MEASURES:
        worst = max(getattr(recorded, field))
        allowed = JUMP_FACTOR * worst + margin if worst else 0
        if getattr(cost, field) > allowed:
            yield f"{recorded.story}: {getattr(cost, field):g} {unit}, against at most {worst:g} in the baseline"


def objections(costs: Mapping[str, Cost], baseline: Mapping[str, Recorded]) -> Iterator[str]:
    for name, cost in costs.items():
        yield from jumps(cost, baseline[name])
    for field, unit, _ in MEASURES:
        mean, noise = _recorded_total([baseline[name] for name in costs], field)
        if _total(costs.values(), field) > mean + noise:
            yield f"the total of {unit} has grown beyond the noise"


def summary(costs: Mapping[str, Cost], baseline: Mapping[str, Recorded]) -> Iterator[str]:
    """Yield lines with the totals, the stories that changed most, the largest causes, and the comparison of the installs."""
    for field, unit, _ in MEASURES:
        mean, noise = _recorded_total([baseline[name] for name in costs], field)
        yield f"{_total(costs.values(), field):.0f} {unit} in {len(costs)} stories; the baseline is {mean:.0f} ± {noise:.0f}"
        changes = {name: getattr(cost, field) - getattr(baseline[name], field)[0] for name, cost in costs.items()}
        largest_first = sorted(changes, key=lambda name: -abs(changes[name]))
        yield from (f"  {changes[name]:+8.1f}  {name}" for name in largest_first[:LISTED] if changes[name])

    yield "The largest causes, in seconds lost:"
    by_cause = sum((Counter(cost.lost_s_by_cause) for cost in costs.values()), Counter())
    yield from (f"  {seconds:8.1f}  {cause}" for cause, seconds in by_cause.most_common(LISTED))

    for install in INSTALLS:
        if own := [cost for name, cost in costs.items() if name.endswith(f"/{install}")]:
            totals = [f"{_total(own, field):.0f} {unit}" for field, unit, _ in MEASURES]
            yield f"The {install} install, in {len(own)} generated stories: {', '.join(totals)}"


def _total(costs: Iterable[Cost], field: str) -> float:
    return round(sum(getattr(cost, field) for cost in costs), 1)


def _recorded_total(lines: Sequence[Recorded], field: str) -> tuple[float, float]:
    """Return the mean and the noise. The stories are independent, so their variances add up."""
    runs = [getattr(line, field) for line in lines]
    deviation = sum(map(statistics.variance, runs)) ** 0.5
    return round(sum(map(statistics.mean, runs)), 1), DEVIATIONS * deviation
