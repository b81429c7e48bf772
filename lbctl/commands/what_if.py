"""`lbctl what-if node NODE down|drained|maintenance`: previews which nodes would take over a node's IPs."""

from __future__ import annotations

import argparse
import sys

from lbctl.analysis.planners.changes import NODE_STATES, outcome, with_node
from lbctl.commands import diff
from lbctl.facts import collect
from lbctl.facts.model import Facts
from lbctl.options import EXIT_ERROR, add_common_flags, complete_names
from lbctl.output.formats import format_message


def render(facts: Facts, node: str, state: str, output: str) -> int:
    """Print the effects; return the same exit status as diff."""
    if facts.nodes is not None:
        known = {view.metadata.name for view in facts.nodes}
        if node not in known:
            names = ", ".join(sorted(known)) or "none"
            print(format_message(f"lbctl what-if: node {node} not found; known nodes: {names}"), file=sys.stderr)
            return EXIT_ERROR
    return diff.render(outcome(facts, with_node(facts, node, state)), output)


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "what-if node n1 down")
    parser.add_argument("what", choices=("node",), help="the resource type")
    complete_names(parser.add_argument("node", metavar="NODE", help="node name"), "nodes")
    parser.add_argument("state", choices=NODE_STATES, help="powered off, after kubectl drain, or after lbctl maintenance start")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    return collect.run("what-if", lambda facts: render(facts, options.node, options.state, options.output), options)
