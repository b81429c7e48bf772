"""`lbctl explain svc/NAME|CODE`: explains a Service's external IP and announcement, or an error code."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from dataclasses import asdict, replace

from cli import network_probes
from cli.analysis.explanation import Explanation, explain
from cli.analysis.findings import key_mismatches, result_data, stale_caches
from cli.analysis.prediction import predict
from cli.analysis.related import with_related
from cli.analysis.service_causes import Cause
from cli.facts import collect, environment, pending_pods
from cli.facts.model import Facts
from cli.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags, complete_names
from cli.output.formats import format_data, format_message
from config import codes
from config.text import LINE_MAX
from kube.client import KubeClient

SOURCES = {"worked out here": "computed by lbctl"}
"""The text for a source whose JSON value must stay."""


def service_key(name: str, namespace: str) -> str:
    """Return namespace/name for a user's input: svc/web, service/web, web, or team-a/web."""
    kind, _, rest = name.partition("/")
    if not rest:
        return f"{namespace}/{name}"
    return f"{namespace}/{rest}" if kind in {"svc", "service", "services"} else name


def namespace_of(options: argparse.Namespace) -> str | None:
    """Return the namespace that the command line gives for its Service, in NAMESPACE/NAME or with -n."""
    key = service_key(options.service, options.namespace or "")
    namespace, _, _ = key.partition("/")
    return namespace or None


def render(facts: Facts, service: str, namespace: str, output: str, probed: Sequence[Cause] = ()) -> int:
    """Print the explanation; return the exit status: 0 announced, 1 no IP, not announced or unreachable, 2 unknown."""
    key = service_key(service, namespace)
    explanation = explain(key, facts, predict(facts))
    daemon_warnings = [*stale_caches(facts.statuses), *key_mismatches(facts.statuses)]
    if explanation is None:
        unread = not facts.has_read("services", key) and not facts.statuses
        kind = "Service" if facts.has_read("services", key) else "LoadBalancer Service"
        message = f"cannot read Service {key}" if unread else f"{kind} {key} not found; check the namespace (-n)"
        print(format_message(f"lbctl: {message}"))
        for warning in daemon_warnings:
            print(format_message(warning))
        return EXIT_ERROR if unread else EXIT_PROBLEM
    explanation = with_related(explanation, facts, probed)
    if output in {"json", "yaml"}:
        print(format_data(_data(explanation, facts), output, indent=2 if sys.stdout.isatty() else None))
    else:
        _print(explanation, daemon_warnings, wide=output == "wide")
    return exit_status(explanation)


def exit_status(explanation: Explanation) -> int:
    """Return the exit status for an explanation."""
    if explanation.as_intended:
        return EXIT_PROBLEM if explanation.broken else EXIT_OK
    return EXIT_PROBLEM if explanation.certain else EXIT_ERROR


def _data(explanation: Explanation, facts: Facts) -> object:
    return {
        **result_data(explanation),
        "cluster": facts.cluster,
        "outdated": stale_caches(facts.statuses),
        "apart": key_mismatches(facts.statuses),
        "unread": [asdict(failure) for failure in facts.read_failures],
    }


def _print(explanation: Explanation, daemon_warnings: Sequence[str], *, wide: bool) -> None:
    print(format_message(explanation.sentence, longest=LINE_MAX))
    already_said = {finding.text for finding in explanation.findings}
    for warning in daemon_warnings:
        if warning not in already_said:
            print(format_message(warning))
    width = max((len(step.what) for step in explanation.chain), default=0)
    for step in explanation.chain:
        line = f"  {step.what:{width}}  {step.fact}"
        if wide or step.by != "Service":
            line += f" ({SOURCES.get(step.by, step.by)})"
        print(format_message(line, " " * (width + 4)))
    fixes = [(finding.code, finding.remedy) for finding in explanation.findings + explanation.warnings]
    for code, remedy in dict.fromkeys(fixes):
        print(format_message(f"{code}: {remedy}"))


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "explain svc/nginx-service -n metallb-system")
    subject = parser.add_argument(
        "service", metavar="svc/NAME|CODE", help="a Service (svc/NAME or NAMESPACE/NAME), or an error code such as LB012"
    )
    complete_names(subject, "services", codes.CODES)


def _print_code(code: codes.Code, output: str) -> None:
    if output in {"json", "yaml"}:
        entry = {"code": code.number, "title": code.title, "cause": code.cause, "remedy": code.remedy}
        print(format_data(entry, output))
    else:
        paragraphs = codes.page(code).split("\n\n")
        print("\n\n".join(format_message(paragraph, "") for paragraph in paragraphs))


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    code = codes.CODES.get(options.service.upper())
    if code is not None:
        _print_code(code, options.output)
        return EXIT_OK
    options.namespace = namespace_of(options)
    probed: list[Cause] = []

    async def read_extra(client: KubeClient, facts: Facts) -> Facts:
        """Read what doctor reads, as far as the user may. All Pods are listed only for a Service that is in trouble."""
        key = service_key(options.service, options.namespace)
        facts = await pending_pods.read(client, facts, key)
        about = facts.about(key)
        if about.layer2:
            outcome = await network_probes.run(client, facts, key)
            probed.extend(outcome.causes)
            facts = replace(facts, uncontested=outcome.uncontested)
        announced = about.layer2 or about.bgp
        has_warning = any(event.type == "Warning" for event in about.events)
        with_environment = await environment.read(client, facts, with_pods=has_warning or not announced)
        return replace(facts, environment=with_environment.environment)  # Without its read failures.

    def show(facts: Facts) -> int:
        return render(facts, options.service, options.namespace or "default", options.output, probed)

    return collect.run("explain", show, options, read_extra)
