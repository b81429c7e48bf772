"""BFD's CPU use, and its false alarms while all cores are busy.

Two BFD processes, joined by a veth pair, run ten sessions at 3 x 100 ms: first idle, then with one busy loop per core. Any
session flap is a false positive, and gives the exit status 1. `--minutes 2` is the long run. For a typical node's idle CPU, see
"quiet" with `--sessions 4 --interval-ms 300`.
"""

from __future__ import annotations

import argparse
import json
import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any, Final

from lab.bench.support import arguments, table, wire
from lab.bench.support.processes import busy_loops
from lab.bench.support.table import Report
from lab.observation.process_stats import CpuMeter
from lab.waiting import wait_for

_READY_S: Final = 30.0
_QUIET_S: Final = 10.0


def _address(side: int, number: int) -> str:
    return f"192.0.2.{100 * side + 10 + number}"


def _sessions(sides: Sequence[wire.Program]) -> list[dict[str, Any]]:
    """Return the status of the sessions of both BFD processes."""
    sessions = []
    for side in sides:
        side.send(say="ask")
        status = next(news for news in iter(side.receive, None) if news["say"] == "status")
        sessions += status["sessions"]
    return sessions


def _measure(report: Report, what: str, sides: Sequence[wire.Program], seconds: float) -> dict[str, float]:
    downs_before = sum(session["downs"] for session in _sessions(sides))
    meter = CpuMeter([sides[0].pid])
    time.sleep(seconds)
    (percent,) = meter.percents()
    sessions = _sessions(sides)
    downs = sum(session["downs"] for session in sessions) - downs_before
    gap_ms = max(session["longest_gap_ms"] for session in sessions)
    measured = f"{downs} false downs, longest gap {gap_ms} ms, {percent:.2f} % of a core"
    report.add(f"{what}, {seconds:g} s", measured, "0 false downs", table.none(downs))
    return {
        "seconds": round(seconds, 1),
        "false_downs": downs,
        "longest_gap_ms": gap_ms,
        "cpu_percent_of_a_core": round(percent, 2),
        "load": round(os.getloadavg()[0], 1),
    }


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    arguments.add_json(parser)
    parser.add_argument("--minutes", type=float, default=0.25, help="duration of the phase with busy loops")
    parser.add_argument("--sessions", type=int, default=10)
    parser.add_argument("--interval-ms", type=int, default=100)


def run(options: argparse.Namespace) -> bool:
    """Return whether all sessions stayed up."""
    timers = {"transmit_interval_ms": options.interval_ms, "receive_interval_ms": options.interval_ms}
    numbers = range(options.sessions)
    with ExitStack() as stack:
        sides = []
        for here, namespace in enumerate(stack.enter_context(wire.cable())):
            wanted = [{"peer": _address(1 - here, number), "local": _address(here, number), **timers} for number in numbers]
            wire.ip(namespace, *(f"address add {session['local']}/24 dev {wire.PORT}" for session in wanted))
            sides.append(stack.enter_context(wire.program(namespace, "speaker.bfd")))
            sides[-1].send(say="sessions", sessions=wanted)
        all_up = ["up"] * 2 * options.sessions
        wait_for(lambda: [session["state"] for session in _sessions(sides)] == all_up, "all sessions", timeout_s=_READY_S)
        report = Report(to_stderr=options.json)
        figures = {"sessions": options.sessions, "interval_ms": options.interval_ms}
        figures["quiet"] = _measure(report, "quiet", sides, _QUIET_S)
        cores = len(os.sched_getaffinity(0))
        with busy_loops(cores):
            figures[f"beside_{cores}_busy_loops"] = _measure(report, f"beside {cores} busy loops", sides, 60 * options.minutes)
    if options.json:
        print(json.dumps({"bfd": figures}))
    return all(row.kept for row in report.rows)
