"""`lbctl status`: prints a summary of the installation and its problems, with --wait after a rollout."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace

from lbctl.analysis.addresses.pools import NO_POOL
from lbctl.analysis.daemons import rollout
from lbctl.analysis.outages import availability
from lbctl.analysis.overview import Overview, explanations, overview
from lbctl.facts import collect, connect, installation
from lbctl.facts.model import Facts
from lbctl.options import EXIT_BY_RESULT, EXIT_OK, EXIT_PROBLEM, CommandError, add_common_flags, finite_duration_s
from lbctl.output.formats import format_data, format_message, format_table
from lbctl.output.terminal import colour_status, progress
from lbctl.rollout_wait import POLL_S, RolloutWait
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient

MAX_FINDINGS = 20
"""How many findings the default output shows; -o wide, json and yaml show all."""
WAIT_TIMEOUT_S = 300.0
SETTLE_S = 10.0
"""How long problems may last after a rollout: a new speaker has yet to report its announcements, BGP sessions and features."""


def _state(facts: Facts, *, after_rollout: bool) -> Overview:
    """Return the overview. After a rollout, a missing pool is only a warning: users create their pools after installing."""
    state = overview(facts, explanations(facts))
    if not after_rollout or NO_POOL not in state.findings:
        return state
    others = tuple(finding for finding in state.findings if finding != NO_POOL)
    return replace(state, findings=others, warnings=(NO_POOL, *state.warnings))


def render(facts: Facts, output: str, *, after_rollout: bool = False) -> int:
    """Print the overview; return the exit status: 0 OK, 1 problem found, 2 unknown."""
    state = _state(facts, after_rollout=after_rollout)
    if output in {"json", "yaml"}:
        data = {
            **state.figures,
            "counts": state.numbers,
            "findings": [finding.as_data() for finding in state.findings],
            "warnings": [finding.as_data() for finding in state.warnings],
            "cluster": facts.cluster,
            "unknown": state.unknown,
            "unread": [str(failure) for failure in facts.read_failures],
        }
        print(format_data(data, output))
    elif facts.is_absent:
        print(format_message(f"{facts.not_installed} (cluster: {facts.cluster})"))
    elif output == "wide":
        _print(state, wide=True)
    else:
        _print(state.without_repeats(), wide=False)
    return EXIT_BY_RESULT[state.summary[0]]


def _print(state: Overview, *, wide: bool) -> None:
    width = max(map(len, state.rows)) + 1
    print("\n".join(f"{title + ':':{width}}  {text}" for title, text in state.rows.items()))
    summary = "  ".join(state.summary)
    if state.findings and state.warnings:
        summary += f", warnings: {len(state.warnings)}"
    print("\n" + colour_status(format_message(summary)))
    problems = state.findings + state.warnings
    if not problems:
        return
    shown = problems if wide else problems[:MAX_FINDINGS]
    levels = ["FAIL"] * len(state.findings) + ["WARN"] * len(state.warnings)
    rows = [(level, finding.code, finding.text) for level, finding in zip(levels, shown, strict=False)]
    print(format_table(("LEVEL", "CODE", "PROBLEM"), rows, wide=wide))
    if len(shown) < len(problems):
        print(format_message(f"... and {len(problems) - len(shown)} more; use -o wide to list all."))
    first = shown[0]
    print(format_message(f"{first.code}: {first.remedy}"))
    print(format_message("Run `lbctl doctor` for more checks, and the fix for each problem."))


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "status --wait")
    parser.add_argument("--wait", action="store_true", help="first wait until the controller and the speakers are rolled out")
    parser.add_argument(
        "--timeout", type=finite_duration_s, metavar="DURATION", help=f"how long to wait (default: {WAIT_TIMEOUT_S:g}s)"
    )


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    if options.wait:
        return _wait_and_show(options)
    if options.timeout is not None:
        raise CommandError("--timeout needs --wait")
    return _show(_collect(options), options)


def _collect(options: argparse.Namespace) -> Facts:
    with progress("lbctl status: reading the cluster"):
        return collect.collect_facts(options)


def _show(facts: Facts, options: argparse.Namespace) -> int:
    status = render(facts, options.output, after_rollout=options.wait)
    said_in_one_line = facts.is_absent and options.output in {"text", "wide"}
    if not said_in_one_line:
        collect.print_sources(facts, status, options)
    return status


def _wait_and_show(options: argparse.Namespace) -> int:
    timeout_s = WAIT_TIMEOUT_S if options.timeout is None else options.timeout
    deadline = time.monotonic() + timeout_s
    wait = RolloutWait()

    async def wait_for_rollout(client: KubeClient, login: Credentials) -> int:
        namespace = options.metallb_namespace or await installation.find(client, login.namespace())
        await wait.run(client, namespace, deadline - time.monotonic())
        return EXIT_OK

    connect.run("status", wait_for_rollout, options)
    while not wait.awaited and not wait.stalled:
        facts = choose_settled(_samples(options, deadline))
        # The wait leaves out the nodes that are down. One of them may have returned since, and be starting its speaker.
        is_starting = bool(rollout.awaited(facts, workloads=None))
        if not is_starting or time.monotonic() >= deadline:
            return _show(facts, options)
        connect.run("status", wait_for_rollout, options)
    _show(_collect(options), options)
    reasons = [f"{finding.code}: {finding.text}. {finding.remedy}" for finding in wait.stalled]
    timed_out = f"timed out after {timeout_s:g} s; {'; '.join(wait.awaited)}"
    for reason in reasons or [timed_out]:
        print(format_message(f"lbctl status: {reason}"), file=sys.stderr)
    return EXIT_PROBLEM


def _samples(options: argparse.Namespace, deadline: float) -> Iterator[Facts]:
    """Yield fresh facts for SETTLE_S, and at least once. A Service's own problem must not use up the timeout."""
    deadline = min(deadline, time.monotonic() + SETTLE_S)
    yield _collect(options)
    while time.monotonic() < deadline:
        time.sleep(POLL_S)
        yield _collect(options)


def choose_settled(samples: Iterable[Facts]) -> Facts:
    """Return the first facts without a problem in which all features pass; else the last without a problem; else the last.

    Some clusters never have all features, and waiting for those must not change the exit status.
    It also waits for the speakers' test of the tunnel, which takes seconds, so that `make deploy` can report a closed port.
    """
    without_problem = None
    for facts in samples:
        if facts.is_absent:
            return facts
        state = _state(facts, after_rollout=True)
        if state.findings or state.unknown:
            continue
        is_testing = any(status.steering and status.steering.untested for status in facts.speakers.values())
        if not is_testing and not availability.warnings(facts):
            return facts
        without_problem = facts
    return facts if without_problem is None else without_problem
