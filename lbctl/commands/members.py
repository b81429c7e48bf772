"""`lbctl members`: lists the speakers with their readiness, memberlist state and node health."""

from __future__ import annotations

import argparse
from dataclasses import asdict

from lbctl.analysis.daemons import causes
from lbctl.analysis.daemons.members import Member, members
from lbctl.analysis.findings import by_severity, with_remedies
from lbctl.analysis.nodes import node_health
from lbctl.analysis.repeats import merged
from lbctl.facts import collect
from lbctl.facts.model import Facts
from lbctl.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags
from lbctl.output.formats import format_data, format_message, format_table


def render(facts: Facts, output: str) -> int:
    """Print the members; return the exit status: 0 all are healthy, 1 one is not, 2 unknown."""
    listed = members(facts)
    failures, warnings = by_severity(node_health.findings(facts))
    findings = [*causes.speaker_findings(facts), *failures]
    if output in {"json", "yaml"}:
        print(format_data([{**asdict(member), "state": member.state} for member in listed], output))
    else:
        rows = [_row(member) for member in listed]
        print(format_table(("NODE", "SPEAKER", "L2 SERVICES", "POD", "MEMBERLIST", "HEALTH"), rows, wide=output == "wide"))
        for line in (*with_remedies(merged(findings)), *with_remedies(merged(warnings))):
            print(format_message(line))
    if facts.daemons is None and not facts.speakers:
        return EXIT_ERROR
    all_healthy = all(member.is_healthy for member in listed)
    if listed and all_healthy and not findings:
        return EXIT_OK
    return EXIT_PROBLEM


def _row(member: Member) -> tuple[object, ...]:
    readiness = {True: "ready", False: "not ready", None: "?"}[member.ready]
    services = "?" if member.services is None else member.services
    state = member.state
    if member.excluded:
        state += ", excluded from load balancing"
    return member.node, readiness, services, member.pod, state, member.health_text


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "members")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    return collect.run("members", lambda facts: render(facts, options.output), options)
