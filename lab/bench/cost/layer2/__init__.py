"""ARP latency, takeovers, outages and resource use in layer 2 mode, against their targets.

First the engine alone (support/engine.py), with a client across a veth pair; then labs of three and ten nodes (labs.py).
`--wire` skips the labs, and `--full` makes all runs (half an hour). The results are also written as JSON and SVG.
"""

from __future__ import annotations

import argparse
import os
import random
import select
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from statistics import quantiles
from typing import Any, Final

from lab.bench.cost.layer2 import labs
from lab.bench.support import arguments, arp, engine, table, wire
from lab.bench.support.engine import BASE, owned
from lab.bench.support.table import Report, Row
from lab.cluster import downloads
from metallb_py.kernel.packets.arp import request

COUNTS: Final = (1, 1000, 5000)
SHARES: Final = ((333, 0.15), (1667, 0.7))  # For each takeover, the number of IPs and the seconds that it may take.
ROUNDS: Final = 20
"""The IP counts take turns, so that background load affects them equally."""
ANNOUNCED_S: Final = 6.0
"""Gratuitous ARP for new IPs has ended after this long."""
TURN_S: Final = 0.01  # The most CPU time that one callback of the event loop may take.


@dataclass(frozen=True, slots=True)
class Pair:
    """A speaker that owns `count` IPs, and a client on its link."""

    speaker: wire.Program
    client: socket.socket
    count: int

    def ask(self, **command: int) -> Any:
        """Send the speaker a command, and return its answer."""
        self.speaker.send(**command)
        return self.speaker.receive()

    def cpu_s(self) -> float:
        """CPU time of the speaker so far, once it has come to its next command."""
        return float(self.ask()["cpu_s"])


@contextmanager
def _pair(count: int) -> Iterator[Pair]:
    with (
        wire.cable() as (ours, theirs),
        wire.program(ours, engine.__name__) as speaker,
        arp.open_socket(theirs, wire.PORT) as client,
    ):
        pair = Pair(speaker, client, count)
        pair.ask(own=count)
        yield pair


@contextmanager
def _undisturbed(*processes: int) -> Iterator[None]:
    """Give these processes and this one real-time priority."""
    for process in (0, *processes):
        os.sched_setscheduler(process, os.SCHED_FIFO, os.sched_param(1))
    try:
        yield
    finally:
        for process in (0, *processes):
            os.sched_setscheduler(process, os.SCHED_OTHER, os.sched_param(0))


def foreign(pair: Pair) -> float:
    """Return the speaker's CPU time in microseconds for an ARP request for another node's IP in the same pool."""
    mine, asked = set(owned(pair.count)), 50_000
    others = [ip for number in range(1, 3 * pair.count + 1) if (ip := IPv4Address(BASE + number)) not in mine]
    targets = random.Random(1).sample(others, min(500, len(others)))  # noqa: S311 - repeatable
    frames = [request(arp.CLIENT_MAC, arp.CLIENT_IP, target) for target in targets]
    before = pair.cpu_s()
    for number in range(asked):
        pair.client.send(frames[number % len(frames)])
    return 1e6 * (pair.cpu_s() - before) / asked


def takeover(pair: Pair, count: int) -> tuple[float, int, float]:
    """Take over `count` IPs.

    Return the seconds from the first to the last announced, their number, and the longest callback.
    """
    pair.ask(own=0)
    time.sleep(0.5)
    arp.drain(pair.client)
    first_seen_at: dict[bytes, float] = {}
    pair.ask(own=count)
    ends_at = time.perf_counter() + 2.0
    while time.perf_counter() < ends_at:  # Include the work that follows the announcements.
        if select.select([pair.client], [], [], 0.2)[0]:
            frame, at = arp.receive(pair.client)
            if frame[28:32] == frame[38:42]:  # Gratuitous: the sender's IP is also the target's.
                first_seen_at.setdefault(frame[28:32], at)
    took = max(first_seen_at.values()) - min(first_seen_at.values()) if first_seen_at else 0.0
    return took, len(first_seen_at), pair.ask()["longest_turn_s"]


