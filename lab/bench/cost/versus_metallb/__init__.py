"""The speed, CPU time and memory of metallb-py, beside MetalLB's and other commits'.

METALLB_BIN is a directory with MetalLB's `speaker` and `controller`, or with one such directory per version, of which the
newest is used. The products take turns, each run has a fresh lab, and the table shows medians.

The part `busy` takes 25 minutes or more, and runs only if --only names it. With `--rounds 30 --services 300`, the benchmark
looks for leaks instead. busy.py has both methods.
"""

from __future__ import annotations

import argparse
import itertools
import os
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Final

from lab.bench.cost.versus_metallb import busy, parts
from lab.bench.cost.versus_metallb.parts import Figures
from lab.bench.support import arguments, products, table
from lab.bench.support.host_load import HostLoad
from lab.bench.support.labs import fresh_lab
from lab.bench.support.pod_memory import working_sets
from lab.cluster import downloads
from lab.harness.stage import Stage
from lab.paths import Paths

DOWNLOAD: Final = downloads.for_lab
PARTS: Final = {"small": parts.small, "routed": parts.routed, "death": parts.death, "many": parts.many, "busy": busy.measure}
NOT_MEASURED: Final = "not measured"
ROWS: Final = (
    ("outage when the announcing node dies", "{outage_s:.2f} s"),
    (
        "1,000 Services: until all have IPs, from the first create; from the last create; API writes",
        "{assigned_total_s:.1f} s; {assigned_s:.2f} s; {writes:,.0f}",
    ),
    ("controller restart until a new Service has an IP; API writes", "{restart_s:.2f} s; {restart_writes:,.0f}"),
    ("ARP flood: replies per second; CPU per reply", "{arp_per_s:,.0f}; {arp_cpu_us:.0f} µs"),
    (
        "CPU time while 1,000 Services are created: controller; three speakers",
        "{controller_cpu_s:.1f} s; {speakers_cpu_s:.1f} s",
    ),
    ("an idle speaker with 1,000 Services", "{rest_percent:.3f} % of a core; {rest_mib:.1f} MiB RSS"),
    (
        "the busiest speaker, under so many endpoint changes a minute",
        "{busy_changes:,.0f}: {busy_percent:.1f} % of a core; {busy_mib:.0f} MiB PSS",
    ),
    ("a new Service: IP in its status; first response to a client", "{status_ms:.1f} ms; {answer_ms:.1f} ms"),
    ("ARP reply latency, median", "{arp_us:.0f} µs"),
    ("memory of a speaker (PSS) with one Service; with 1,000", "{memory_0_mib:.0f} MiB; {memory_1000_mib:.0f} MiB"),
    ("working set of a Pod in a real cluster: speaker; controller", "{pod_speaker_mib:.0f} MiB; {pod_controller_mib:.0f} MiB"),
    ("BGP: a new Service until a router has all routes; start until 3 sessions", "{route_ms:.0f} ms; {sessions_s:.1f} s"),
)


def format_medians(row: str, runs: Sequence[Figures]) -> str:
    """Format a row with the medians of all runs, or return NOT_MEASURED."""
    medians = {name: median(run[name] for run in runs if name in run) for name in {name for run in runs for name in run}}
    try:
        return row.format_map(medians)
    except KeyError:
        return NOT_MEASURED


@contextmanager
def _continue_on_error(what: str) -> Iterator[None]:
    """Log an exception and continue, so that one failed part does not lose the other results."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - Any error only affects this part.
        print(f"{what}: {error!r}", file=sys.stderr, flush=True)


async def _measure(where: Paths, product: str, options: argparse.Namespace) -> Figures:
    """One run. A part that fails leaves its rows out."""
    figures: Figures = {}
    async with Stage.opened(where) as stage:
        with _continue_on_error(f"{product}, installation"):
            await products.install_in_lab(stage, product)
            this_run = parts.Run(stage, await parts.add_service(stage), options, figures)
            for name in options.only:
                with _continue_on_error(f"{product}, {name}"):
                    await PARTS[name](this_run)
    return figures


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("commits", nargs="*", metavar="COMMIT", help="also measure the speaker of these")
    parser.add_argument("--runs", type=int, default=3, help="of each product")
    parser.add_argument(
        "--only", nargs="+", choices=PARTS, default=[name for name in PARTS if name != "busy"], help="the parts"
    )
    parser.add_argument("--cluster", type=Path, metavar="KUBECONFIG", help="a real cluster with either product, for Pod memory")
    parser.add_argument("--seconds", type=float, default=20, help="many: how long the idle speakers are measured")
    parser.add_argument("--services", type=int, default=10_000, help="busy: how many")
    parser.add_argument("--changes", type=int, default=5_000, help="busy: endpoint changes per minute")
    parser.add_argument("--minutes", type=arguments.positive, default=10, help="busy: for how long")
    parser.add_argument("--rounds", type=int, help="look for leaks instead: create and delete the Services this often")


async def run(options: argparse.Namespace) -> None:
    """Print the table."""
    if options.rounds:
        await busy.look_for_leaks(options.services, options.rounds)
        return
    names = ["default", *options.commits]
    if products.has_metallb():
        names.append(products.METALLB)
    products.require(names)
    runs: dict[str, list[Figures]] = defaultdict(list)
    for number, product in itertools.product(range(1, options.runs + 1), names):
        host_load = HostLoad()
        with fresh_lab("versus-metallb") as where:
            runs[product].append(await _measure(where, product, options))
        print(f"run {number} of {options.runs}, {product}: {host_load} on {os.cpu_count()} cores", file=sys.stderr)
    if options.cluster is not None:
        ours, pods = working_sets(options.cluster)
        runs["default" if ours else products.METALLB].append(pods)
    print(table.head(f"medians of {options.runs}", *(products.COMPARED.get(product, product) for product in runs)))
    for what, row in ROWS:
        cells = [format_medians(row, figures) for figures in runs.values()]
        if set(cells) != {NOT_MEASURED}:
            print(table.line(what, *cells))
