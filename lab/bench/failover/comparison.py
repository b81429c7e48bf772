"""The manual's comparison of metallb-py with MetalLB, in turns: `make compare`.

Each turn has new clusters with flannel to itself.
MetalLB is built with Go, unless METALLB_BIN names a directory with its `controller` and `speaker`.
The tables are written to comparison.md in the output directory, for docs/reference/figures.md.
"""

from __future__ import annotations

import argparse
import math
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from lab.bench.support import arguments, products, table
from lab.bench.support.host_load import HostLoad
from lab.bench.support.outage import report, runs
from lab.bench.support.outage.measurement import Result
from lab.bench.support.outage.routed import DEFAULT_HOLD_TIME_S, HOLD_TIME_S
from lab.bench.support.outage.scenarios import INGRESS_VICTIMS, LAYOUTS, PRODUCTS, SCENARIOS
from lab.bench.support.table import spread
from lab.cluster import downloads
from lab.harness.testbed import BFD_MS, DNS, TWO_TIERS
from lab.network.topology import Cni
from lab.paths import LabError

DOWNLOAD: Final = downloads.for_cluster
PROXY_MODE: Final = "iptables"
CNI: Final = Cni.FLANNEL
IDLE_PERCENT: Final = 15
IDLE_WAIT_S: Final = 120
BEHIND_TRAEFIK: Final = ("ingress", TWO_TIERS)


class Row(NamedTuple):
    """A row of the tables: a scenario of `outage`, as the clients of one Service see it."""

    title: str
    scenario: str
    target: str

    def cell(self, results: Sequence[Result], product: str) -> list[Result]:
        """Return a result for each round."""
        return report.runs(results, product, self.scenario, self.target)


class Section(NamedTuple):
    """A table of the manual. `subject` is the heading of its first column."""

    introduction: str
    subject: str
    rows: tuple[Row, ...]


@dataclass(frozen=True, slots=True)
class Mode:
    """One half of the comparison. `columns` has the products of `outage`, each with its heading."""

    columns: Mapping[str, str]
    sections: tuple[Section, ...]
    scenarios: tuple[str, ...]
    """The mildest comes first, so that none suffers from the one before."""
    default_runs: int
    results_file: str

    @property
    def rows(self) -> list[Row]:
        """The rows of all sections."""
        return [row for section in self.sections for row in section.rows]

    def runs_of(self, results: Sequence[Result], product: str, scenario: str) -> list[Result]:
        """Return one result for each run of a scenario."""
        runs_by_row = [report.runs(results, product, scenario, row.target) for row in self.rows]
        return max(runs_by_row, key=len)


