"""Measures what an outside client loses when a node has a fault, on a real Kubernetes cluster. Needs root.

Each run is appended to results.jsonl in the output directory. Runs that are there already are not repeated, so an interrupted
benchmark resumes, and `--runs 0` only prints the tables. METALLB_BIN names a directory with MetalLB's `controller` and
`speaker`, for its column.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from multiprocessing import Pool
from pathlib import Path
from typing import Final

import msgspec

from bench.outage import report
from bench.outage.measurement import Result, measure
from bench.outage.scenarios import BGP, DIRECT_RETURN, LAYOUTS, PRODUCTS, SCENARIOS
from bench.outage.testbed import Testbed
from lab.clients.kubectl import CommandError
from lab.cluster.handle import PROXY_MODES, running
from lab.cluster.testbed import TARGETS, UDP, install, install_metallb
from lab.paths import LabError

COMPONENTS: Final = {"default": (), "fast-failover": ("fast-failover",), "recommended": ("recommended",)}
LEFT_OUT: Final = {"metallb": (*BGP, *DIRECT_RETURN), "fast-failover": ("ingress", *DIRECT_RETURN), "default": DIRECT_RETURN}
"""MetalLB's native BGP mode has no BFD, fast-failover alone does nothing for Pods behind an ingress controller, and direct server
return needs traffic steering."""


def main() -> int:
    """Make the missing runs, print the tables and write the chart. Exit status 1 means that a run could not be made."""
    parser = argparse.ArgumentParser(prog="python -m bench.outage", description=__doc__)
    programs = os.environ.get("METALLB_BIN", "")
    available = [one for one in PRODUCTS if programs or one != "metallb"]
    parser.add_argument("--products", nargs="+", choices=PRODUCTS, default=available)
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, help="default: those that concern each product")
    targets = sorted({target for one in SCENARIOS.values() for target in one.targets})
    parser.add_argument("--targets", nargs="+", choices=targets, default=targets, help="the Services; default: all")
    parser.add_argument("--proxy-mode", choices=PROXY_MODES, default=PROXY_MODES[0], help="each has its own runs and tables")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=1, help="how many clusters run at the same time")
    parser.add_argument("--output", type=Path, default=Path("build/outage"))
    options = parser.parse_args()
    if "metallb" in options.products and not all(Path(programs, name).is_file() for name in ("controller", "speaker")):
        parser.error("METALLB_BIN must name a directory with MetalLB's programs controller and speaker")
    options.output.mkdir(parents=True, exist_ok=True)
    saved = options.output / "results.jsonl"
    saved.touch()
    jobs = [(*one, options, Path(programs).resolve(), saved) for one in _missing(options, _read(saved, options.proxy_mode))]
    with Pool(options.jobs) as pool:
        complete = all(pool.starmap(_run, jobs, chunksize=1))
    results = _read(saved, options.proxy_mode)
    print(report.tables(results))
    (options.output / "outage.svg").write_text(report.chart(results), encoding="utf-8")
    return 0 if complete else 1


def _missing(options: argparse.Namespace, results: list[Result]) -> Iterator[tuple[str, str, list[str]]]:
    """Yield a product, a layout and the scenarios to run for each cluster. They take turns, so that no fault counts as flapping."""
    for layout in LAYOUTS:
        for product in options.products:
            names = options.scenarios or [name for name, one in SCENARIOS.items() if product in one.products]
            done = {
                name: min(len(report.runs(results, product, name, target)) for target in targets)
                for name in names
                if SCENARIOS[name].layout == layout and (targets := _targets(options, product, name))
            }
            if missing := [name for run in range(options.runs) for name in done if run >= done[name]]:
                yield product, layout, missing


def _targets(options: argparse.Namespace, product: str, scenario: str) -> set[str]:
    return set(SCENARIOS[scenario].targets).intersection(options.targets).difference(LEFT_OUT.get(product, ()))


def _read(saved: Path, proxy_mode: str) -> list[Result]:
    with saved.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        return [one for one in msgspec.json.Decoder(Result).decode_lines(file.read()) if one.proxy_mode == proxy_mode]


def _run(product: str, layout: str, scenarios: list[str], options: argparse.Namespace, programs: Path, saved: Path) -> bool:
    """Return whether all runs were made. One that fails is skipped, and the rest get a new cluster."""
    complete = True
    while scenarios:
        state = Path(tempfile.mkdtemp(prefix=f"{product}-{layout}-", dir=saved.parent))
        with running(state, proxy_mode=options.proxy_mode, **LAYOUTS[layout]) as cluster:
            if product == "metallb":
                install_metallb(cluster, programs)
            else:
                install(cluster, *COMPONENTS[product])
            cluster.deploy_web()
            targets = {target for name in scenarios for target in _targets(options, product, name)}
            bed = Testbed(cluster, sorted(targets | ({one + UDP for one in targets} & TARGETS.keys())))
            try:
                while scenarios:
                    _record(bed, product, scenarios.pop(0), options.proxy_mode, saved)
            except (LabError, CommandError) as error:
                bed.save_logs()
                print(f"{product}: a run failed: {error}; logs are in {cluster.paths.logs}", file=sys.stderr)
                complete = False
    return complete


def _record(bed: Testbed, product: str, name: str, proxy_mode: str, saved: Path) -> None:
    began = time.monotonic()
    results = measure(bed, product, name, proxy_mode)
    bed.save_logs()
    with saved.open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.write(msgspec.json.Encoder().encode_lines(results))
    harm = ", ".join(
        f"{one.target} {one.lost_s:g} s/{one.broken}/{one.longest_wait_s} s/{one.udp_moved or 0}{'' if one.recovered else ' no recovery'}"
        for one in results
    )
    took = f"load {results[0].load}, took {time.monotonic() - began:.0f} s"
    print(f"{time.strftime('%T')} {product} {name} of {bed.victim}, lost/broken/wait/UDP moved: {harm}; {took}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
