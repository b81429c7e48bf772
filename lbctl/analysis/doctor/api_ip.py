"""The checks of `lbctl doctor` for the API server's IP: one for each Pod, and one for each IP. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from config.api_ip import ADVICE, Problem, Status
from config.text import MESSAGE_MAX, sanitize
from lbctl.analysis.doctor.framework import CheckResult
from lbctl.analysis.findings import Finding, by_severity
from lbctl.analysis.planners.prediction import compiled
from lbctl.facts.api_ip import ApiIpPod
from lbctl.facts.model import Facts

GROUP: Final = "control plane"
_FAILURES: Final = frozenset({Problem.INTERFACE, Problem.NOT_READY, Problem.EXPIRED})
"""These keep a node from serving the IP. Other problems are warnings."""


def results(facts: Facts, pods: Sequence[ApiIpPod]) -> Iterator[CheckResult]:
    """Yield the results; none where api-ip is not installed."""
    yield from map(_pod_result, pods)
    statuses = {pod.name: pod.status for pod in pods if isinstance(pod.status, Status)}
    for ip in sorted({status.ip for status in statuses.values()}):
        of_ip = {name: status for name, status in statuses.items() if status.ip == ip}
        yield _ip_result(facts, sanitize(ip), of_ip, complete=len(statuses) == len(pods))


def _pod_result(pod: ApiIpPod) -> CheckResult:
    claim = f"Pod {pod.name} reports no problem"
    if isinstance(pod.status, str):
        unready = () if pod.ready else (Finding("LB121", f"Pod {pod.name} is not ready"),)
        return CheckResult(GROUP, claim, unready, known=False, left_out=(f"its /status: {pod.status}",))
    failures, warnings = by_severity(
        Finding("LB121", sanitize(f"{name}: {detail}", MESSAGE_MAX), ADVICE.get(name, ""), advisory=name not in _FAILURES)
        for name, detail in pod.status.problems.items()
    )
    role = "holds" if pod.status.holder else "is a standby for"
    note = f"It {role} {sanitize(pod.status.ip)}."
    return CheckResult(GROUP, claim, failures, warnings=warnings, note=note, subject=f"Pod {pod.name}")


def _ip_result(facts: Facts, ip: str, statuses: Mapping[str, Status], *, complete: bool) -> CheckResult:
    holders = [name for name, status in statuses.items() if status.holder]
    findings: list[Finding] = []
    if len(holders) > 1:
        advice = "Put their nodes on one layer 2 segment, and let it pass broadcasts of EtherType 0x88b6."
        findings.append(Finding("LB121", f"several Pods hold {ip}: {', '.join(holders)}", advice))
    if complete and not holders:
        migrating = any(Problem.FOREIGN_HOST in status.problems for status in statuses.values())
        findings.append(Finding("LB121", f"no Pod holds {ip}", advisory=migrating))
    has_standby = any(_is_ready_standby(status) for status in statuses.values())
    if complete and not has_standby:
        findings.append(Finding("LB121", f"no standby is ready to take over {ip}", advisory=True))
    with suppress(ValueError):  # The Pod has reported something that is not an IP.
        containing = [pool for pool in compiled(facts).config.pools.values() if ip_address(ip) in pool]
        advice = "Remove the IP from the pool."
        findings += (Finding("LB120", f"pool {pool.name} contains {ip}", advice, advisory=True) for pool in containing)
    failures, warnings = by_severity(findings)
    claim = f"the API server's IP {ip} has one holder and a ready standby"
    return CheckResult(GROUP, claim, failures, known=complete, warnings=warnings)


def _is_ready_standby(status: Status) -> bool:
    return status.api_server_ready and not status.holder and _FAILURES.isdisjoint(status.problems)
