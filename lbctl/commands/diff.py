"""`lbctl diff -f FILE`: previews how applying or deleting objects would affect existing Services."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any, Final

import msgspec

from config.text import join_limited
from lbctl import documents
from lbctl.analysis.daemons import steering
from lbctl.analysis.planners.changes import Effect, Outcome, ServiceState, applied, deleted, outcome
from lbctl.documents.trees import at
from lbctl.facts import collect
from lbctl.facts.api import kinds
from lbctl.facts.model import Facts
from lbctl.gitops import repository
from lbctl.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags, add_filename_flag
from lbctl.output.formats import format_data, format_message, format_table
from lbctl.output.shell import shell_text

MAX_NAMES: Final = 3
"""How many nodes or IPs a table cell lists."""


def differences(effect: Effect) -> Iterator[tuple[str, str, str, str]]:
    """Yield each change of a Service as (what, before, after, reason). Pure."""
    before = effect.before
    after = effect.after
    stays_without_ip = before == after == ServiceState()  # A new Service that gets none.
    if before.addresses != after.addresses or stays_without_ip:
        yield "external IP", _names(before.addresses), _names(after.addresses), effect.why
    if before.node != after.node:
        yield "layer 2", before.node or "none", after.node or "none", effect.why
    for peer, why in effect.why_routers.items():
        yield f"BGP, {peer}", _names(before.routers.get(peer, ())), _names(after.routers.get(peer, ())), why


def _names(names: Sequence[str]) -> str:
    return join_limited(names, MAX_NAMES) or "none"


def render(predicted: Outcome | None, output: str, not_forwarding: Sequence[str] = ()) -> int:
    """Print the effects; return the exit status: 0 no change, 1 a Service changes or an object is rejected, 2 unknown.

    A move of connections to or from one of the nodes `not_forwarding` gets a warning.
    """
    if predicted is None:
        print("lbctl: cannot predict the result without read access to Services, Nodes, Namespaces and all configuration")
        return EXIT_ERROR
    if output in {"json", "yaml"}:
        print(format_data(asdict(predicted), output))
    else:
        _print(predicted, wide=output == "wide")
        moving = _nodes_in_moves(predicted.effects)
        if warning := steering.move_warning([node for node in not_forwarding if node in moving]):
            print(format_message(f"warning: {warning}"))
    if predicted.effects or predicted.problems:
        return EXIT_PROBLEM
    return EXIT_OK


def _nodes_in_moves(effects: Sequence[Effect]) -> set[str]:
    """Return the nodes between which connections move: with a layer 2 IP, or because a router gets other next hops."""
    nodes: set[str] = set()
    for effect in effects:
        old_node = effect.before.node
        new_node = effect.after.node
        if old_node and new_node and old_node != new_node:
            nodes.update((old_node, new_node))
        for peer, before in effect.before.routers.items():
            after = effect.after.routers.get(peer, ())
            if before and after and set(before) != set(after):
                nodes.update(before, after)
    return nodes


def _print(predicted: Outcome, *, wide: bool) -> None:
    if predicted.effects:
        rows = [(effect.service, *row) for effect in predicted.effects for row in differences(effect)]
        print(format_table(("SERVICE", "CHANGE", "BEFORE", "AFTER", "REASON"), rows, wide=wide))
    else:
        print("No Services are affected.")
    for problem in predicted.problems:
        print(format_message(f"LB051: would be rejected: {problem}"))
    for problem in predicted.unsure:
        warning = f"warning: the prediction may be wrong, as the last valid version may still be in effect for: {problem}"
        print(format_message(warning))
    if predicted.unasked:
        nodes = ", ".join(predicted.unasked)
        print(format_message(f"warning: speakers on {nodes} were not queried; assuming all their BGP sessions come up"))


def preview(facts: Facts, changes: Sequence[Mapping[str, Any]], output: str, *, delete: bool = False) -> int:
    """Print the effects of applying or deleting objects; return the exit status."""
    may_matter = facts.daemons is None or facts.has_gateway_addresses
    changes_gateway = any(change.get("kind") == "Gateway" for change in changes)
    if changes_gateway and may_matter and facts.gateways is None:
        print("lbctl: cannot predict the result without read access to Gateways and Pods")
        return EXIT_ERROR
    after = deleted(facts, changes) if delete else applied(facts, changes)
    return render(outcome(facts, after), output, steering.not_forwarding(facts))


def read_objects(names: Sequence[str], subcommand: str) -> list[Mapping[str, Any]] | None:
    """Return the objects in the files; None if one cannot be read, with the reasons on standard error."""
    read, unreadable = repository.read(names, recursive=False)
    objects = []
    not_objects = []
    nameless = []
    mistyped = []
    for document in read:
        value = document.value
        is_object = isinstance(value, Mapping) and isinstance(value.get("metadata"), Mapping)
        if not is_object and at(value, "extraObjects", list[Any]()):
            continue  # These Helm values are followed by their objects.
        if not is_object:
            not_objects.append(f"{document.file}:{document.line}: is not a Kubernetes object")
            continue
        objects.append(value)
        if not isinstance(value["metadata"].get("name"), str):
            nameless.append(f"{document.file}:{document.line}: metadata.name is required")
        if message := wrong_type(document):
            mistyped.append(message)
    problems = [*map(str, unreadable), *not_objects, *nameless, *mistyped]
    for text in problems:
        print(format_message(f"lbctl {subcommand}: {text}"), file=sys.stderr)
    return None if problems else objects


def wrong_type(document: documents.Document) -> str:
    """Return a message if a field has a type that the API server rejects; else an empty string."""
    kind = str(document.value.get("kind"))
    resource, _ = kinds("").get(kind, (None, None))
    if resource is None:
        return ""
    try:
        resource.from_mapping(document.value)
    except msgspec.ValidationError as error:
        message = re.sub(r"`| \| null", "", str(error))  # Such as: Expected `int | null`, got `str` - at `$.spec.ports[0].port`
        problem, _, field = message.partition(" - at $.")
        explained = re.sub(r"\[.*?\]", "", f"{kind.lower()}.{field}")  # kubectl explain takes no indexes.
        flags = [f"--api-version={resource.api_version}"] if resource.group else []
        command = shell_text("kubectl explain {}", [explained, *flags])
        return f"{document.file}:{document.line_of(field)}: {field}: {problem}; see {command}"
    return ""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "diff -f pools.yaml")
    add_filename_flag(parser, "YAML or JSON file, directory, or - for standard input", required=True)
    parser.add_argument("--delete", action="store_true", help="preview deleting the objects instead of applying them")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    changes = read_objects(options.filename, "diff")
    if changes is None:
        return EXIT_ERROR
    return collect.run("diff", lambda facts: preview(facts, changes, options.output, delete=options.delete), options)
