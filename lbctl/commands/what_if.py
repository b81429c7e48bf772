"""`lbctl what-if [node/NAME]`: forecasts what a node's loss would cost.

With a state, it previews only where the IPs would go.
"""

from __future__ import annotations

import argparse
import sys
from dataclasses import replace

from config.text import join_limited, quoted
from lbctl import applications
from lbctl.analysis.daemons import causes, steering
from lbctl.analysis.outages import servicelb
from lbctl.analysis.outages.forecast import Forecast, Kind, forecast
from lbctl.analysis.outages.limits import UNKNOWN
from lbctl.analysis.planners.changes import NODE_STATES, outcome, with_node
from lbctl.commands import diff, outage_table
from lbctl.facts import collect
from lbctl.facts.model import INSTALLATION, STATUS, Facts
from lbctl.options import (
    EXIT_BY_RESULT,
    EXIT_ERROR,
    EXIT_OK,
    CommandError,
    add_common_flags,
    complete_names,
    finite_duration_s,
)
from lbctl.output import not_checked
from lbctl.output.formats import format_data, format_message
from lbctl.output.terminal import colour_status, progress


def render(facts: Facts, node: str, state: str, output: str) -> int:
    """Print where the IPs would go; return the same exit status as diff."""
    if problem := _not_found(node, facts):
        print(format_message(f"lbctl what-if: {problem}"), file=sys.stderr)
        return EXIT_ERROR
    return diff.render(outcome(facts, with_node(facts, node, state)), output, steering.not_forwarding(facts))


def _not_found(node: str | None, facts: Facts) -> str:
    if node is None or facts.nodes is None:
        return ""
    known = sorted(view.metadata.name for view in facts.nodes)
    return "" if node in known else f"node {node} not found; known nodes: {', '.join(known) or 'none'}"


def render_forecast(predicted: Forecast, limit_s: float | None, output: str) -> int:
    """Print a forecast; return the exit status: 1 an outage may exceed the limit, 2 something is unknown, else 0."""
    status = EXIT_ERROR if predicted.gaps else EXIT_OK
    verdict = ""
    if limit_s is not None:
        level, summary = _verdict(predicted, limit_s)
        status = EXIT_BY_RESULT[level]
        verdict = f"{level}  {summary}"
    if output in {"json", "yaml"}:
        print(format_data(outage_table.as_data(predicted), output))
        if verdict and status != EXIT_OK:
            print(format_message(f"{verdict}."), file=sys.stderr)
        return status
    print("\n".join(outage_table.lines(predicted, wide=output == "wide")))
    count = not_checked.count(outage_table.unchecked(predicted))
    if verdict or count:
        result = verdict or f"{len(predicted.rows)} outages predicted"
        print(colour_status(format_message(f"{result}{count}.")))
    return status


def _verdict(predicted: Forecast, limit_s: float) -> tuple[str, str]:
    above = [str(row.subject) for row in predicted.rows if row.loss.outage.exceeds(limit_s)]
    if above:
        return "FAIL", f"The outage may exceed {limit_s:g} s for {join_limited(above, outage_table.SUBJECTS_SHOWN)}"
    outages = [row.loss.outage for row in predicted.rows]
    has_subjects = any(row.subject.kind is not Kind.DNS for row in predicted.rows)
    if predicted.gaps or UNKNOWN in outages:
        return "UNKNOWN", f"Too little is known to rule out an outage of more than {limit_s:g} s"
    if not has_subjects:
        return "UNKNOWN", "There is no LoadBalancer Service or Ingress to judge. Check the namespace and the context"
    return "OK", f"No predicted outage exceeds {limit_s:g} s"


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "what-if --fail-above 5s", "show only this namespace (default: all)")
    parser.usage = "lbctl what-if [node/NAME] [flags]\n       lbctl what-if node NODE down|drained|maintenance [flags]"
    what = parser.add_argument("what", metavar="node/NAME", help="the node that loses power (default: the worst for each row)")
    vars(what)["completer"] = lambda **_: ["node"]
    node = parser.add_argument("node", metavar="NODE", help="node name, after the word node")
    complete_names(node, "nodes")
    state = parser.add_argument(
        "state",
        choices=NODE_STATES,
        help="show only where the IPs go: powered off, after kubectl drain, or after lbctl maintenance start",
    )
    for word in (what, node, state):
        word.required = False  # With nargs="?", no flag could stand between them.
    parser.add_argument(
        "--fail-above", type=finite_duration_s, metavar="DURATION", help="exit with 1 if an outage may last longer"
    )


def _chosen_node(options: argparse.Namespace) -> str | None:
    """Return the node of `node/NAME` or `node NAME`; None without arguments."""
    if options.what is None:
        return None
    words = [word for word in (options.what, options.node) if word is not None]
    kind, _, name = "/".join(words).partition("/")
    if kind not in {"no", "node", "nodes"} or not name or "/" in name:
        raise CommandError(f"cannot read {quoted(' '.join(words))}; use node/NAME, or node NAME down|drained|maintenance")
    return name


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    node = _chosen_node(options)
    if node is None or options.state is None:
        return _run_forecast(node, options)
    if options.fail_above is not None:
        raise CommandError(f"--fail-above takes no state; omit {options.state}")
    return collect.run("what-if", lambda facts: render(facts, node, options.state, options.output), options)


def _run_forecast(node: str | None, options: argparse.Namespace) -> int:
    namespace = options.namespace  # Collecting the facts replaces None by the kubeconfig's.
    with progress("lbctl what-if: reading the cluster") as update:
        facts, running = applications.collect(options)
        if facts.is_absent and not servicelb.is_alone(facts):
            raise CommandError(facts.not_installed)
        if problem := _not_found(node, facts):
            raise CommandError(problem)
        predicted = forecast(facts, running, node, lambda step: update(f"lbctl what-if: {step}"))
    if running.forbidden:
        resources = " and ".join(running.forbidden)
        warning = f"warning: no permission to list {resources} in all namespaces; grant that with a ClusterRole"
        print(format_message(warning), file=sys.stderr)
    for finding in causes.nodes_down(facts):
        print(format_message(f"warning: {finding.text}, so these are the costs of a further failure"), file=sys.stderr)
    if predicted is None:
        collect.print_sources(facts, EXIT_ERROR, options)
        raise CommandError("a forecast needs to list all Services, EndpointSlices, Nodes, Namespaces and configuration")
    if namespace:
        rows = [row for row in predicted.rows if row.subject.namespace == namespace or row.subject.kind is Kind.DNS]
        predicted = replace(predicted, rows=tuple(rows))
    status = render_forecast(predicted, options.fail_above, options.output)
    if predicted.other:  # It has no /status, and may lack CRDs.
        expected = {STATUS, INSTALLATION}
        unexpected = (failure for failure in facts.read_failures if failure.source not in expected and not failure.crd_missing)
        facts = replace(facts, read_failures=tuple(unexpected), not_installed="")
    collect.print_sources(facts, status, options)
    return status
