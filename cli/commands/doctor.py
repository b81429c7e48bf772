"""`lbctl doctor`: checks a cluster for known problems (cli.analysis.checks), before or after installing.

Without --pre or -f, it also has speakers probe the announced IPs (cli.analysis.probes), and tries the webhook (cli.webhook_probe).
"""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby

from cli import network_probes, webhook_probe
from cli.analysis import api_ip, overview
from cli.analysis.changes import applied
from cli.analysis.checks import CheckResult, run_checks
from cli.analysis.explanation import Explanation
from cli.analysis.findings import result_data
from cli.commands.diff import read_objects
from cli.facts import collect, environment
from cli.facts.api_ip import ApiIpPod, read_api_ip_pods
from cli.facts.model import Facts
from cli.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags
from cli.output.formats import format_data, format_message
from cli.output.terminal import colour_status
from config.text import join_limited
from kube.client import KubeClient

HEADINGS = {"processes": "Components"}
"""The heading of a group whose JSON value must stay."""


def services(facts: Facts, explained: Sequence[Explanation]) -> CheckResult:
    """Check that every Service has an external IP that some node announces. Pure."""
    unverified = overview.unverified_services(facts, explained)
    return CheckResult(
        "Services",
        "every Service has an address, and it is announced",
        tuple(overview.service_findings(explained)),
        known=not unverified,
        left_out=(join_limited(unverified, 5),) if unverified else (),
        warnings=overview.warnings(explained),
        title="every Service has an external IP and is announced, according to the speakers",
        skipped="" if explained or unverified else "no LoadBalancer Services to check",
    )


def render(
    facts: Facts, output: str, *, before: bool, probe_results: Sequence[CheckResult] = (), api_ip_pods: Sequence[ApiIpPod] = ()
) -> int:
    """Print all results; return the exit status: 0 no problem, 1 a problem, 2 too little could be checked."""
    results = run_checks(facts, before=before)
    conclusive = any(one.known for one in results)
    if not before:
        explained = overview.explanations(facts)
        results += [services(facts, explained), *probe_results]
        conclusive = conclusive and not overview.unverified(facts, explained)
    results += api_ip.results(facts, api_ip_pods)
    if output in {"json", "yaml"}:
        print(format_data([_data(one) for one in results], output))
    else:
        for group in dict.fromkeys(one.group for one in results):
            print(HEADINGS.get(group, group.capitalize()))
            for one in results:
                if one.group == group:
                    _print(one)
        print("\n" + ", ".join(f"{count} {word}" for word, count in sorted(Counter(one.status for one in results).items())))
    if any(one.findings for one in results):
        return EXIT_PROBLEM
    return EXIT_OK if conclusive else EXIT_ERROR


def _data(result: CheckResult) -> object:
    return result_data(result) | {"title": result.title or result.claim, "status": result.status}


def _print(result: CheckResult) -> None:
    print(colour_status(f"  {result.status:7}  {result.skipped or result.title or result.claim}"))
    details: list[str] = []
    problems = sorted((*result.findings, *result.warnings), key=lambda one: (one.code, one.remedy, one.text))
    for (code, remedy), found in groupby(problems, key=lambda one: (one.code, one.remedy)):
        details += [*(f"{code}: {one.text}" for one in found), f"Fix:   {remedy}"]
    for line in (*details, *(f"not checked: {one}" for one in result.left_out)):
        print(format_message(" " * 11 + line, " " * 18))


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "doctor --pre -f pools.yaml")
    parser.add_argument("--pre", action="store_true", help="run only the pre-installation checks")
    parser.add_argument(
        "-f",
        "--filename",
        action="append",
        default=[],
        metavar="FILE",
        help="run the checks as if this file were applied (repeatable)",
    )


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    changes = read_objects(options.filename, "doctor")
    if changes is None:
        return EXIT_ERROR
    probe_results: list[CheckResult] = []
    api_ip_pods: list[ApiIpPod] = []

    async def read_extra(client: KubeClient, facts: Facts) -> Facts:
        api_ip_pods.extend(await read_api_ip_pods(client))
        if not options.pre and not options.filename:
            probed = await network_probes.run(client, facts)
            probe_results.append(probed.result)
            probe_results.append(await webhook_probe.run(client, facts))
            facts = replace(facts, uncontested=probed.uncontested)
        return await environment.read(client, facts)

    return collect.run(
        "doctor",
        lambda facts: render(
            applied(facts, changes), options.output, before=options.pre, probe_results=probe_results, api_ip_pods=api_ip_pods
        ),
        options,
        read_extra,
    )