FAILOVER: Final = Section(
    introduction=(
        "## Failover as a client sees it\n\n"
        "A DNS request is one datagram to UDP port 53 from a new source port. It is not repeated."
    ),
    subject="event",
    rows=(
        Row("the announcing node loses power, `externalTrafficPolicy: Local`", "power", "l2-local"),
        Row("it loses power, `Cluster`", "power", "l2-cluster"),
        Row("it loses power, DNS requests with `Local`", "power", DNS),
        Row("it is silent for 1.5 s", "silence-1.5", "l2-cluster"),
        Row("a planned move and its return", "maintenance", "l2-cluster"),
    ),
)
REBOOTS: Final = Section(
    introduction="## Reboots\n\nThe announcing node reboots and returns. The only server is like that of stock k3s.",
    subject="the node",
    rows=(
        Row("is a worker; the Service has `Cluster`", "node-reboot", "l2-cluster"),
        Row("is a worker; behind Traefik", "node-reboot", "ingress"),
        Row("is the only server; behind Traefik", "server-reboot", "ingress"),
        Row("is the only server; behind Traefik, with DNS and two tiers", "server-reboot", TWO_TIERS),
    ),
)
INGRESS: Final = Section(
    introduction=(
        "## Behind an ingress controller\n\n"
        "Three nodes also run the control plane, Traefik, DNS and two tiers of Pods, and one loses power."
    ),
    subject="the dead node",
    rows=(
        Row("leads kube-controller-manager, and announces the IP", "ingress-leader", TWO_TIERS),
        Row("runs the API server that Traefik watches", "ingress-watched", TWO_TIERS),
        Row("does neither", "ingress-neither", TWO_TIERS),
    ),
)
ROUTED: Final = Section(
    introduction=(
        "## BGP as a client sees it\n\n"
        f"All have the same router, FRR with ECMP, and unless named otherwise a hold time of {HOLD_TIME_S} s.\n"
        f"With the default hold time of {DEFAULT_HOLD_TIME_S} s there is no BFD. Route failover has graceful restart.\n"
        "Plain metallb-py and MetalLB's native mode have neither BFD nor graceful restart.\n"
        f"The others have both, with BFD at 3 x {BFD_MS} ms. MetalLB's FRR mode runs this host's FRR."
    ),
    subject="event",
    rows=(
        Row("a rolling update of the Pods, `Local`", "bgp-update", "routed-local"),
        Row("a rolling update of the Pods, `Cluster`", "bgp-update", "routed-cluster"),
        Row("a node's maintenance and its return, `Local`", "bgp-maintenance", "routed-local"),
        Row("a node's maintenance and its return, `Cluster`", "bgp-maintenance", "routed-cluster"),
        Row("a speaker rollout, `Local`", "bgp-rollout", "routed-local"),
        Row("a speaker rollout, `Cluster`", "bgp-rollout", "routed-cluster"),
        Row("a node loses power, `Local`", "bgp-power", "routed-local"),
    ),
)
LAYER2: Final = Mode(
    columns={product: PRODUCTS[product] for product in ("default", "metallb")},
    sections=(FAILOVER, REBOOTS, INGRESS),
    scenarios=("maintenance", "silence-1.5", "power", "node-reboot", *INGRESS_VICTIMS, "server-reboot"),
    default_runs=3,
    results_file="results.jsonl",
)
BGP: Final = Mode(
    columns={
        "default": "metallb-py",
        "metallb": "MetalLB, native mode",
        "plain-bfd": "metallb-py, BFD",
        "metallb-frr": "MetalLB, FRR mode",
        "direct-return": "metallb-py, BFD and direct server return",
        "route-failover": "metallb-py, route failover, default hold time",
        "metallb-defaults": "MetalLB, native mode, default hold time",
    },
    sections=(ROUTED,),
    scenarios=("bgp-maintenance", "bgp-update", "bgp-rollout", "bgp-power"),
    default_runs=2,
    results_file="results-bgp.jsonl",
)
MODES: Final = {"layer2": LAYER2, "bgp": BGP}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("--modes", nargs="+", choices=MODES, default=list(MODES), help="the other mode's results are kept")
    parser.add_argument(
        "--runs", type=int, help=f"for each product; default: {LAYER2.default_runs} for layer 2, {BGP.default_runs} for BGP"
    )
    parser.add_argument("--resume", action="store_true", help="keep the runs that are in the output directory")
    arguments.add_output(parser, "comparison")


def prepare(_: argparse.Namespace) -> None:
    """Find or build the programs of MetalLB and of the Pod network."""
    downloads.for_cni(CNI)
    products.require([products.METALLB])


def run(options: argparse.Namespace) -> bool:
    """Return whether all runs could be made; --resume makes up for the others."""
    options.output.mkdir(parents=True, exist_ok=True)
    for name, mode in MODES.items():
        start_over = name in options.modes and not options.resume
        (options.output / mode.results_file).open("w" if start_over else "a").close()

    complete = True
    for name in options.modes:
        mode = MODES[name]
        saved = options.output / mode.results_file
        count = mode.default_runs if options.runs is None else options.runs
        for number, product in turns(list(mode.columns), count):
            complete &= _take_turn(mode, product, number, saved)
        print(tables(mode, runs.read(saved, PROXY_MODE, CNI)), flush=True)
        _write_report(options.output)
    return complete


