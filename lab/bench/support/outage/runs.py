"""Runs scenarios on a new cluster, and keeps their results in a file."""

from __future__ import annotations

import fcntl
import sys
import time
from collections.abc import Collection
from pathlib import Path

import msgspec

from lab.bench.support.labs import fresh_cluster
from lab.bench.support.outage import report
from lab.bench.support.outage.measurement import Result, measure
from lab.bench.support.outage.routed import RoutedTestbed
from lab.bench.support.outage.scenarios import LAYOUTS, SCENARIOS
from lab.bench.support.testbed import add_udp_sources, save_logs
from lab.clients.kubectl import CommandError
from lab.harness.testbed import Testbed
from lab.network.topology import Cni
from lab.paths import LabError


def read(saved: Path, proxy_mode: str, cni: Cni = Cni.BRIDGE, *, policies: bool = False) -> list[Result]:
    """Return the results so far on this kind of cluster."""
    with saved.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        results = msgspec.json.Decoder(Result).decode_lines(file.read())
    return [result for result in results if (result.proxy_mode, result.cni, result.policies) == (proxy_mode, cni, policies)]


def make(
    product: str,
    scenarios: list[str],
    targets: Collection[str],
    *,
    proxy_mode: str,
    saved: Path,
    cni: Cni = Cni.BRIDGE,
    policies: bool = False,
) -> bool:
    """Run the scenarios and empty their list; return whether all ran. After one that fails, the rest get a new cluster."""
    complete, layout = True, SCENARIOS[scenarios[0]].layout
    while scenarios:
        with fresh_cluster(product, saved.parent, proxy_mode=proxy_mode, cni=cni, **LAYOUTS[layout]) as cluster:
            bed = RoutedTestbed(cluster, targets, product) if layout == "routed" else Testbed(cluster, sorted(targets))
            add_udp_sources(cluster)
            try:
                if policies:
                    bed.deny_by_default()
                while scenarios:
                    _record(bed, product, scenarios.pop(0), proxy_mode, saved)
            except (LabError, CommandError) as error:
                save_logs(cluster)
                print(f"{product}: a run failed: {error}; logs are in {cluster.paths.logs}", file=sys.stderr)
                complete = False
    return complete


def _record(bed: Testbed, product: str, name: str, proxy_mode: str, saved: Path) -> None:
    began = time.monotonic()
    results = measure(bed, product, name, proxy_mode)
    save_logs(bed.cluster)
    with saved.open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.write(msgspec.json.Encoder().encode_lines(results))
    title = f"{time.strftime('%T')} {product}, {name} of {bed.victim}"
    print(f"{title}: load {results[0].load}, took {time.monotonic() - began:.0f} s", file=sys.stderr)
    for result in results:
        print(f"    {result.target}: {report.text_of([[result]])} {result.breaks or ''}", file=sys.stderr, flush=True)
