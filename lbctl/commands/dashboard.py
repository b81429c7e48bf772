"""`lbctl dashboard`: serves the dashboard on 127.0.0.1 until Ctrl-C, and refreshes it while its page is open."""

from __future__ import annotations

import argparse
import secrets
import sys
import threading
import time
from typing import Final

from lbctl import applications
from lbctl.dashboard.server import REFRESH_S, DashboardServer
from lbctl.options import EXIT_OK, CommandError, add_common_flags
from lbctl.output.formats import format_message
from lbctl.output.terminal import progress

PAUSE_FACTOR: Final = 5
"""The pause is at least this many times as long as the last read and analysis, so a large cluster is read less often."""


def serve(server: DashboardServer, options: argparse.Namespace) -> None:
    """Refresh the data until Ctrl-C."""
    threading.Thread(target=server.serve_forever, daemon=True).start()
    pause_s = REFRESH_S
    analysis_s = 0.0
    try:
        while True:
            time.sleep(pause_s)
            server.wait_for_viewer()
            started = time.monotonic()
            try:
                facts, running = applications.collect(options)
            except CommandError as error:
                server.fail(str(error))
                pause_s = REFRESH_S
            else:
                read_at = time.monotonic()
                took_s = read_at - started + analysis_s
                pause_s = max(REFRESH_S, PAUSE_FACTOR * took_s)
                server.show(facts, pause_s + took_s, running)
                analysis_s = time.monotonic() - read_at
    finally:
        server.shutdown()
        server.server_close()


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "dashboard --port 8080")
    parser.add_argument("--port", type=int, default=0, help="port on 127.0.0.1 (default: a free one)")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    with progress("lbctl dashboard: reading the cluster"):
        facts, running = applications.collect(options)
    try:
        server = DashboardServer(options.port, secrets.token_urlsafe(12))
    except (OSError, OverflowError) as error:
        raise CommandError(f"cannot listen on port {options.port}: {error}; choose another --port") from error
    with progress("lbctl dashboard: analyzing the cluster"):
        server.show(facts, applications=running)
    print(f"{server.url}\nPress Ctrl-C to stop.", flush=True)
    print(format_message(f"cluster: {facts.cluster}"), file=sys.stderr)
    try:
        serve(server, options)
    except KeyboardInterrupt:
        print()
    return EXIT_OK