def turns(names: Sequence[str], count: int) -> Iterator[tuple[int, str]]:
    """Yield the round and the product. Each round begins with another product."""
    for number in range(count):
        for place in range(len(names)):
            yield number, names[(number + place) % len(names)]


def _take_turn(mode: Mode, product: str, number: int, saved: Path) -> bool:
    """Run the scenarios that a product lacks in this round; return whether that succeeded."""
    done = runs.read(saved, PROXY_MODE, CNI)
    missing = [scenario for scenario in mode.scenarios if len(mode.runs_of(done, product, scenario)) <= number]
    complete = True
    for layout in LAYOUTS:
        if scenarios := [scenario for scenario in missing if SCENARIOS[scenario].layout == layout]:
            complete &= _run_on_new_cluster(mode, product, scenarios, saved)
    return complete


def _run_on_new_cluster(mode: Mode, product: str, scenarios: list[str], saved: Path) -> bool:
    _wait_until_idle()
    layout = SCENARIOS[scenarios[0]].layout
    targets = {row.target for row in mode.rows if SCENARIOS[row.scenario].layout == layout}
    try:
        return runs.make(product, scenarios, targets, proxy_mode=PROXY_MODE, saved=saved, cni=CNI)
    except LabError as error:
        print(f"{product}: the cluster could not be set up: {error}", file=sys.stderr)
        return False


def _write_report(output: Path) -> None:
    sections = []
    for mode in MODES.values():
        results = runs.read(output / mode.results_file, PROXY_MODE, CNI)
        sections.append(tables(mode, results))
        if mode is LAYER2:
            (output / "outage.svg").write_text(report.chart(results), encoding="utf-8")
    (output / "comparison.md").write_text("\n".join(sections), encoding="utf-8")


def _wait_until_idle() -> None:
    for _ in range(IDLE_WAIT_S):
        host = HostLoad()
        time.sleep(1)
        if (used := host.percents()[0]) <= IDLE_PERCENT:
            return
    sys.exit(f"Other programs use {used} % of the CPU time. Stop them, and run `python -m lab.bench comparison --resume`.")


def tables(mode: Mode, results: Sequence[Result]) -> str:
    """Return the tables of all sections, and then the host's load."""
    parts = [_section_table(section, mode.columns, results) for section in mode.sections]
    loads = {heading: _load(mode, results, product) for product, heading in mode.columns.items()}
    parts.append(table.by_column("the host", loads))
    return "\n".join(parts)


def _section_table(section: Section, headings: Mapping[str, str], results: Sequence[Result]) -> str:
    events = {}
    for row in section.rows:
        events[row.title] = {heading: _figures(row, row.cell(results, product)) for product, heading in headings.items()}
    return f"{section.introduction}\n\n{table.by_measure(section.subject, events)}"


def _figures(row: Row, cell: Sequence[Result]) -> dict[str, str]:
    figures = {"seconds lost": spread(map(_lost_s, cell))}
    if row.target != DNS:
        figures["connections broken"] = spread(run.broken for run in cell)
        figures["longest wait (s)"] = spread(map(_longest_wait_s, cell))
    if row.target in BEHIND_TRAEFIK:
        figures["error pages"] = spread(run.errors for run in cell)
    return figures


def _load(mode: Mode, results: Sequence[Result], product: str) -> dict[str, object]:
    made = [run for scenario in mode.scenarios for run in mode.runs_of(results, product, scenario)]
    return {
        "faults measured": len(made),
        "load average": spread(run.load for run in made),
        "CPU time used": spread((run.cpu_percents[0] for run in made), "%"),
        "CPU time stolen by the hypervisor": spread((run.cpu_percents[1] for run in made), "%"),
    }


def _lost_s(run: Result) -> float:
    return run.lost_s if run.recovered else math.inf


def _longest_wait_s(run: Result) -> float:
    return round(run.longest_wait_s, 1)
