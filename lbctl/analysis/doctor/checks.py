"""The list of the checks that `lbctl doctor` runs on the facts, in the order of its output. Pure."""

from __future__ import annotations

from typing import Final

from lbctl.analysis.advice import fitted
from lbctl.analysis.bgp import peers
from lbctl.analysis.daemons import causes, rollout, steering, writes
from lbctl.analysis.doctor import cluster, configuration, gaps, processes
from lbctl.analysis.doctor.framework import Check, CheckResult, run_check
from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import node_health
from lbctl.analysis.outages import availability
from lbctl.analysis.services import deletion
from lbctl.facts.model import Facts

CHECKS: Final = (
    Check(
        "cluster", "kube-proxy leaves ARP to the speakers", cluster.check_kube_proxy, before=True, untestable=gaps.kube_proxy
    ),
    Check(
        "cluster",
        "the ports 7946 and 179 are free on the nodes",
        cluster.check_host_ports,
        before=True,
        untestable=gaps.host_programs,
    ),
    Check("cluster", "no other load balancer serves the Services", cluster.check_other_load_balancers, before=True),
    Check(
        "cluster",
        "pools and the cluster's own networks do not overlap",
        cluster.check_overlaps,
        before=True,
        untestable=gaps.invalid_pools,
    ),
    Check("cluster", "every node has an address of its own, in one IP family", cluster.check_node_addresses, before=True),
    Check("cluster", "no old configuration is left", cluster.check_legacy_config, before=True),
    Check("cluster", "some node may announce", cluster.check_exclude_label, before=True),
    Check("processes", "Kubernetes lets the Pods start", processes.check_admission),
    Check(
        "processes", "the controller and a speaker on every node are ready", processes.check_pods, unverified=gaps.unread_nodes
    ),
    Check("processes", "speakers hear each other", processes.check_memberlist),
    Check("processes", "everybody hears from the API server", processes.check_watches),
    Check("processes", "BGP sessions are up", processes.check_sessions, unverified=peers.not_checked),
    Check(
        "configuration",
        "everything that is configured is in force",
        configuration.check_configuration,
        untestable=gaps.silent_states,
    ),
    Check("configuration", "pools have free addresses and are advertised", configuration.check_pools),
    Check("configuration", "Gateways have the IPs that they request", configuration.check_gateways),
    Check("processes", "nodes pass their health checks", processes.check_health, unverified=node_health.not_checked),
    Check(
        "processes",
        "traffic steering works on every node",
        availability.with_costs(steering.check),
        advisory=True,
        unverified=steering.not_checked,
    ),
    Check("configuration", "BGP peers use BFD", configuration.check_bfd, advisory=True),
    Check("configuration", "Local Services have host routes", configuration.check_aggregation, advisory=True),
    Check("processes", "fast failover can act", availability.check_failover, advisory=True),
    Check("processes", "Pod IPs and cluster IPs can be redirected", availability.check_redirects, advisory=True),
    Check("processes", "no daemon that responded reports a rejected write", writes.check, advisory=True),
    Check("processes", "no speaker rollout waits for a node that is down", rollout.check),
    Check("cluster", "no deleted Service waits for a finalizer", deletion.check, advisory=True),
    Check("cluster", "no node is in maintenance", cluster.check_maintenance),
)
_PLATFORM: Final = Check(
    "cluster",
    "the platform suits fast failover and traffic steering",
    cluster.check_platform,
    before=True,
    advisory=True,
    untestable=cluster.unseen_proxy,
)
"""It runs only before an installation. Afterwards, the speakers test the platform themselves."""


def run_checks(facts: Facts, *, before: bool = False) -> list[CheckResult]:
    """Run all checks, or those that work before an installation."""
    if before:
        return [run_check(check, facts) for check in (*CHECKS, _PLATFORM) if check.before]
    return [run_check(check, facts) for check in CHECKS]


def installation_findings(facts: Facts) -> list[Finding]:
    """Return the problems of the daemons, configuration, pools and features, for `lbctl status` and the dashboard."""
    checks = (
        causes.pod_findings,
        configuration.check_configuration,
        processes.check_watches,
        processes.check_memberlist,
        processes.check_health,
        processes.check_sessions,
        configuration.check_pools,
        configuration.check_gateways,
        cluster.check_maintenance,
    )
    findings: list[Finding] = []
    for check in checks:
        output = check(facts)
        if output is not None and not isinstance(output, str):
            findings += output
    return findings + [fitted(warning, facts) for warning in availability.warnings(facts)]
