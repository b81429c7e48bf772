"""Says in one sentence what a Service's findings mean for its clients. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from config.codes import CODES, Symptom
from lbctl.analysis.explain.explanation import Explanation
from lbctl.analysis.findings import Finding


def for_clients(explanation: Explanation, *, a_hop_fails: bool) -> str:
    """Return what clients get from a Service that has a failure or a warning."""
    if explanation.reason in {"NOT_LOAD_BALANCER", "OTHER_CLASS"}:
        return "This installation brings it no clients."
    if explanation.reason == "DELETED":
        return "The Service was deleted."
    if not explanation.addresses:
        return "Clients have no IP to connect to."
    if not explanation.certain:
        return "It is unknown whether clients can connect."
    if not explanation.as_intended:
        return "Clients cannot connect, because no node announces the IP."
    if explanation.broken:
        return _with_titles("Some or all connections fail", explanation.findings)
    problems = (*explanation.findings, *explanation.warnings)
    harmful = [problem for problem in problems if problem.explains(~Symptom.NONE)]  # Those with any symptom at all.
    if harmful or a_hop_fails:
        return _with_titles("Connections may fail", harmful)
    return _with_titles("No client is known to be affected", problems)


def _with_titles(impact: str, findings: Sequence[Finding]) -> str:
    titles = dict.fromkeys(CODES[finding.code].title for finding in findings)
    return f"{impact}: {'; '.join(titles)}." if titles else f"{impact}."
