"""`lbctl doctor`: checks a cluster for known problems (lbctl.analysis.doctor.checks), before or after installing.

Without --pre or -f, it also has speakers probe the announced IPs (lbctl.analysis.doctor.probes), and tries the webhook
(lbctl.webhook_probe).
"""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from config.text import join_limited
from lbctl import reachability_tests, webhook_probe
from lbctl.analysis import overview
from lbctl.analysis.doctor import api_ip
from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.doctor.framework import CheckResult, without_repeats
from lbctl.analysis.explain.explanation import Explanation
from lbctl.analysis.findings import result_data, with_remedies
from lbctl.analysis.outages import ingress_controllers
from lbctl.analysis.planners.changes import applied
from lbctl.analysis.requests import doctor_check
from lbctl.commands.diff import read_objects
from lbctl.facts import collect, environment, pod_ports
from lbctl.facts.api_ip import ApiIpPod, read_api_ip_pods
from lbctl.facts.model import Facts
from lbctl.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags, add_filename_flag
from lbctl.output import not_checked
from lbctl.output.formats import format_data, format_message
from lbctl.output.terminal import colour_status
from lbctl.routes import read, survey
from metallb_py.kube.client import KubeClient

_TOTALS = {"OK": "passed", "FAIL": "failed", "WARN": "warned", "UNKNOWN": "unknown", "SKIP": "skipped"}
_WORST_LAST = ("SKIP", "OK", "UNKNOWN", "WARN", "FAIL")


def services(facts: Facts, explained: Sequence[Explanation]) -> CheckResult:
    """Check that every Service has an external IP that some node announces. Pure."""
    unverified = overview.unverified_services(facts, explained)
    nothing_to_check = not explained and not unverified
    gaps = (join_limited(unverified, 5),) if unverified else ()
    untried = _untried(facts)
    return CheckResult(
        "Services",
        "every Service has an address, and it is announced",
        tuple(overview.service_findings(explained)),
        known=not unverified,
        left_out=gaps + untried,
        untestable=untried,
        warnings=overview.warnings(explained),
        skipped="no LoadBalancer Services to check" if nothing_to_check else "",
    )


def render(
    facts: Facts, output: str, *, before: bool, probe_results: Sequence[CheckResult] = (), api_ip_pods: Sequence[ApiIpPod] = ()
) -> int:
    """Print all results; return the exit status: 0 no problem, 1 a problem, 2 too little could be checked."""
    results = run_checks(facts, before=before)
    conclusive = any(result.known for result in results)
    if not before:
        explained = overview.explanations(facts)
        results += [services(facts, explained), *probe_results]
        conclusive = conclusive and not overview.unverified(facts, explained)
    results += api_ip.results(facts, api_ip_pods)
    if output in {"json", "yaml"}:
        print(format_data([_data(result) for result in results], output))
    else:
        _print(results, verbose=output == "wide")
    if any(result.findings for result in results):
        return EXIT_PROBLEM
    return EXIT_OK if conclusive else EXIT_ERROR


def _untried(facts: Facts) -> tuple[str, ...]:
    """Say whose ports were left out. That is no warning, because a healthy cluster may have many Services."""
    untried = [key for key in pod_ports.only_routed(facts) if key not in facts.pod_ports]
    if not facts.pod_ports or not untried:
        return ()
    why = f"doctor tries only the first {pod_ports.ROUTED_MAX} BGP Services; `lbctl explain` tries any"
    return (f"the Pods' ports of {join_limited(untried, 3)}: {why}",)


def _data(result: CheckResult) -> object:
    return result_data(result) | {
        "status": result.status,
        "headline": result.headline,
        "not_checked": result.not_checked,
    }


def _print(results: Sequence[CheckResult], *, verbose: bool) -> None:
    shown = results
    if not verbose:
        shown = [result for result in without_repeats(results) if result.status not in {"OK", "SKIP"}]
    for result in sorted(shown, key=lambda result: _WORST_LAST.index(result.status)):
        print(colour_status(format_message(f"{result.status:7}  {result.headline}", " " * 9)))
        for line in _details(result, verbose=verbose):
            print(format_message(" " * 9 + line, " " * 16))
    if shown:
        print()
    counts = Counter(result.status for result in results)
    totals = [f"{counts[status]} {word}" for status, word in _TOTALS.items() if counts[status] or status == "OK"]
    hint = "" if len(shown) == len(results) else "; -v lists all"
    unchecked = [reason for result in results for reason in result.not_checked]
    print(f"Checks: {', '.join(totals)}{not_checked.count(unchecked)}{hint}.")


def _details(result: CheckResult, *, verbose: bool) -> list[str]:
    findings = (*result.findings, *result.warnings)
    details = with_remedies(findings)
    if result.note:
        details.append(result.note)
    if any(finding.code == "LB072" for finding in findings):
        details.append("Next:  `lbctl explain NAMESPACE/NAME` also tries the Pods' own ports, which narrows this down.")
    left_out = result.not_checked if verbose or not result.known else result.gaps
    details += map(not_checked.line, left_out)
    return details


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "doctor --pre -f pools.yaml")
    parser.add_argument("-v", "--verbose", action="store_true", help="list all checks, and a finding for each node")
    parser.add_argument("--pre", action="store_true", help="run only the pre-installation checks")
    add_filename_flag(parser, "run the checks as if this file were applied (repeatable)")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    changes = read_objects(options.filename, "doctor")
    if changes is None:
        return EXIT_ERROR
    if options.verbose and options.output == "text":
        options.output = "wide"
    probe_results: list[CheckResult] = []
    api_ip_pods: list[ApiIpPod] = []

    async def read_extra(client: KubeClient, facts: Facts) -> Facts:
        api_ip_pods.extend(await read_api_ip_pods(client))
        if not options.pre and not options.filename:
            probed = await reachability_tests.run(client, facts)
            probe_results.append(probed.result)
            probe_results.append(await webhook_probe.run(client, facts))
            facts = replace(facts, uncontested=probed.uncontested, connected=probed.connected)
            facts = replace(facts, pod_ports=await pod_ports.read_routed(client, facts))
        facts = await environment.read(client, facts)
        if not options.pre and not options.filename:
            of_routes = await survey.of_all(client, await read.routing(client, options.namespace), facts, options.namespace)
            probe_results.extend(doctor_check.results(await survey.with_secrets(client, of_routes), facts))
            probe_results.extend(ingress_controllers.results(of_routes.routing, facts))
        return facts

    def show(facts: Facts) -> int:
        changed = applied(facts, changes)
        return render(changed, options.output, before=options.pre, probe_results=probe_results, api_ip_pods=api_ip_pods)

    return collect.run("doctor", show, options, read_extra)
