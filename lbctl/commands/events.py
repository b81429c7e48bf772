"""`lbctl events`: lists IP allocations, failovers and configuration Events.

Events are the only history there is; the API server keeps them for an hour by default.
"""

from __future__ import annotations

import argparse
import sys
from dataclasses import asdict
from datetime import datetime

from lbctl.analysis.events import timeline
from lbctl.commands.explain import namespace_of, service_key
from lbctl.facts import collect
from lbctl.facts.model import Event, Facts
from lbctl.options import EXIT_ERROR, EXIT_OK, add_common_flags, complete_names
from lbctl.output.formats import format_age, format_data, format_table


def render(facts: Facts, service: str, output: str, namespace: str = "") -> int:
    """Print the Events of a Service, of a namespace, or else all; return the exit status."""
    complete = facts.has_read("events", service or f"{namespace}/")
    if not complete and (service or facts.partial.events is None):
        print("lbctl events: cannot read Events", file=sys.stderr)
        return EXIT_ERROR
    events = timeline(facts, service, namespace)
    if output in {"json", "yaml"}:
        print(format_data([asdict(event) for event in events], output))
    elif events:
        rows = [(_last_seen(event, facts, output), _object(event, output), _message(event)) for event in events]
        print(format_table(("LAST SEEN", "OBJECT", "MESSAGE"), rows, wide=output == "wide"))
    elif complete and not namespace:
        print("No Events found.")
    else:
        print(f"No Events found in namespace {namespace or facts.partial.name}.")
    return EXIT_OK


def _last_seen(event: Event, facts: Facts, output: str) -> str:
    """Return an Event's age, or its time with -o wide."""
    if output == "wide":
        return event.at
    try:
        at = datetime.fromisoformat(event.at).timestamp()
    except ValueError:
        return event.at
    return format_age(facts.read_at - at)


def _object(event: Event, output: str) -> str:
    """Return an Event's object. Most are Services, so that kind is shown only with -o wide."""
    if output == "wide":
        return event.object
    return event.object.removeprefix("Service ")


def _message(event: Event) -> str:
    message = f"{event.reason}: {event.note}"
    if event.count > 1:
        message += f" ({event.count} times)"
    return message


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    namespace_help = "show only this namespace (default: all; for svc/NAME, that of the kubeconfig context)"
    add_common_flags(parser, "events svc/web", namespace_help)
    service = parser.add_argument(
        "service", metavar="svc/NAME", nargs="?", default="", help="show only the Events of this Service"
    )
    complete_names(service, "services")
    parser.add_argument("-A", "--all-namespaces", action="store_true", help="list all Events, which is the default without -n")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    only_namespace = "" if options.all_namespaces else options.namespace or ""  # Not that of the kubeconfig context.

    def show(facts: Facts) -> int:
        if options.service:
            return render(facts, service_key(options.service, options.namespace or "default"), options.output)
        return render(facts, "", options.output, only_namespace)

    options.namespace = namespace_of(options)
    return collect.run("events", show, options)
