"""What traffic steering costs, alternately off and on in one real cluster, and how fast it acts on many Services."""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import datetime
from functools import partial
from http.client import HTTPConnection
from itertools import pairwise
from typing import Final

from lab.bench.support import arguments, processes, transfers
from lab.bench.support.labs import fresh_cluster
from lab.bench.support.load import add_services
from lab.bench.support.table import Report, Row
from lab.clients.kubectl import CommandError
from lab.cluster import downloads
from lab.cluster.handle import NAMESPACE, Cluster
from lab.harness import events
from lab.harness.site import apply_manifests
from lab.network.setns import inside
from lab.network.topology import CLIENT
from lab.observation import process_stats
from lab.observation.process_stats import CpuMeter
from lab.waiting import wait_for

DOWNLOAD: Final = downloads.for_cluster
IDLE_S: Final = 10.0
ROUNDS: Final = 5
ROUND_S: Final = 0.4
UPLOAD: Final = bytes(1_000_000)
TOLERANCE: Final = 0.03


def rates(cluster: Cluster, ip: str) -> dict[str, float]:
    """Return the client's median rates of uploads over one connection, and of new connections."""

    def rate(action: Callable[[], None]) -> float:
        began, done = time.monotonic(), 0
        while (took_s := time.monotonic() - began) < ROUND_S:
            action()
            done += 1
        return done / took_s

    def connect() -> None:
        connection = HTTPConnection(ip, timeout=5)
        transfers.post(connection, b"")
        connection.close()

    with inside(cluster.topology.netns(CLIENT)), closing(HTTPConnection(ip, timeout=5)) as lasting:
        return {
            "throughput, MB/s": statistics.median(rate(lambda: transfers.post(lasting, UPLOAD)) for _ in range(ROUNDS)),
            "connections/s": statistics.median(rate(connect) for _ in range(ROUNDS)),
        }


def replace_speakers(cluster: Cluster, ip: str) -> None:
    """Start new speakers all at once, and wait until they are idle."""
    events.replace_all_speakers(cluster)
    wait_for(lambda: cluster.curl(ip), f"an answer from {ip}")
    time.sleep(8)  # The announcements of a start are repeated for seconds.


def measure(cluster: Cluster, ip: str) -> dict[str, float]:
    """Measure new speakers. Memory and CPU are the mean of the speakers."""
    replace_speakers(cluster, ip)
    pids = cluster.speakers().values()
    meter = CpuMeter(pids)
    time.sleep(IDLE_S)
    found = {
        "idle CPU, ms/s": 10 * statistics.mean(meter.percents()),
        "memory, MiB": statistics.mean(sum(map(process_stats.rss_mib, processes.family(pid))) for pid in pids),
    }
    return rates(cluster, ip) | found


def time_to_act(cluster: Cluster, count: int) -> Row:
    """Silence a node that has an endpoint of every Service; measure from the first suspicion until the rules are in effect."""
    add_services(cluster, count)
    *survivors, victim = cluster.nodes
    cut_at = time.time()

    def took_s(node: str) -> float | None:
        pods = ("pods", "-n", NAMESPACE, "--selector=component=speaker", f"--field-selector=spec.nodeName={node}")
        log = cluster.kubectl("logs", "-n", NAMESPACE, cluster.get(*pods)["items"][0]["metadata"]["name"], "--timestamps")
        lines = [(datetime.fromisoformat(line.split()[0]).timestamp(), line) for line in log.splitlines()]
        lines = [(at, line) for at, line in lines if at >= cut_at]
        suspected = [at for at, line in lines if "member_suspected" in line or "member_dead" in line]
        acted = [at for at, line in lines if "endpoints_avoided" in line and str(count + 1) in line]
        return acted[0] - suspected[0] if acted else None

    with events.lose_packets(cluster, victim, 1):
        time.sleep(5)  # Reading the logs would compete for the CPU.
        slowest = max(wait_for(partial(took_s, node), f"{node} to act", retry=CommandError) for node in survivors)
    return Row(f"from suspicion to rules for {count:,} Services", f"{slowest:.2f} s", "1 s", (slowest,))


def compare(what: str, values: Sequence[float]) -> Row:
    """Compare each "on" with the mean of the "off" before and after it. Those two against each other are the control.

    `values` alternate, and begin and end with "off".
    """
    off, on = values[::2], values[1::2]
    change = statistics.median(one / statistics.mean(around) - 1 for one, around in zip(on, pairwise(off), strict=True))
    noise = max(abs(after / before - 1) for before, after in pairwise(off))
    loss = -change if what.startswith(("throughput", "connections")) else change
    found = (
        f"off {statistics.median(off):.1f}, on {statistics.median(on):.1f} ({change:+.1%}); off against off up to {noise:.1%}"
    )
    if noise > TOLERANCE and abs(change) <= noise:
        return Row(what, f"{found}: not resolved")
    return Row(what, found, "within 3 %", (loss / TOLERANCE,))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("--services", type=int, default=1000, help="0 skips that part")
    arguments.add_runs(parser)


def run(options: argparse.Namespace) -> None:
    """Print the results."""
    with fresh_cluster("default") as cluster:
        ip, phases = cluster.external_ip("web"), []
        report = Report()
        for on in [*[False, True] * options.runs, False]:
            apply_manifests(cluster, *["traffic-steering"] * on)
            phases.append(measure(cluster, ip))
        for what in phases[0]:
            report.show(compare(what, [phase[what] for phase in phases]))
        if options.services:
            apply_manifests(cluster, "traffic-steering")
            replace_speakers(cluster, ip)
            report.show(time_to_act(cluster, options.services))
