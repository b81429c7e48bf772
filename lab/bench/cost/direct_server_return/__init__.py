"""Services with and without direct server return, on a real cluster.

Both kinds exist side by side, in layer 2 mode or with BGP. METALLB_BIN names a directory with MetalLB's `controller` and
`speaker`, for its column in layer 2 mode.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from lab.bench.cost.direct_server_return import bgp, layer2
from lab.bench.support import arguments, labs, multipath, products, transfers
from lab.bench.support.table import Samples
from lab.bench.support.testbed import add_udp_sources, save_logs
from lab.cluster import downloads
from lab.harness.testbed import DIRECT, Testbed

DOWNLOAD: Final = downloads.for_cluster


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    available = ["default", products.METALLB] if products.has_metallb() else ["default"]
    arguments.add_selection(parser, "--products", available)
    parser.add_argument("--bgp", action="store_true", help="compare with plain multipath behind a router, without MetalLB")
    parser.add_argument("--parts", nargs="+", choices=layer2.PARTS | bgp.PARTS, help="otherwise all that the protocol has")
    arguments.add_runs(parser)
    labs.add_proxy_mode(parser)
    arguments.add_output(parser, "direct-server-return")


def run(options: argparse.Namespace) -> None:
    """Print each value as it is measured, and then the table."""
    known_parts = bgp.PARTS if options.bgp else layer2.PARTS
    parts = options.parts or list(known_parts)
    if not known_parts.keys() >= set(parts):
        raise argparse.ArgumentTypeError(
            f"--parts: {'with' if options.bgp else 'without'} --bgp, choose from {', '.join(known_parts)}"
        )
    names = ["default"] if options.bgp else options.products  # MetalLB's native BGP mode has no BFD.
    products.require(names)
    samples = Samples()
    for product in names:
        with _testbed(product, options) as bed:
            for name in parts:
                runs = 1 if name == "memory" else options.runs  # One run of it has a value from every speaker.
                for _ in range(runs):
                    for row, target, value in known_parts[name](bed):
                        samples.add(row, _column(product, target), value)
    print(samples)


@contextmanager
def _testbed(product: str, options: argparse.Namespace) -> Iterator[Testbed]:
    with labs.fresh_cluster(product, options.output, proxy_mode=options.proxy_mode) as cluster:
        transfers.deploy_files(cluster)
        targets = list(multipath.WITHOUT if options.bgp else layer2.WITHOUT)
        if product != products.METALLB:
            targets += [DIRECT + target for target in targets]
        bed = Testbed(cluster, targets)
        add_udp_sources(cluster)
        if options.bgp:
            multipath.prepare(bed)
        try:
            yield bed
        finally:
            save_logs(cluster)


def _column(product: str, target: str) -> str:
    if product == products.METALLB:
        return "MetalLB"
    return "with the annotation" if target.startswith(DIRECT) else "without"
