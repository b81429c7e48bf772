"""`lbctl probe SUBJECT`: tests an external IP or a URL from the machine that it runs on (lbctl.client_probe)."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import asdict, dataclass, replace
from functools import partial
from ipaddress import ip_address
from typing import Final, NamedTuple

from config.model import IPAddress
from config.text import LINE_MAX, TextError, join_limited
from config.values import parse_address
from lbctl import subjects
from lbctl.analysis.explain.explanation import explain, explain_each
from lbctl.analysis.explain.related import with_related
from lbctl.analysis.findings import result_data
from lbctl.client_probe import request_probe
from lbctl.client_probe.model import Observation, Outcome, Path, Route
from lbctl.client_probe.observe import observe
from lbctl.client_probe.target import Port, Target, target
from lbctl.client_probe.verdict import Verdict, after_move, judge, may_have_moved
from lbctl.commands.explain import namespace_of, service_key
from lbctl.commands.who import look_up
from lbctl.facts import environment, pod_ports
from lbctl.facts.collect import collect_facts
from lbctl.facts.model import Facts, parse_ips
from lbctl.options import (
    EXIT_BY_RESULT,
    CommandError,
    add_common_flags,
    add_timeout_flag,
    complete_names,
)
from lbctl.output.formats import format_data, format_message
from lbctl.output.terminal import colour_status, progress
from lbctl.route_lookup import Lookup
from lbctl.routes.model import Survey
from lbctl.routes.survey import with_backends
from lbctl.subjects import Kind
from metallb_py.kube.client import KubeClient

TIMEOUT_S: Final = 4.0
"""The default of --timeout. It outlasts the 3 s after which a router reports a host as unreachable."""
TIMEOUT_MAX_S: Final = 60.0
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
    subject = parser.add_argument(
        "service",
        metavar="SUBJECT",
        help="a Service (svc/NAME or NAMESPACE/NAME), an IP, ingress/NAME, httproute/NAME, ingressroute/NAME or a URL",
    )
    complete_names(subject, "services")
    parser.add_argument(
        "-p",
        "--port",
        type=_port,
        action="append",
        default=[],
        help="port to try, such as 80 or 53/udp (repeatable; default: those of the Service)",
    )
    add_timeout_flag(parser, TIMEOUT_S, "how long to wait for a connection or a response")


def run(
    options: argparse.Namespace, read: Callable[..., Facts] = collect_facts, test: Callable[..., Observation] = observe
) -> int:
    """Run the subcommand; return the exit status: 0 reachable, 1 a problem, 2 too little could be checked."""
    if not all(0 < port.number < 65536 for port in options.port):
        raise CommandError("--port must be between 1 and 65535")
    if not 0 < options.timeout <= TIMEOUT_MAX_S:
        raise CommandError(f"--timeout must be above 0 and at most {TIMEOUT_MAX_S:g} seconds")
    subject = subjects.parse(options.service, None)
    address = _address(options.service) if subject.kind in {Kind.IP, Kind.SERVICE} else None
    prober = _Prober(options, address, read, test)
    report = None
    with progress("lbctl probe: reading the cluster") as update:
        lookup = Lookup(subject, options, web_requests=False)
        facts, unread = _read(options, lookup, read)
        survey = _survey(lookup, facts)
        if survey is not None:
            update("lbctl probe: sending a request")
            report, results = prober.request(survey, facts)
            worst = report.verdict
        elif lookup.not_found:
            worst = Verdict("FAIL", lookup.not_found)
            results = []
        else:
            worst, results = prober.examine_all(facts, update)
    if options.output in {"json", "yaml"}:
        probes = [_data(*result) for result in results]
        data = {**result_data(worst), "probes": probes, "cluster": facts.cluster, "unread": unread}
        if report is not None:
            data["request"] = report.as_data()
        print(format_data(data, options.output))
    else:
        for text in unread:
            print(format_message(f"not checked: cannot read {text}"))
        _print_results(worst, results, report)
    return EXIT_BY_RESULT[worst.status]


def _survey(lookup: Lookup, facts: Facts) -> Survey | None:
    """Return what is known about the request to send; None if the subject is no request."""
    if lookup.url is not None:
        return lookup.survey or Survey(url=lookup.url, resolved=lookup.resolved)
    if lookup.survey is not None and lookup.subject.kind is Kind.GATEWAY:
        raise CommandError("a Gateway has no request of its own; name httproute/NAME or a URL")
    is_unread = lookup.survey is None and not lookup.not_found
    if is_unread and lookup.subject.kind in subjects.ROUTING_KINDS and not lookup.subject.is_service(facts):
        print(format_message(f"warning: {lookup.error}"), file=sys.stderr)
    return lookup.survey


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

    def request(self, survey: Survey, facts: Facts) -> tuple[request_probe.Report, list[_Result]]:
        """Send one request. Its IP is probed too if that fails, or if a Service has it."""
        chosen = self.options.port
        if len(chosen) > 1 or any(port.protocol != "TCP" for port in chosen):
            raise CommandError("a request goes to one TCP port; pass --port at most once")
        results = []

        def examine(ip: str, port: int) -> Verdict:
            address = ip_address(ip)
            options = copy(self.options)
            options.port = [_ChosenPort(port, "TCP")]
            results.append(replace(self, options=options, address=address).examine(_of_address(address, facts)))
            return results[-1].verdict

        def try_backends(narrowed: Survey) -> Facts:
            read_extra = partial(with_backends, survey=narrowed, namespace=narrowed.routes[0].namespace, web_requests=True)
            with suppress(CommandError):
                return self.read(self.options, read_extra)
            return facts

        port = chosen[0].number if chosen else None
        report = request_probe.run(survey, facts, port, self.options.timeout, examine, try_backends)
        return report, results

    def examine_all(self, facts: Facts, update: Callable[[str], None]) -> tuple[Verdict, list[_Result]]:
        """Probe each IP; return the worst verdict too."""
        targets_or_verdict = self.targets(facts)
        if isinstance(targets_or_verdict, Verdict):
            return targets_or_verdict, []
        results = []
        for expected in targets_or_verdict:
            update(f"lbctl probe: probing {expected.address}")
            results.append(self.examine(expected))
        worst_first = list(EXIT_BY_RESULT)
        worst = min(results, key=lambda result: worst_first.index(result.verdict.status))
        return worst.verdict, results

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


def _print_results(worst: Verdict, results: Sequence[_Result], report: request_probe.Report | None) -> None:
    """Print the steps of the request and of all IPs, and then the verdicts."""
    if report is not None and report.survey.url is not None:
        _print_steps(f"GET {report.survey.url}", report.steps())
        if worst.status == "OK":
            results = ()  # The steps of the network would only distract.
    for seen, expected, verdict in results:
        services = ", ".join(expected.services) or "no known Service"
        skipped = [("not checked", text) for text in verdict.skipped]
        _print_steps(f"{expected.address} ({services})", [*_steps(seen, expected), *skipped])
    if len(results) > 1:
        for seen, _, verdict in results:
            _print(verdict, f"{seen.address}: ")
    else:
        _print(worst, "")


def _print_steps(title: str, steps: Iterable[tuple[str, str]]) -> None:
    print(format_message(title))
    for what, text in steps:
        print(format_message(f"  {what:14}  {text}", " " * 18))


def _address(text: str) -> IPAddress | None:
    """Return the IP that the user named; None for a Service, whose name has neither dots nor colons."""
    if "." not in text and ":" not in text:
        return None
    try:
        return _unicast(parse_address(text))
    except TextError as error:
        raise CommandError(
            f"{error.message}; name svc/NAME or one IP, and ports with --port, or a URL with http:// or https://"
        ) from error


def _unicast(address: IPAddress) -> IPAddress:
    ipv6_link_local = address.version == 6 and address.is_link_local
    if address.is_multicast or address.is_unspecified or ipv6_link_local:
        raise CommandError(f"{address} cannot be the external IP of a Service; name a routable unicast IP")
    return address


def _read(options: argparse.Namespace, lookup: Lookup, read: Callable[..., Facts]) -> tuple[Facts, list[str]]:
    """Return the facts, and what could not be read. An IP or a URL can be probed without any."""
    options.namespace = namespace_of(options)
    try:
        facts = read(options, lookup.read)
    except CommandError as error:
        if lookup.subject.kind in subjects.ROUTING_KINDS:
            raise CommandError(f"the cluster is needed to look that up, so name a URL or an IP instead: {error}") from error
        if lookup.subject.kind not in {Kind.IP, Kind.URL}:
            raise CommandError(
                f"the cluster is needed to look up a Service, so name its IP and --port instead: {error}"
            ) from error
        return Facts(), [f"the cluster: {error}"]
    return facts, list(map(str, facts.read_failures))


def _of_service(options: argparse.Namespace, facts: Facts) -> list[Target] | Verdict:
    """Return a target for each IP of the Service, or why it has none."""
    key = service_key(options.service, options.namespace or "default")
    explanation = explain(key, facts)
    if explanation is None and facts.has_read("services", key):
        return Verdict("FAIL", f"Service {key} not found; check the namespace (-n)")
    if explanation is None:
        return Verdict("UNKNOWN", f"cannot read Service {key}; name its IP and --port instead")
    explanation = with_related(explanation, facts)
    addresses = parse_ips(explanation.addresses)
    if not addresses:
        return Verdict("FAIL", explanation.sentence, explanation.findings)
    return [target(address, [explanation], facts) for address in addresses]


def _of_address(address: IPAddress, facts: Facts) -> Target:
    explanations = explain_each(look_up(address, facts).services, facts)
    return target(address, [with_related(explanation, facts) for explanation in explanations], facts)


def _steps(seen: Observation, expected: Target) -> Iterator[tuple[str, str]]:
    if seen.route is not None:
        yield "route", _route_text(seen.route)
    for peer, nodes in expected.routers.items():
        yield "BGP", f"advertised to {peer} by {join_limited(nodes, 5)}"
    if seen.replies is not None:
        hosts = [expected.who(mac) for mac in seen.replies]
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
    for finding in dict.fromkeys((*verdict.findings, *verdict.warnings)):
        text = "" if finding.text in verdict.summary else f"{finding.text}. "
        print(format_message(f"{finding.code}: {text}{finding.remedy}", longest=LINE_MAX))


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