def on_a_wire(figures: dict[str, Any]) -> Iterator[Row]:
    """Yield the rows that need no lab."""
    with ExitStack() as stack:
        pairs = [stack.enter_context(_pair(count)) for count in COUNTS]
        time.sleep(ANNOUNCED_S)
        yield from _latencies(pairs, figures)
        costs = {}
        for pair in pairs:
            asked, answered, cost_us = arp.flood(pair.client, owned(pair.count)[:200], pair.cpu_s)
            costs[pair.count] = cost_us + 2 * foreign(pair)  # One speaker answers, and the two others ignore the request.
            figures[f"flood_{pair.count}"] = {"asked": asked, "answered": answered, "cpu_us": round(cost_us, 2)}
            measured = f"{answered}/s of {asked}/s, {cost_us:.1f} us of CPU time each"
            yield Row(f"ARP flood, {pair.count} addresses", measured, ">= 12000/s", (12000 / max(1, answered),))
        figures["question_us"] = costs
        measured = ", ".join(f"{cost:.1f} us ({count})" for count, cost in costs.items())
        shares = tuple(cost / 40 for cost in costs.values())
        yield Row("CPU of 3 speakers per ARP request (IPs per speaker)", measured, "<= 40 us", shares)
        for count, limit_s in SHARES:
            took, seen, turn_s = takeover(pairs[0], count)
            figures[f"takeover_{count}"] = {"s": round(took, 4), "seen": seen, "longest_turn_s": round(turn_s, 4)}
            measured = f"{took:.3f} s, {count - seen} not seen, longest turn {1000 * turn_s:.1f} ms of CPU time"
            shares = (took / limit_s, table.none(count - seen), turn_s / TURN_S)
            yield Row(f"takeover of {count} addresses, first to last", measured, f"<= {limit_s} s, 0, <= 10 ms", shares)


def _latencies(pairs: Sequence[Pair], figures: dict[str, Any]) -> Iterator[Row]:
    """Measure latency at normal and at real-time priority; the latter shows whether the number of IPs matters."""
    took_ms: dict[str, list[float]] = {}
    for _ in range(ROUNDS):
        for pair in pairs:
            took_ms.setdefault(f"arp_{pair.count}_ms", []).extend(arp.latencies(pair.client, owned(pair.count)))
            with _undisturbed(pair.speaker.pid):
                took_ms.setdefault(f"arp_{pair.count}_undisturbed_ms", []).extend(arp.latencies(pair.client, owned(pair.count)))
    p50_p99 = {name: [round(quantiles(took, n=100)[mark], 3) for mark in (49, 98)] for name, took in took_ms.items()}
    figures |= p50_p99
    for pair in pairs:
        p50, p99 = p50_p99[f"arp_{pair.count}_ms"]
        undisturbed, with_one_ip = p50_p99[f"arp_{pair.count}_undisturbed_ms"], p50_p99["arp_1_undisturbed_ms"]
        measured = f"p50 {p50} ms, p99 {p99} ms; undisturbed {undisturbed[0]}, {undisturbed[1]}"
        shares = (p50 / 0.1, p99 / 0.5, undisturbed[0] / (1.1 * with_one_ip[0]))
        yield Row(f"ARP reply, {pair.count} addresses", measured, "p50 <= 0.10, p99 <= 0.5, as with 1 address (10 %)", shares)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("--wire", action="store_true", help="skip the lab benchmarks (takes a minute)")
    parser.add_argument("--full", action="store_true", help="all runs: 30 outages with 3 nodes, 10 with 10")
    arguments.add_output(parser, "bench")


def prepare(options: argparse.Namespace) -> None:
    """Download what the labs need."""
    if not options.wire:
        downloads.for_lab()


async def run(options: argparse.Namespace) -> None:
    """Print the table and write the result files."""
    load = os.getloadavg()[0]
    figures: dict[str, Any] = {"load": load}
    report = Report()
    for row in on_a_wire(figures):
        report.show(row)
    if not options.wire:
        await labs.measure(report, figures, full=options.full)
    title = f"layer 2, load {load:.1f} on {os.cpu_count()} cores"
    print("\nwritten:", *table.write(options.output, "layer2", title, report.rows, figures))
