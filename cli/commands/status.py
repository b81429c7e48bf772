"""`lbctl status`: prints a summary of the installation and its problems."""

from __future__ import annotations

import argparse

from cli.analysis.overview import Overview, explanations, overview
from cli.facts import collect
from cli.facts.model import Facts
from cli.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags
from cli.output.formats import format_data, format_message, format_table
from cli.output.terminal import colour_status

MAX_FINDINGS = 20
"""How many findings the default output shows; -o wide, json and yaml show all."""


def render(facts: Facts, output: str) -> int:
    """Print the overview; return the exit status: 0 OK, 1 problem found, 2 unknown."""
    state = overview(facts, explanations(facts))
    if output in {"json", "yaml"}:
        data = {
            **state.figures,
            "findings": [finding.as_data() for finding in state.findings],
            "warnings": [finding.as_data() for finding in state.warnings],
            "cluster": facts.cluster,
            "unknown": state.unknown,
            "unread": [str(failure) for failure in facts.read_failures],
        }
        print(format_data(data, output))
    else:
        _print(state, wide=output == "wide")
    if state.findings:
        return EXIT_PROBLEM
    return EXIT_ERROR if state.unknown else EXIT_OK


def _print(state: Overview, *, wide: bool) -> None:
    width = max(map(len, state.rows)) + 1
    print("\n".join(f"{title + ':':{width}}  {text}" for title, text in state.rows.items()))
    print("\n" + colour_status(format_message("  ".join(state.summary))))
    problems = state.findings + state.warnings
    if not problems:
        return
    shown = problems if wide else problems[:MAX_FINDINGS]
    rows = [(finding.code, finding.text) for finding in shown]
    print(format_table(("CODE", "PROBLEM"), rows, wide=wide))
    if len(shown) < len(problems):
        print(format_message(f"... and {len(problems) - len(shown)} more; use -o wide to list all."))
    print(format_message(f"Run `lbctl explain {shown[0].code}` for the cause and the fix."))


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "status")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    return collect.run("status", lambda facts: render(facts, options.output), options)
