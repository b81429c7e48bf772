"""`lbctl dashboard`: serves the dashboard on 127.0.0.1 until Ctrl-C, and refreshes it while its page is open."""

from __future__ import annotations

import argparse
import secrets
import sys
import threading
import time
from dataclasses import replace
from typing import Final

from lbctl import applications
from lbctl.dashboard.page import Reading
from lbctl.dashboard.server import DashboardServer
from lbctl.dashboard.view import view
from lbctl.facts.collect import API_SERVER
from lbctl.options import EXIT_OK, CommandError, add_common_flags
from lbctl.output.formats import format_message
from lbctl.output.terminal import progress

REFRESH_S: Final = 5.0


def serve(server: DashboardServer, options: argparse.Namespace) -> None:
    """Read the cluster every REFRESH_S, while the page is open."""
    while True:
        server.wait_for_viewer()
        began_at = time.monotonic()
        cpu_before_s = time.thread_time()
        try:
            server.reading = read(options)
        except CommandError as error:
            server.reading = replace(server.reading, error=str(error))
        took_s = time.monotonic() - began_at
        cpu_s = time.thread_time() - cpu_before_s
        time.sleep(max(REFRESH_S - took_s, cpu_s))  # A large cluster is read less often, but one that is slow to answer is not.


def read(options: argparse.Namespace) -> Reading:
    """Read and analyze the cluster. Without the API server, what the local daemons report is stale too."""
    began_at = time.time()
    facts, running = applications.collect(options)
    outages = [failure.why for failure in facts.read_failures if failure.what == API_SERVER]
    return Reading(view(facts, running), began_at, "".join(outages))


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "dashboard --port 8080")
    parser.add_argument("--port", type=int, default=0, help="port on 127.0.0.1 (default: a free one)")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    with progress("lbctl dashboard: reading the cluster"):
        reading = read(options)
    try:
        server = DashboardServer(options.port, secrets.token_urlsafe(12), reading)
    except (OSError, OverflowError) as error:
        raise CommandError(f"cannot listen on port {options.port}: {error}; choose another --port") from error
    print(f"{server.url}\nPress Ctrl-C to stop.", flush=True)
    print(format_message(f"cluster: {reading.view.cluster}"), file=sys.stderr)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        serve(server, options)
    except KeyboardInterrupt:
        print()
    return EXIT_OK
