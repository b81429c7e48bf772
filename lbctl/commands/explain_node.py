"""`lbctl explain node/NAME`: a node's speaker, the Services that it announces, and doctor's findings about it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict

from lbctl.analysis.daemons.members import Member, members
from lbctl.analysis.doctor import checks
from lbctl.analysis.doctor.framework import CheckResult
from lbctl.analysis.overview import explanations
from lbctl.commands import services
from lbctl.commands.service_table import format_rows, row_of
from lbctl.facts.model import Facts, labels_of
from lbctl.options import EXIT_ERROR, EXIT_PROBLEM, CommandError
from lbctl.output import not_checked
from lbctl.output.formats import format_data, format_message


def render(facts: Facts, node: str, output: str) -> int:
    """Print the explanation; return the exit status: 0 OK, 1 the node or one of its Services has a problem, 2 unknown."""
    member = next((member for member in members(facts) if member.node == node), None)
    every_row = [row_of(explanation, facts) for explanation in explanations(facts)]
    rows = [row for row in every_row if node in row.nodes]
    if member is None and not rows and node not in labels_of(facts.nodes):
        if facts.nodes is None:
            raise CommandError(f"cannot read node {node}")
        print(format_message(f"lbctl: node {node} not found; `lbctl members` lists the nodes"))
        return EXIT_PROBLEM
    complete = facts.has_all_services and all(row.status != "Unknown" for row in every_row)
    speaker_known = member is not None or facts.daemons is not None
    count = f"{len(rows)} Service" if len(rows) == 1 else f"{len(rows)} Services"
    announces = f"announces {count}" if complete else f"announces at least {count}; not all could be read"
    speaker = _speaker(member) if speaker_known else "Its speaker could not be read."
    sentence = f"Node {node} {announces}. {speaker}"
    results = checks.run_checks(facts)
    failures = dict.fromkeys(finding for result in results for finding in result.findings if node in finding.nodes)
    warnings = dict.fromkeys(warning for result in results for warning in result.warnings if node in warning.nodes)
    unchecked = _unchecked(results)
    if rows:
        unchecked.append("connections to its Services: `lbctl doctor` tries them")
    if output in {"json", "yaml"}:
        data = {
            "sentence": sentence,
            "speaker": asdict(member) if member else None,
            "services": [asdict(row) for row in rows],
            "findings": [finding.as_data() for finding in failures],
            "warnings": [warning.as_data() for warning in warnings],
            "not_checked": unchecked,
        }
        print(format_data(data, output))
    else:
        print(format_message(sentence))
        if rows:
            print(format_rows(rows, with_namespace=True, wide=output == "wide"))
        for finding in (*failures, *warnings):
            print(format_message(f"{finding.code}: {finding.text}. {finding.remedy}"))
        for reason in unchecked:
            print(format_message(not_checked.line(reason)))
        if unchecked:
            print(f"{len(failures)} failures, {len(warnings)} warnings{not_checked.count(unchecked)}")
    if failures or (member is not None and not member.is_healthy):
        return EXIT_PROBLEM
    status = services.exit_status(rows)
    if status == EXIT_PROBLEM:
        return status
    has_read_everything = complete and speaker_known
    return status if has_read_everything else EXIT_ERROR


def _speaker(member: Member | None) -> str:
    if member is None:
        return "It has no speaker."
    readiness = {True: "ready", False: "not ready", None: "of unknown readiness"}[member.ready]
    sentence = f"Its speaker is {readiness} (memberlist: {member.state}; health: {member.health_text})."
    if member.excluded:
        sentence += " The node is excluded from load balancing."
    return sentence


def _unchecked(results: Sequence[CheckResult]) -> list[str]:
    """Return the gaps in the checks of the daemons. Any of them may hide a fault of this node."""
    unknown = [result for result in results if result.group == "processes" and result.status == "UNKNOWN"]
    return [f"whether {result.claim}: {'; '.join(result.not_checked)}" for result in unknown]
