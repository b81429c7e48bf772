"""How many stories of the simulated cluster one core runs in an hour.

It runs the stories of the seeds from 0 with three nodes, one at a time and without shrinking. A story whose losses must be
compared with that without the permissions runs twice, and counts once.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time

from lab.bench.support import arguments
from lab.bench.support.table import Report
from lab.observation import process_stats
from lab.paths import REPO_ROOT

HOUR_S = 3600


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("stories", nargs="?", type=arguments.positive, default=100, help="how many")


def run(options: argparse.Namespace) -> None:
    """Print the rate by the clock, and by CPU time."""
    stories = options.stories
    report = Report()
    search = ["search", f"--stories={stories}", "--seed=0", "--nodes=3", "--jobs=1", "--no-shrink", "--minutes=inf"]
    began_at = time.monotonic()
    done = subprocess.run(
        [sys.executable, "-m", "tests.simulation.cluster", *search],
        cwd=REPO_ROOT,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    took_s = time.monotonic() - began_at
    summary = done.stdout.splitlines()[-1]
    if not summary.startswith("stories: "):
        sys.exit("the search did not finish")
    cpu_s = process_stats.ended_children_cpu_s(os.getpid())
    report.add(summary, f"{stories * HOUR_S / took_s:.0f} an hour; {stories * HOUR_S / cpu_s:.0f} per hour of CPU time")
