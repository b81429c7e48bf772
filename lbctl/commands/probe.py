"""`lbctl probe svc/NAME|IP`: tests an external IP from the machine that it runs on (lbctl.client_probe)."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Final, NamedTuple

from config import node_addresses
from config.model import IPAddress
from config.text import TextError, join_limited
from config.values import parse_address
from lbctl.analysis.explain.explanation import explain
from lbctl.analysis.explain.related import with_related
from lbctl.analysis.findings import result_data
from lbctl.analysis.planners.prediction import predict
from lbctl.client_probe.model import Observation, Outcome, Path, Route
from lbctl.client_probe.observe import observe
from lbctl.client_probe.target import Port, Target, target
from lbctl.client_probe.verdict import Verdict, after_move, judge, may_have_moved, who
from lbctl.commands.explain import namespace_of, service_key
from lbctl.commands.who import look_up
from lbctl.facts import environment, pod_ports
from lbctl.facts.collect import collect_facts
from lbctl.facts.model import Facts
from lbctl.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, CommandError, add_common_flags, complete_names, duration_s
from lbctl.output.formats import format_data, format_message
from lbctl.output.terminal import colour_status, progress
from metallb_py.kube.client import KubeClient

TIMEOUT_S: Final = 4.0
"""A router reports a host as unreachable after 3 s."""
TIMEOUT_MAX_S: Final = 60.0
_NO_REQUEST: Final = (
    "No request was sent over TCP. If requests fail, look at the server's log. One guess is that it expects the PROXY protocol, "
    "which metallb-py does not add."
)
_EXIT: Final = {"FAIL": EXIT_PROBLEM, "UNKNOWN": EXIT_ERROR, "WARN": EXIT_OK, "OK": EXIT_OK}
"""The exit status of each result, the worst first."""
_UDP_WORDS: Final = {Outcome.ACCEPTED: "answered", Outcome.SILENT: "no reply"}


class _Result(NamedTuple):
    """What the probe of one IP saw, what the cluster led it to expect, and the verdict."""

    seen: Observation
    expected: Target
    verdict: Verdict


class _ChosenPort(NamedTuple):
    number: int
    protocol: str


def _port(text: str) -> _ChosenPort:
    number, _, protocol = text.upper().partition("/")
    if protocol in {"", "TCP", "UDP"}:
        with suppress(ValueError):
            return _ChosenPort(int(number), protocol or "TCP")
    raise argparse.ArgumentTypeError("expected a port such as 80, 80/tcp or 53/udp")


def _numbers(chosen: Sequence[_ChosenPort], protocol: str, of_service: Iterable[int]) -> list[int]:
    """Return the ports of one protocol to try."""
    if not chosen:
        return list(of_service)
    return [port.number for port in chosen if port.protocol == protocol]


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "probe svc/web")
    subject = parser.add_argument("service", metavar="svc/NAME|IP", help="a Service (svc/NAME or NAMESPACE/NAME), or an IP")
    complete_names(subject, "services")
    parser.add_argument(
        "-p",
        "--port",
        type=_port,
        action="append",
        default=[],
        help="port to try, such as 80 or 53/udp (repeatable; default: those of the Service)",
    )
    parser.add_argument(
        "--timeout",
        type=duration_s,
        default=TIMEOUT_S,
        metavar="DURATION",
        help=f"how long to wait for a connection (default: {TIMEOUT_S:g}s)",
    )


def run(
    options: argparse.Namespace, read: Callable[..., Facts] = collect_facts, test: Callable[..., Observation] = observe
) -> int:
    """Run the subcommand; return the exit status: 0 reachable, 1 a problem, 2 too little could be checked."""
    if not all(0 < port.number < 65536 for port in options.port):
        raise CommandError("--port must be between 1 and 65535")
    if not 0 < options.timeout <= TIMEOUT_MAX_S:
        raise CommandError(f"--timeout must be above 0 and at most {TIMEOUT_MAX_S:g} seconds")
    address = _address(options.service)
    prober = _Prober(options, address, read, test)
    with progress("lbctl probe: reading the cluster") as update:
        facts, unread = _read(options, address, read)
        targets_or_verdict = prober.targets(facts)
        results = []
        if isinstance(targets_or_verdict, Verdict):
            verdicts = [targets_or_verdict]
        else:
            for expected in targets_or_verdict:
                update(f"lbctl probe: probing {expected.address}")
                results.append(prober.examine(expected))
            verdicts = [result.verdict for result in results]
    worst_first = list(_EXIT)
    worst = min(verdicts, key=lambda verdict: worst_first.index(verdict.status))
    if options.output in {"json", "yaml"}:
        probes = [_data(*result) for result in results]
        print(format_data({**result_data(worst), "probes": probes, "cluster": facts.cluster, "unread": unread}, options.output))
        return _EXIT[worst.status]
    for text in unread:
        print(format_message(f"not checked: cannot read {text}"))
    if results:
        _print_results(results)
    else:
        _print(worst, "")
    return _EXIT[worst.status]


@dataclass(frozen=True, slots=True)
class _Prober:
    """Probes the IP or the Service that the user has named. `read` reads the cluster, and `test` sends the packets."""

    options: argparse.Namespace
    address: IPAddress | None
    """None if the user has named a Service."""
    read: Callable[..., Facts]
    test: Callable[..., Observation]

    def targets(self, facts: Facts) -> list[Target] | Verdict:
        """Return the IPs to probe, or why there are none."""
        return _of_service(self.options, facts) if self.address is None else [_of_address(self.address, facts)]

    def reread(self, before: Target) -> Target:
        """Return the target as it is now, with all that may explain a failure; unchanged if the cluster does not tell."""
        if not before.services:
            return before
        with suppress(CommandError):
            fresh = self.targets(self.read(self.options, partial(_read_causes, before.services)))
            if not isinstance(fresh, Verdict):
                return next((candidate for candidate in fresh if candidate.address == before.address), before)
        return before

    def examine(self, before: Target) -> _Result:
        """Probe one IP. After a bad result, read the cluster again: the IP may have moved."""
        ports = _numbers(self.options.port, "TCP", before.ports)
        udp_ports = _numbers(self.options.port, "UDP", before.udp_ports)
        wanted = {port: before.ports.get(port, Port()).connections for port in ports}
        seen = self.test(_unicast(before.address), wanted, self.options.timeout, udp_ports)
        verdict = judge(seen, before)
        if not verdict.findings and not verdict.warnings:
            return _Result(seen, before, verdict)
        after = self.reread(before)
        if not may_have_moved(seen, before, after):
            return _Result(seen, after, judge(seen, after))
        again = self.test(after.address, wanted, self.options.timeout, udp_ports)
        return _Result(again, after, after_move(seen, again, after))


async def _read_causes(keys: Sequence[str], client: KubeClient, facts: Facts) -> Facts:
    tried = {key: await pod_ports.read(client, facts, key) for key in keys}
    return await environment.read(client, replace(facts, pod_ports=tried))


def _print_results(results: Sequence[_Result]) -> None:
    """Print the steps of all IPs, and then their verdicts."""
    for seen, expected, verdict in results:
        services = ", ".join(expected.services) or "no known Service"
        print(format_message(f"{expected.address} ({services})"))
        steps = list(_steps(seen, expected))
        steps += [("not checked", text) for text in verdict.skipped]
        for what, text in steps:
            print(format_message(f"  {what:14}  {text}", " " * 18))
    for seen, _, verdict in results:
        prefix = f"{seen.address}: " if len(results) > 1 else ""
        _print(verdict, prefix)
    all_accepted = all(seen.outcomes == {Outcome.ACCEPTED} and not verdict.findings for seen, _, verdict in results)
    if all_accepted and sys.stdout.isatty():
        print(format_message(_NO_REQUEST))


def _address(text: str) -> IPAddress | None:
    """Return the IP that the user named; None for a Service, whose name has neither dots nor colons."""
    if "." not in text and ":" not in text:
        return None
    try:
        return _unicast(parse_address(text))
    except TextError as error:
        raise CommandError(f"{error.message}; name svc/NAME or one IP, and ports with --port") from error


def _unicast(address: IPAddress) -> IPAddress:
    ipv6_link_local = address.version == 6 and address.is_link_local
    if address.is_multicast or address.is_unspecified or ipv6_link_local:
        raise CommandError(f"{address} cannot be the external IP of a Service; name a routable unicast IP")
    return address


def _read(options: argparse.Namespace, address: IPAddress | None, read: Callable[..., Facts]) -> tuple[Facts, list[str]]:
    """Return the facts, and what could not be read. An IP can be probed without any."""
    options.namespace = namespace_of(options)
    try:
        facts = read(options)
    except CommandError as error:
        if address is None:
            raise CommandError(
                f"the cluster is needed to look up a Service, so name its IP and --port instead: {error}"
            ) from error
        return Facts(), [f"the cluster: {error}"]
    return facts, list(map(str, facts.read_failures))


def _of_service(options: argparse.Namespace, facts: Facts) -> list[Target] | Verdict:
    """Return a target for each IP of the Service, or why it has none."""
    key = service_key(options.service, options.namespace or "default")
    explanation = explain(key, facts, predict(facts))
    if explanation is None and facts.has_read("services", key):
        return Verdict("FAIL", f"Service {key} not found; check the namespace (-n)")
    if explanation is None:
        return Verdict("UNKNOWN", f"cannot read Service {key}; name its IP and --port instead")
    explanation = with_related(explanation, facts)
    addresses = node_addresses.read(("ExternalIP", text) for text in explanation.addresses)
    if not addresses:
        return Verdict("FAIL", explanation.sentence, explanation.findings)
    return [target(address, [explanation], facts) for address in addresses]


def _of_address(address: IPAddress, facts: Facts) -> Target:
    explanations = []
    for key in look_up(address, facts).services:
        explanation = explain(key, facts, predict(facts))
        if explanation is not None:
            explanations.append(with_related(explanation, facts))
    return target(address, explanations, facts)


def _steps(seen: Observation, expected: Target) -> Iterator[tuple[str, str]]:
    if seen.route is not None:
        yield "route", _route_text(seen.route)
    for peer, nodes in expected.routers.items():
        yield "BGP", f"advertised to {peer} by {join_limited(nodes, 5)}"
    if seen.replies is not None:
        hosts = [who(mac, expected) for mac in seen.replies]
        yield seen.protocol, f"answered by {' and '.join(hosts) or 'nobody'}"
    entry = seen.neighbor
    if entry is not None:
        text = "no entry"
        if entry.state:
            agreement = {True: ", which agrees", False: ", which differs", None: ""}[_agrees(seen)]
            text = f"{entry.mac or 'unresolved'} ({entry.state}){agreement}"
        yield "neighbor cache", text
    for port, outcomes in seen.ports.items():
        counts = Counter(outcomes)
        yield f"TCP {port}", ", ".join(f"{outcome} ({count} of {len(outcomes)})" for outcome, count in counts.items())
        if error := seen.icmp_errors.get(port):
            yield "ICMP", f"{error.kind}, from {error.sender}"
    for port, datagrams in seen.udp.items():
        counts = Counter(datagrams.outcomes)
        words = [f"{_UDP_WORDS.get(outcome, outcome)} ({count} of {counts.total()})" for outcome, count in counts.items()]
        yield f"UDP {port}", ", ".join(words)
        if error := datagrams.icmp_error:
            yield "ICMP", f"{error.kind}, from {error.sender}"


def _route_text(route: Route) -> str:
    if route.path is Path.NONE:
        return "none"
    via = f" via {route.gateway}" if route.gateway else ""
    return f"{route.path}{via}, from {route.source} on {route.interface}"


def _agrees(seen: Observation) -> bool | None:
    """Return whether the neighbor cache has a MAC address that answered; None if there is nothing to compare."""
    if not seen.neighbor or not seen.neighbor.mac or not seen.replies:
        return None
    return seen.neighbor.mac in seen.replies


def _print(verdict: Verdict, prefix: str) -> None:
    print(colour_status(format_message(f"{verdict.status}  {prefix}{verdict.summary.rstrip('.')}.")))
    for finding in (*verdict.findings, *verdict.warnings):
        text = "" if finding.text in verdict.summary else f"{finding.text}. "
        print(format_message(f"{finding.code}: {text}{finding.remedy}"))


def _data(seen: Observation, expected: Target, verdict: Verdict) -> object:
    replies = None
    if seen.replies is not None:
        replies = [{"mac": mac, "node": expected.nodes_by_mac.get(mac)} for mac in seen.replies]
    neighbor = None
    if seen.neighbor is not None:
        neighbor = asdict(seen.neighbor) | {"agrees": _agrees(seen)}
    return {
        "address": seen.address,
        "services": expected.services,
        "announced_by": expected.owner,
        "routers": expected.routers,
        "route": None if seen.route is None else asdict(seen.route),
        "replies": replies,
        "neighbor": neighbor,
        "ports": seen.ports,
        "icmp_errors": {port: asdict(error) for port, error in seen.icmp_errors.items()},
        "udp": {port: asdict(datagrams) for port, datagrams in seen.udp.items()},
        **result_data(verdict),
    }
