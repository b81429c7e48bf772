"""`lbctl members`: lists the speakers with their readiness, memberlist state and node health."""

from __future__ import annotations

import argparse
from dataclasses import asdict

from cli.analysis import causes, node_health
from cli.analysis.members import members
from cli.facts import collect
from cli.facts.model import Facts
from cli.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags
from cli.output.formats import format_data, format_message, format_table


def render(facts: Facts, output: str) -> int:
    """Print the members; return the exit status: 0 all are healthy, 1 one is not, 2 unknown."""
    found = members(facts)
    findings = [*causes.speaker_findings(facts), *node_health.findings(facts)]
    if output in {"json", "yaml"}:
        print(format_data([{**asdict(one), "state": one.state} for one in found], output))
    else:
        rows = [
            (one.node, _flag(one.ready, "ready", "not ready"), one.services if one.services is not None else "?", one.pod,
             one.state + (", excluded from load balancing" if one.excluded else ""), one.health)
            for one in found
        ]  # fmt: skip
        print(format_table(("NODE", "SPEAKER", "L2 SERVICES", "POD", "MEMBERLIST", "HEALTH"), rows, wide=output == "wide"))
        for finding in findings:
            print(format_message(f"{finding.code}: {finding.text}"))
    if facts.daemons is None and not facts.speakers:
        return EXIT_ERROR
    return EXIT_OK if found and all(one.is_healthy for one in found) and not findings else EXIT_PROBLEM


def _flag(value: bool | None, yes: str, no: str) -> str:  # noqa: FBT001 - a value, not a switch
    return "?" if value is None else yes if value else no


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "members")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    return collect.run("members", lambda facts: render(facts, options.output), options)
