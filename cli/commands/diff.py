"""`lbctl diff -f FILE`: previews how applying or deleting objects would affect existing Services."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any, Final

import msgspec

from cli import documents
from cli.analysis.changes import Effect, Outcome, ServiceState, applied, deleted, outcome
from cli.facts import collect
from cli.facts.api import kinds
from cli.facts.model import Facts
from cli.gitops import repository
from cli.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags
from cli.output.formats import format_data, format_message, format_table
from config.text import join_limited

MAX_NAMES: Final = 3
"""How many nodes or IPs a table cell lists."""


def differences(effect: Effect) -> Iterator[tuple[str, str, str, str]]:
    """Yield each change of a Service as (what, before, after, reason). Pure."""
    before, after = effect.before, effect.after
    if before.addresses != after.addresses or (before, after) == (ServiceState(), ServiceState()):
        yield "external IP", _names(before.addresses, "none"), _names(after.addresses, "none"), effect.why
    if before.node != after.node:
        yield "layer 2", before.node or "none", after.node or "none", effect.why
    for peer, why in effect.why_routers.items():
        yield f"BGP, {peer}", _names(before.routers.get(peer, ())), _names(after.routers.get(peer, ())), why


def _names(some: Sequence[str], nothing: str = "none") -> str:
    return join_limited(some, MAX_NAMES) or nothing


def render(found: Outcome | None, output: str) -> int:
    """Print the effects; return the exit status: 0 no change, 1 a Service changes or an object is rejected, 2 unknown."""
    if found is None:
        print("lbctl: cannot predict the result without read access to Services, Nodes, Namespaces and all configuration")
        return EXIT_ERROR
    if output in {"json", "yaml"}:
        print(format_data(asdict(found), output))
    else:
        if found.effects:
            rows = [(one.service, *row) for one in found.effects for row in differences(one)]
            print(format_table(("SERVICE", "CHANGE", "BEFORE", "AFTER", "REASON"), rows, wide=output == "wide"))
        else:
            print("No Services are affected.")
        for problem in found.problems:
            print(format_message(f"LB051: would be rejected: {problem}"))
        for problem in found.unsure:
            print(
                format_message(
                    f"warning: the prediction may be wrong, as the last valid version may still be in effect for: {problem}"
                )
            )
        if found.unasked:
            print(
                format_message(
                    f"warning: speakers on {', '.join(found.unasked)} were not queried; assuming all their BGP sessions come up"
                )
            )
    return EXIT_PROBLEM if found.effects or found.problems else EXIT_OK


def preview(facts: Facts, changes: Sequence[Mapping[str, Any]], output: str, *, delete: bool = False) -> int:
    """Print the effects of applying or deleting objects; return the exit status."""
    may_matter = facts.daemons is None or facts.has_gateway_addresses
    if may_matter and facts.gateways is None and any(one.get("kind") == "Gateway" for one in changes):
        print("lbctl: cannot predict the result without read access to Gateways and Pods")
        return EXIT_ERROR
    return render(outcome(facts, (deleted if delete else applied)(facts, changes)), output)


def read_objects(names: Sequence[str], subcommand: str) -> list[Mapping[str, Any]] | None:
    """Return the objects in the files; None if one cannot be read, with the reasons on standard error."""
    read, unreadable = repository.read(names, recursive=False)
    usable = [one for one in read if isinstance(one.value, Mapping) and isinstance(one.value.get("metadata"), Mapping)]
    not_objects = [f"{one.file}:{one.line}: is not a Kubernetes object" for one in read if one not in usable]
    nameless = [
        f"{one.file}:{one.line}: metadata.name is required"
        for one in usable
        if not isinstance(one.value["metadata"].get("name"), str)
    ]
    mistyped = list(filter(None, map(wrong_type, usable)))
    for text in [*map(str, unreadable), *not_objects, *nameless, *mistyped]:
        print(format_message(f"lbctl {subcommand}: {text}"), file=sys.stderr)
    return None if unreadable or not_objects or nameless or mistyped else [one.value for one in usable]


def wrong_type(one: documents.Document) -> str:
    """Return a message if a field has a type that the API server rejects; else an empty string."""
    kind = str(one.value.get("kind"))
    resource, _ = kinds("").get(kind, (None, None))
    if resource is None:
        return ""
    try:
        resource.from_mapping(one.value)
    except msgspec.ValidationError as error:
        problem, _, field = re.sub(r"`| \| null", "", str(error)).partition(" - at $.")
        explained = re.sub(r"\[.*?\]", "", f"{kind.lower()}.{field}")
        explained += f" --api-version={resource.api_version}" if resource.group else ""
        return f"{one.file}:{one.line_of(field)}: {field}: {problem}; see kubectl explain {explained}"
    return ""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "diff -f pools.yaml")
    parser.add_argument(
        "-f",
        "--filename",
        action="append",
        required=True,
        metavar="FILE",
        help="YAML or JSON file, directory, or - for standard input",
    )
    parser.add_argument("--delete", action="store_true", help="preview deleting the objects instead of applying them")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    changes = read_objects(options.filename, "diff")
    if changes is None:
        return EXIT_ERROR
    return collect.run("diff", lambda facts: preview(facts, changes, options.output, delete=options.delete), options)
