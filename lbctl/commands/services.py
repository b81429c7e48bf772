"""`lbctl services [-A] [-w]`: lists the LoadBalancer Services with their IPs, ports, pool, nodes and state."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterable
from dataclasses import asdict, replace
from typing import Final, NoReturn

from lbctl.analysis.overview import explanations
from lbctl.commands.service_table import Row, format_rows, row_of
from lbctl.facts import collect
from lbctl.facts.model import Facts
from lbctl.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, CommandError, add_common_flags
from lbctl.output.formats import format_data, format_line, format_message

POLL_S: Final = 2.0
PAUSE_FACTOR: Final = 5
"""The pause is at least this many times as long as the last read, so a large cluster is read less often."""
_FAILED: Final = frozenset({"Pending", "NotAnnounced", "Broken"})


def listed(facts: Facts, namespace: str | None) -> list[Row]:
    """Return the Services of a namespace, or with None of all.

    Raises:
        CommandError: they could not be read.
    """
    in_own_namespace = namespace is not None and facts.has_read("services", f"{namespace}/")
    if not facts.has_all_services and not in_own_namespace:
        where = f"namespace {namespace}" if namespace else "all namespaces"
        reasons = [failure.why for failure in facts.read_failures if failure.source == "Service"]
        raise CommandError(": ".join([f"cannot read the Services of {where}", *reasons]))
    rows = [row_of(explanation, facts) for explanation in explanations(facts)]
    return sorted((row for row in rows if namespace in {None, row.namespace}), key=lambda row: (row.namespace, row.name))


def exit_status(rows: Iterable[Row]) -> int:
    """Return 1 if a Service has no IP, is not announced or is broken, else 2 if that is unknown for one, else 0."""
    states = {row.status for row in rows}
    if states & _FAILED:
        return EXIT_PROBLEM
    return EXIT_ERROR if "Unknown" in states else EXIT_OK


def render(facts: Facts, namespace: str | None, output: str) -> int:
    """Print the Services; return the exit status."""
    rows = listed(facts, namespace)
    if output in {"json", "yaml"}:
        print(format_data([asdict(row) for row in rows], output))
    elif rows:
        print(format_rows(rows, with_namespace=namespace is None, wide=output == "wide"))
    elif namespace:
        print(format_message(f"No LoadBalancer Services found in namespace {namespace}; -A lists all namespaces."))
    else:
        print("No LoadBalancer Services found.")
    return exit_status(rows)


class Watch:
    """Prints the Services that have changed since it last looked."""

    def __init__(self, namespace: str | None, output: str) -> None:
        self._namespace = namespace
        self._output = output
        self._shown: dict[str, Row] = {}
        self._has_header = False

    def show(self, facts: Facts) -> None:
        """Print the changes.

        Raises:
            CommandError: the Services could not be read.
        """
        current = {row.key: row for row in listed(facts, self._namespace)}
        changed = [row for key, row in current.items() if self._shown.get(key) != row]
        gone = [row for key, row in self._shown.items() if key not in current]
        changed += [replace(row, nodes=(), status="Deleted", codes=()) for row in gone]
        if self._output in {"json", "yaml"}:
            self._print_data(changed)
        elif changed:
            self._print_lines(changed)
        sys.stdout.flush()
        self._shown = current

    def _print_data(self, changed: list[Row]) -> None:
        for row in changed:
            if self._output == "yaml":
                print("---")
            print(format_data(asdict(row), self._output, indent=None))

    def _print_lines(self, changed: list[Row]) -> None:
        """Print the changed rows. The earlier ones are formatted too, but not printed, so that the columns stay aligned."""
        table = format_rows([*changed, *self._shown.values()], with_namespace=self._namespace is None, wide=True)
        header, *lines = table.splitlines()
        if not self._has_header:
            print(header)
            self._has_header = True
        print("\n".join(line if self._output == "wide" else format_line(line) for line in lines[: len(changed)]))


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "services -A")
    parser.add_argument("-A", "--all-namespaces", action="store_true", help="list the Services of all namespaces")
    parser.add_argument("-w", "--watch", action="store_true", help="then print each change, until Ctrl-C")


def _namespace(options: argparse.Namespace) -> str | None:
    """Return the namespace to list. That of the kubeconfig is known only once the facts were collected."""
    return None if options.all_namespaces else options.namespace or "default"


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    if options.watch:
        _watch(options)
    return collect.run("services", lambda facts: render(facts, _namespace(options), options.output), options)


def _watch(options: argparse.Namespace) -> NoReturn:
    """Print changes until Ctrl-C. Only the first read must succeed, as API servers may go down during a watched failover."""
    facts = collect.collect_facts(options)
    watch = Watch(_namespace(options), options.output)
    watch.show(facts)
    collect.print_sources(facts, EXIT_OK, options)
    pause_s = POLL_S
    while True:
        time.sleep(pause_s)
        started = time.monotonic()
        try:
            watch.show(collect.collect_facts(options))
        except CommandError as error:
            print(format_message(f"warning: {error}"), file=sys.stderr)
            pause_s = POLL_S
        else:
            pause_s = max(POLL_S, PAUSE_FACTOR * (time.monotonic() - started))
