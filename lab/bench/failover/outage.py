"""What an outside client loses when a node has a fault, on a real Kubernetes cluster.

Each run is appended to results.jsonl in the output directory. Runs that are there already are not repeated, so an interrupted
benchmark resumes, and `--runs 0` only prints the tables. METALLB_BIN names a directory with MetalLB's `controller` and
`speaker`, for its column. METALLB_K3S names a release of k3s, for --k3s.
"""

from __future__ import annotations

import argparse
import signal
from collections.abc import Iterator
from functools import partial
from multiprocessing import Pool
from typing import Final

from lab.bench.support import arguments, labs, products
from lab.bench.support.outage import report, runs
from lab.bench.support.outage.measurement import Result
from lab.bench.support.outage.scenarios import BGP, DIRECT_RETURN, K3S, LAYOUTS, PRODUCTS, SCENARIOS
from lab.cluster import downloads, k3s
from lab.harness.testbed import NGINX, TARGETS, UDP
from lab.network.topology import IPTABLES, Cni

DOWNLOAD: Final = downloads.for_cluster
LEFT_OUT: Final = {
    "metallb": (*BGP, NGINX, *DIRECT_RETURN),
    "basic": (NGINX, *DIRECT_RETURN),
}
"""The targets that are not measured for a product. MetalLB's native BGP mode has no BFD. Direct server return needs traffic
steering, and so does nginx: with its fixed list of backends, only a redirect keeps it from a dead Pod."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    available = list(PRODUCTS if products.has_metallb() else products.COMPONENTS)
    parser.add_argument("--products", nargs="+", choices=PRODUCTS, default=available)
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, help="default: those that concern each product")
    targets = sorted({target for scenario in SCENARIOS.values() for target in scenario.targets})
    arguments.add_selection(parser, "--targets", targets)
    labs.add_proxy_mode(parser)
    parser.add_argument("--cni", type=Cni, choices=list(Cni), default=Cni.BRIDGE, help="the Pod network")
    parser.add_argument("--k3s", action="store_true", help="run the scenarios k3s-*, on real k3s with its own Pod network")
    parser.add_argument("--policies", action="store_true", help="add default-deny NetworkPolicies; needs a real CNI")
    parser.add_argument("--runs", type=int, default=3, help="of each scenario")
    parser.add_argument("--jobs", type=int, default=1, help="how many clusters run at the same time")
    arguments.add_output(parser, "outage")


def prepare(options: argparse.Namespace) -> None:
    """Find or build the programs of MetalLB, and of k3s or the Pod network."""
    for name in options.scenarios or ():
        if not _suits(options, name):
            raise argparse.ArgumentTypeError(f"{name} runs only {'without' if options.k3s else 'with'} --k3s")
    if options.k3s:
        if options.cni not in {Cni.BRIDGE, Cni.FLANNEL} or options.proxy_mode != IPTABLES:
            raise argparse.ArgumentTypeError("k3s runs with its own flannel and kube-proxy; leave out --cni and --proxy-mode")
        options.cni = Cni.FLANNEL
    if options.policies and options.cni is Cni.BRIDGE:
        raise argparse.ArgumentTypeError("the bridge network enforces no NetworkPolicy; add --cni flannel")
    if options.k3s:
        k3s.programs()
    else:
        downloads.for_cni(options.cni)
    products.require(options.products)


def run(options: argparse.Namespace) -> bool:
    """Make the missing runs, print the tables and write the chart; return whether all runs could be made."""
    options.output.mkdir(parents=True, exist_ok=True)
    saved = options.output / "results.jsonl"
    saved.touch()
    read = partial(runs.read, saved, options.proxy_mode, options.cni, policies=options.policies)
    make = partial(runs.make, proxy_mode=options.proxy_mode, saved=saved, cni=options.cni, policies=options.policies)
    jobs = _missing(options, read())
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # Pool ends its idle workers with it.
    with Pool(options.jobs) as pool:
        complete = all(pool.starmap(make, jobs, chunksize=1))
    results = read()
    print(report.tables(results))
    (options.output / "outage.svg").write_text(report.chart(results), encoding="utf-8")
    return complete


def _missing(options: argparse.Namespace, results: list[Result]) -> Iterator[tuple[str, list[str], set[str]]]:
    """Yield a product, scenarios and targets for each cluster.

    The scenarios take turns, so that no fault counts as flapping.
    """
    for layout in LAYOUTS:
        for product in options.products:
            names = options.scenarios or [name for name, scenario in SCENARIOS.items() if product in scenario.products]
            runs_done = {
                name: min(len(report.runs(results, product, name, target)) for target in targets)
                for name in names
                if SCENARIOS[name].layout == layout and _suits(options, name) and (targets := _targets(options, product, name))
            }
            if missing := [name for run in range(options.runs) for name in runs_done if run >= runs_done[name]]:
                needed = {target for name in missing for target in _targets(options, product, name)}
                yield product, missing, needed | ({target + UDP for target in needed} & TARGETS.keys())


def _suits(options: argparse.Namespace, scenario: str) -> bool:
    """Return whether a scenario is meant for the chosen kind of cluster."""
    needs_k3s = SCENARIOS[scenario].layout == K3S
    return needs_k3s == bool(options.k3s)


def _targets(options: argparse.Namespace, product: str, scenario: str) -> set[str]:
    return set(SCENARIOS[scenario].targets).intersection(options.targets).difference(LEFT_OUT.get(product, ()))
