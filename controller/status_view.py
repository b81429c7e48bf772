"""Converts the planner's state to the types of /status. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from config.model import PoolName
from config.problem import Problem, Severity
from config.text import MESSAGE_MAX, sanitize
from controller.decide.ipam.ledger import Ledger
from controller.decide.plan import Decision, Outcome, Planner
from controller.decide.retention import RetentionTable
from metallb_py.status.controller import AllocationStatus, FamilyUsage, LastStatus, PreviousStatus, RetainedStatus


def pools(ledger: Ledger) -> Mapping[str, Mapping[str, FamilyUsage]]:
    """Return the usable and assigned IP counts of each pool."""
    return {name: _usage(ledger, name) for name in ledger.pools}


def _usage(ledger: Ledger, pool: PoolName) -> Mapping[str, FamilyUsage]:
    by_family = {}
    for version in (4, 6):
        usage = ledger.usage(pool, version)
        if usage.usable:
            by_family[f"ipv{version}"] = FamilyUsage(usable=usage.usable, in_use=usage.in_use)
    return by_family


def services(planner: Planner) -> Mapping[str, AllocationStatus]:
    """Return each Service's IPs and the reason for the decision."""
    by_service: dict[str, AllocationStatus] = {}
    for key, decision in sorted(planner.decisions.items()):
        # A LoadBalancer of another class is listed, because its user may wonder why it has no IP.
        if decision.outcome is not Outcome.IGNORED or planner.services[key].load_balancer:
            by_service[key] = _decision(decision)
    return by_service


def _decision(decision: Decision) -> AllocationStatus:
    pool = decision.recorded.pool
    return AllocationStatus(
        outcome=decision.outcome.value,
        addresses=[str(address) for address in decision.recorded.addresses],
        pool=None if pool is None else sanitize(pool),
        reason=decision.reason.value,
        detail=sanitize(decision.detail, MESSAGE_MAX),
        warnings={reason.value: text for reason, text in decision.warnings},
    )


def retained(table: RetentionTable, now: float) -> Mapping[str, RetainedStatus]:
    """Return the IPs retained for deleted Services, with the remaining seconds."""
    return {
        key: RetainedStatus(addresses=[str(address) for address in entry.addresses], for_s=round(entry.until - now, 1))
        for key, entry in sorted(table.deleted())
        if entry.until is not None
    }


def previous(table: RetentionTable, now: float) -> Mapping[str, PreviousStatus]:
    """Return the IPs that existing Services have lost and may get back, with the remaining seconds."""
    by_service: dict[str, PreviousStatus] = {}
    for key, entry in sorted(table.entries.items()):
        lost = entry.previous
        if lost is not None:
            by_service[key] = PreviousStatus(
                addresses=[str(address) for address in lost.addresses],
                for_s=round(lost.until - now, 1),
                request=lost.request,
                awaited=[str(address) for address in lost.awaited],
            )
    return by_service


def last(table: RetentionTable, now: float) -> Mapping[str, LastStatus]:
    """Return the IPs that Services have given up, oldest first."""
    return {
        key: LastStatus(
            addresses=list(map(str, entry.addresses)), age_s=round(now - entry.since, 3), restricted_pool=entry.restricted_pool
        )
        for key, entry in table.last.entries.items()
    }


def problem(reported: Problem) -> str:
    """Format a problem for an Event or log line that already names the object."""
    text = f"{reported.path}: {reported.message}" if reported.path else reported.message
    shows_remedy = reported.severity is Severity.ERROR or reported.code == "unknown-annotation"
    return f"{text} ({reported.remedy})" if shows_remedy else text
