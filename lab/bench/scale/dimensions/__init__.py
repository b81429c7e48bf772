"""How the cost of both daemons grows with each thing that users can have more of.

Each dimension is measured at a usual size, and at ten and a hundred times that, in a cluster of three nodes. The daemons' real
reconcile loops run in virtual time, without I/O or root (daemons.py). Times are the CPU time of the median run; a phase
includes the timers of the next ten seconds. It exits with 1 if ten times the input costs more than fifteen times as much, or
if one turn of a speaker's event loop takes more than 200 ms.

`--nodes 5000 --services 5000` measures one large cluster instead.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Iterator, Sequence
from itertools import pairwise
from statistics import median
from typing import Final

from lab.bench.scale.dimensions.inputs import DIMENSIONS, Dimension, more_nodes
from lab.bench.scale.dimensions.measure import SETUPS, Cost, Phase, Setup, costs, memory
from lab.bench.support import arguments, table
from lab.bench.support.host_load import HostLoad
from metallb_py.telemetry import log

FACTORS: Final = (1, 10, 100)
GROWTH_MAX: Final = 15
TURN_MAX_S: Final = 0.2
NOISE_S: Final = 0.001
"""A shorter time counts as this long when growth is computed."""
MIB: Final = 1 << 20


def _median_costs(setup: Setup, dimension: Dimension, sizes: Sequence[int], runs: int) -> list[dict[Phase, Cost]]:
    """Return the costs at each size. The sizes take turns, so that a busy host affects them alike."""
    results: dict[int, list[dict[Phase, Cost]]] = {size: [] for size in sizes}
    for size in list(sizes) * runs:
        results[size].append(costs(setup, dimension, size, time.process_time))
    return [{phase: _median([run[phase] for run in results[size]]) for phase in Phase} for size in sizes]


def _median(measured: Sequence[Cost]) -> Cost:
    return Cost(median(cost.total for cost in measured), median(cost.longest_turn for cost in measured))


def _growths(by_size: Sequence[dict[Phase, Cost]]) -> Iterator[float]:
    for smaller, larger in pairwise(by_size):
        for phase in Phase:
            yield larger[phase].total / max(smaller[phase].total, NOISE_S)


def _measure(setup: Setup, dimension: Dimension, options: argparse.Namespace) -> bool:
    """Print one row; return whether it meets the targets."""
    sizes = [options.nodes] if options.nodes else [factor * dimension.usual for factor in FACTORS]
    by_size = _median_costs(setup, dimension, sizes, options.runs)
    growth = max(_growths(by_size), default=1)
    longest_s = max(cost.longest_turn for by_phase in by_size for cost in by_phase.values())
    holds = growth <= GROWTH_MAX and (longest_s <= TURN_MAX_S or setup.name.startswith("controller"))
    times = [" / ".join(f"{1000 * by_phase[phase].total:.1f}" for by_phase in by_size) for phase in Phase]
    held = left = ""
    if options.memory:
        memories = [memory(setup, dimension, size) for size in sizes]
        held = " / ".join(f"{result.held / MIB:.1f}" for result in memories)
        left = f"{memories[-1].left / MIB:.1f}"
    title = f"{dimension.name}: {' / '.join(map(str, sizes))}"
    print(
        table.line(
            title, setup.name, *times, held, left, f"{growth:.1f}", f"{1000 * longest_s:.0f}", "" if holds else "MISSED"
        ),
        flush=True,
    )
    return holds


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    arguments.add_selection(parser, "--only", [dimension.name for dimension in DIMENSIONS])
    arguments.add_selection(parser, "--daemons", [setup.name for setup in SETUPS])
    parser.add_argument("--nodes", type=int, choices=range(1, 20_001), metavar="..20000", help="measure one cluster instead")
    parser.add_argument("--services", type=int, choices=range(30_001), metavar="..30000", default=5000, help="in that cluster")
    arguments.add_runs(parser)
    parser.add_argument("--memory", action=argparse.BooleanOptionalAction, default=True, help="tracing it is slow")


def run(options: argparse.Namespace) -> bool:
    """Print the table; return whether it meets the targets."""
    load = HostLoad()
    phases = [f"{phase}, ms" for phase in Phase]
    print(table.head("dimension", "daemon", *phases, "MiB", "MiB left", "growth", "longest turn, ms", "verdict"))
    with open(os.devnull, "wb") as nowhere:  # noqa: PTH123
        log.configure("error", component="bench", stream=nowhere)
        chosen = [dimension for dimension in DIMENSIONS if dimension.name in options.only]
        if options.nodes:
            chosen = [more_nodes(options.services)]
        setups = [setup for setup in SETUPS if setup.name in options.daemons]
        results = [_measure(setup, dimension, options) for dimension in chosen for setup in setups]
    print(f"\n{load}")
    return all(results)
