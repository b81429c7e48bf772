"""Runs `lbctl doctor --pre`, and drops the findings that the user's Helm values solve, since lbctl cannot see those."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from lbctl.options import EXIT_OK, EXIT_PROBLEM
from tools.deploy import shell
from tools.deploy.cluster import Cluster
from tools.deploy.shell import DeployError
from tools.deploy.values import Settings

_ABOUT_RECOMMENDED: Final = frozenset({"LB240", "LB241"})  # The platform rules fast failover out; no kube-proxy.


def check(cluster: Cluster, namespace: str, pool_file: Path | None, settings: Settings, *, has_fast_failover: bool) -> None:
    """Print the warnings; raise DeployError for the problems that the values do not solve."""
    planned = ("-f", pool_file) if pool_file else ()
    command = cluster.lbctl("doctor", "--pre", *planned, "--metallb-namespace", namespace, "-o", "json")
    result = shell.attempt(command, timeout_s=shell.CHANGE_TIMEOUT_S)
    if result.returncode not in {EXIT_OK, EXIT_PROBLEM} or not result.stdout:
        raise DeployError(
            f"lbctl cannot check the cluster: {shell.complaint(result)}", "Use an administrator's context.", command
        )
    solved = solved_codes(settings)
    problems = []
    for outcome in json.loads(result.stdout):
        shell.detail(f"  {outcome['status']:7}  {outcome['headline']}")
        for warning in outcome["warnings"]:
            if warning["code"] in _ABOUT_RECOMMENDED and not has_fast_failover:
                continue
            shell.note(cluster.advice(f"WARNING: {warning['code']}: {warning['finding']}. {warning['remedy']}"))
        for finding in outcome["findings"]:
            if finding["code"] in solved:
                shell.detail(f"{'':11}{finding['code']}: {finding['finding']}. Your values allow for that.")
            else:
                problems.append(finding)
    if problems:
        causes = [f"{problem['code']}: {problem['finding']}" for problem in problems]
        remedies = dict.fromkeys(problem["remedy"] for problem in problems)
        raise DeployError("\n".join(causes), "\n".join(remedies))


def solved_codes(settings: Settings) -> set[str]:
    """Return the codes of the findings that do no harm with these values."""
    solved = set()
    if settings.get("speaker.layer2") is False:
        solved.add("LB060")  # kube-proxy's strictARP is off.
    has_other_port = str(settings.get("speaker.memberlist.mlBindPort") or 7946) != "7946"
    if has_other_port or settings.get("speaker.memberlist.enabled") is False:
        solved.add("LB061")  # A port conflict.
    if settings.get("speaker.memberlist.enabled") is False:
        solved.add("LB134")  # A node's address is unusable for memberlist.
    if settings.get("loadBalancerClass"):
        solved.add("LB062")  # A second load balancer.
    if settings.get("speaker.ignoreExcludeLB"):
        solved.add("LB065")  # All nodes are excluded from load balancing.
    return solved
