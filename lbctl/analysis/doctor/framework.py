"""A check of `lbctl doctor`, and how its output becomes a result. Pure.

A check whose facts could not be read is UNKNOWN, and one with nothing to check is SKIP; neither is OK. FAIL needs evidence that
a client is harmed or that the installation is broken. Any other finding is advisory.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from config.codes import CODES
from lbctl.analysis import findings as general
from lbctl.analysis.advice import fitted
from lbctl.analysis.findings import Finding
from lbctl.analysis.repeats import merged_by_severity
from lbctl.facts.model import Facts

CheckOutput = Iterable[Finding] | str | None
"""A check's findings; a string with the reason if it does not apply; None if the result is unknown."""


@dataclass(frozen=True, slots=True)
class Check:
    """One check. `claim` says what holds if it passes. It also identifies the check in JSON, so it never changes."""

    group: str
    claim: str
    run: Callable[[Facts], CheckOutput]
    before: bool = False
    """Whether it works before anything is installed."""
    advisory: bool = False
    """Whether its findings are warnings, which leave the exit status at 0."""
    unverified: Callable[[Facts], Iterable[str]] = lambda _: ()
    """Returns what the check could not verify. If there is anything, its result is UNKNOWN instead of OK."""
    untestable: Callable[[Facts], Iterable[str]] = lambda _: ()
    """Returns what it cannot verify even in a healthy cluster. That is listed as not checked, but the result may be OK."""


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of a check. `known` is false if it could not run; `left_out` lists what it did not cover."""

    group: str
    claim: str
    findings: tuple[Finding, ...]
    known: bool = True
    left_out: tuple[str, ...] = ()
    warnings: tuple[Finding, ...] = ()
    skipped: str = ""
    """Why the check does not apply."""
    subject: str = ""
    """The object that it is about, if its findings do not name it."""
    untestable: tuple[str, ...] = ()
    """The part of `left_out` that no run could cover, such as a UDP port. That is no warning."""
    note: str = ""
    """What it has seen, other than problems."""

    @property
    def gaps(self) -> tuple[str, ...]:
        """What it should have covered, but did not."""
        return tuple(text for text in self.left_out if text not in self.untestable)

    @property
    def not_checked(self) -> tuple[str, ...]:
        """All that it did not cover, each with the reason."""
        if self.known or self.skipped:
            return self.left_out
        return self.left_out or ("what it needs could not be read",)

    @property
    def status(self) -> str:
        """The result in one word. An incomplete check is not OK."""
        if self.findings:
            return "FAIL"
        if self.skipped:
            return "SKIP"
        if not self.known:
            return "UNKNOWN"
        if self.warnings or self.gaps:
            return "WARN"
        return "OK"

    @property
    def headline(self) -> str:
        """The result in a few words. It states the claim only if that holds."""
        problems = self.findings or self.warnings
        if problems:
            titles = {CODES[problem.code].title: None for problem in sorted(problems)}
            what = "; ".join(titles)
            return f"{self.subject}: {what}" if self.subject else what
        if self.skipped:
            return self.skipped
        return self.claim if self.status == "OK" else f"not verified: {self.claim}"


def run_check(check: Check, facts: Facts) -> CheckResult:
    """Run one check, and sort its findings into failures and warnings."""
    output = check.run(facts)
    left_out = tuple(check.unverified(facts))
    known = output is not None and not left_out
    untestable = tuple(check.untestable(facts)) if known else ()
    result = CheckResult(check.group, check.claim, (), known, left_out + untestable, untestable=untestable)
    if isinstance(output, str):
        return replace(result, known=False, skipped=output)
    findings = output or ()
    if check.advisory:
        findings = [replace(finding, advisory=True) for finding in findings]
    failures, warnings = general.by_severity(fitted(finding, facts) for finding in findings)
    return replace(result, findings=failures, warnings=warnings)


def without_repeats(results: Sequence[CheckResult]) -> list[CheckResult]:
    """Return the results with all findings of a code merged under one check: the first that fails with it, or else warns."""
    homes: dict[tuple[str, str], int] = {}  # By subject and code, the index of the result that gets those findings.
    failures: defaultdict[int, list[Finding]] = defaultdict(list)
    warnings: defaultdict[int, list[Finding]] = defaultdict(list)
    for index, result in enumerate(results):
        for finding in result.findings:
            home = homes.setdefault((result.subject, finding.code), index)
            failures[home].append(finding)
    for index, result in enumerate(results):
        for warning in result.warnings:
            home = homes.setdefault((result.subject, warning.code), index)
            warnings[home].append(warning)
    regrouped = []
    for index, result in enumerate(results):
        its_failures, its_warnings = merged_by_severity(failures[index], warnings[index])
        regrouped.append(replace(result, findings=its_failures, warnings=its_warnings))
    return regrouped
