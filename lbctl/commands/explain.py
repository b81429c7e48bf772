"""`lbctl explain SUBJECT`: explains a Service's external IP and announcement, an IP, a node, a request or an error code."""

from __future__ import annotations

import argparse
import asyncio
import re
import sys
from collections.abc import Sequence
from dataclasses import replace

from config import codes
from config.text import join_limited
from config.values import parse_address
from lbctl import reachability_tests, subjects
from lbctl.analysis.explain.explanation import Explanation, explain, explain_each
from lbctl.analysis.explain.hops import follow
from lbctl.analysis.explain.related import with_related
from lbctl.analysis.explain.service_causes import Cause
from lbctl.analysis.findings import key_mismatches, stale_caches
from lbctl.analysis.requests import path as request_path
from lbctl.analysis.services import reachability
from lbctl.commands import explain_node, explain_request, hop_table, who
from lbctl.facts import collect, environment, pending_pods, pod_ports
from lbctl.facts.model import Facts
from lbctl.options import EXIT_BY_RESULT, EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, CommandError, add_common_flags, complete_names
from lbctl.output.formats import format_data, format_message
from lbctl.output.terminal import report_progress
from lbctl.route_lookup import Lookup
from lbctl.routes import controllers
from lbctl.routes.model import Survey
from lbctl.subjects import Kind
from metallb_py.kube.client import KubeClient


def service_key(name: str, namespace: str) -> str:
    """Return namespace/name for a user's input: svc/web, service/web, web, or team-a/web."""
    kind, _, rest = name.partition("/")
    if not rest:
        return f"{namespace}/{name}"
    return f"{namespace}/{rest}" if kind in {"svc", "service", "services"} else name


def namespace_of(options: argparse.Namespace) -> str | None:
    """Return the namespace that the command line gives for its Service, in NAMESPACE/NAME or with -n."""
    if "://" in options.service:
        given: str | None = options.namespace
        return given
    key = service_key(options.service, options.namespace or "")
    namespace, _, _ = key.partition("/")
    return namespace or None


def render(facts: Facts, service: str, namespace: str, output: str, probed: Sequence[Cause] = ()) -> int:
    """Print the explanation; return the exit status: 0 announced, 1 no IP, not announced or unreachable, 2 unknown."""
    key = service_key(service, namespace)
    explanation = explain(key, facts)
    if explanation is None:
        unread = not facts.has_read("services", key) and all(status.plan is None for status in facts.statuses)
        kind = "Service" if facts.has_read("services", key) else "LoadBalancer Service"
        message = f"cannot read Service {key}" if unread else f"{kind} {key} not found; check the namespace (-n)"
        print(format_message(f"lbctl: {message}"))
        for warning in (*stale_caches(facts.statuses), *key_mismatches(facts.statuses)):
            print(format_message(warning))
        return EXIT_ERROR if unread else EXIT_PROBLEM
    explanation = with_related(explanation, facts, probed)
    if output in {"json", "yaml"}:
        print(format_data(_data(explanation, facts), output))
    else:
        _print(explanation, facts, wide=output == "wide")
    return EXIT_BY_RESULT[follow(explanation, facts).status]


def _data(explanation: Explanation, facts: Facts) -> dict[str, object]:
    path = follow(explanation, facts)
    return {
        **explanation.as_data(),
        "status": path.status,
        "summary": path.summary,
        "hops": [hop.as_data() for hop in path.hops],
        "cluster": facts.cluster,
        "outdated": stale_caches(facts.statuses),
        "apart": key_mismatches(facts.statuses),
        "unread": [failure.as_data() for failure in facts.read_failures],
    }


def _print(explanation: Explanation, facts: Facts, *, wide: bool) -> None:
    print(format_message(explanation.service))
    already_said = {finding.text for finding in explanation.findings}
    for warning in (*stale_caches(facts.statuses), *key_mismatches(facts.statuses)):
        if warning not in already_said:
            print(format_message(warning))
    path = follow(explanation, facts)
    width = max(len(hop.label) for hop in path.hops)
    for line in hop_table.rows(path.hops, path.remarks, width, wide=wide):
        print(line)
    fixes = [(finding.code, finding.remedy) for finding in explanation.findings + explanation.warnings]
    for code, remedy in dict.fromkeys(fixes):
        print(format_message(f"{code}: {remedy}"))
    for line in hop_table.advice(path.hops):
        print(line)
    print(hop_table.last_line(path.status, path.summary))


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "explain svc/nginx-service -n metallb-system")
    subject = parser.add_argument(
        "service",
        metavar="SUBJECT",
        help="a Service (svc/NAME, svc NAME or NAMESPACE/NAME), an IP, node/NAME, ingress/NAME, gateway/NAME, "
        "httproute/NAME, ingressroute/NAME, a URL, or an error code such as LB012",
    )
    complete_names(subject, "services", codes.CODES)
    parser.add_argument("name", nargs="?", help=argparse.SUPPRESS)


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
    if code is not None and options.name is None:
        _print_code(code, options.output)
        return EXIT_OK
    if re.fullmatch(r"LB\d+", options.service):  # No Service has capitals in its name.
        print(format_message(f"lbctl: unknown error code {options.service}; check the number, or use a newer lbctl"))
        return EXIT_PROBLEM
    inquiry = _Inquiry(options)
    return collect.run("explain", inquiry.show, options, inquiry.read_extra)


class _Inquiry:
    """Finds the Services that the command line means, reads more about them, and prints them."""

    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        self._subject = subjects.parse(options.service, options.name)
        self._lookup = Lookup(self._subject, options, web_requests=True)
        self._probed: dict[str, Sequence[Cause]] = {}
        if options.name is not None:
            options.service = options.name
        options.namespace = namespace_of(options)

    async def read_extra(self, client: KubeClient, facts: Facts) -> Facts:
        """Read what doctor reads, as far as the user may. All Pods are listed only for a Service that is in trouble."""
        if self._subject.is_service(facts):
            facts = await self._lookup.read_backend(client, facts, self._service_key())
        else:
            facts = await self._lookup.read(client, facts)
        in_trouble = False
        keys = self._keys(facts)
        facts = await self._test(client, facts, keys)
        for key in keys:
            facts = await pending_pods.read(client, facts, key)
            about = facts.about(key)
            announced = about.layer2 or about.bgp
            has_warning = any(event.type == "Warning" for event in about.events)
            is_contested = bool(self._probed.get(key)) or any(reachability.bound_ips(key, facts))
            in_trouble = in_trouble or has_warning or is_contested or not announced
        if facts.environment.pods is not None:
            return facts
        with_environment = await environment.read(client, facts, with_pods=in_trouble)
        return replace(facts, environment=with_environment.environment)  # Without its read failures.

    async def _test(self, client: KubeClient, facts: Facts, keys: Sequence[str]) -> Facts:
        """Try the Pods' ports, while the speakers probe the layer 2 IPs."""
        report_progress(f"lbctl explain: trying the ports of {join_limited(keys, 3)}")
        on_layer2 = [key for key in keys if facts.about(key).layer2]
        trying = asyncio.gather(*(pod_ports.read(client, facts, key) for key in keys))
        outcomes = {key: await reachability_tests.run(client, facts, key) for key in on_layer2}
        tried = await trying
        self._probed = {key: outcome.causes for key, outcome in outcomes.items()}
        return replace(
            facts,
            pod_ports={**facts.pod_ports, **dict(zip(keys, tried, strict=True))},
            connections={key: outcome.connections for key, outcome in outcomes.items()},
            untried={key: outcome.untried for key, outcome in outcomes.items()},
            uncontested=facts.uncontested.union(*(outcome.uncontested for outcome in outcomes.values())),
            connected=facts.connected.union(*(outcome.connected for outcome in outcomes.values())),
        )

    def show(self, facts: Facts) -> int:
        """Print the explanation; return the exit status."""
        options = self._options
        if self._lookup.survey is not None:
            return self._show_request(facts, self._lookup.survey)
        if self._subject.is_service(facts):
            (key,) = self._keys(facts)
            return render(facts, options.service, options.namespace or "default", options.output, self._probed.get(key, ()))
        if self._subject.kind is Kind.NODE:
            return explain_node.render(facts, self._subject.name, options.output)
        if self._subject.kind is Kind.IP:
            return self._show_ip(facts)
        if self._lookup.not_found:
            self._print_services(facts, [self._lookup.not_found], [])
            return EXIT_PROBLEM
        if not self._subject.or_service:
            raise CommandError(self._lookup.error)
        # A script that asks for NAMESPACE/NAME needs no access to Ingresses to learn that its Service is missing.
        print(format_message(f"warning: {self._lookup.error}"), file=sys.stderr)
        return render(facts, self._subject.or_service, "", options.output)

    def _service_key(self) -> str:
        return service_key(self._options.service, self._options.namespace or "default")

    def _keys(self, facts: Facts) -> list[str]:
        """Return the Services whose external IPs are explained."""
        survey = self._lookup.survey
        if survey is not None:
            keys: set[str] = set()
            for entry in survey.entries:
                keys.update(service.key for service in controllers.controller_of(entry, survey.routing, facts).services)
                keys.update(service.key for address in entry.addresses for service in controllers.services_at(address, facts))
                keys.update(controllers.reported_services(entry, facts))
            return sorted(keys)
        if self._subject.is_service(facts):
            return [self._service_key()]
        if self._subject.kind is Kind.IP:
            return list(who.look_up(parse_address(self._subject.name), facts).services)
        return []

    def _explained(self, facts: Facts, keys: Sequence[str]) -> list[Explanation]:
        explained = explain_each(keys, facts)
        return [with_related(explanation, facts, self._probed.get(explanation.service, ())) for explanation in explained]

    def _show_request(self, facts: Facts, survey: Survey) -> int:
        """Print the path of a request. The JSON of a backend has the keys of any Service too."""
        path = request_path.follow(survey, facts, self._probed)
        backend = self._service_key() if self._subject.is_service(facts) else ""
        sentence = explain_request.sentence(survey, backend)
        output = self._options.output
        if output in {"json", "yaml"}:
            data = _data(self._explained(facts, [backend])[0], facts) if backend else {}
            data["sentence"] = sentence
            data["services"] = [_data(explanation, facts) for explanation in self._explained(facts, self._keys(facts))]
            print(format_data(data | explain_request.data(path), output))
        else:
            for line in (sentence, *stale_caches(facts.statuses), *key_mismatches(facts.statuses)):
                print(format_message(line))
            explain_request.show(path, survey, wide=output == "wide")
        return EXIT_BY_RESULT[path.status]

    def _show_ip(self, facts: Facts) -> int:
        """Print the explanations of the Services that have the IP, or else what is known about it."""
        usage = who.look_up(parse_address(self._subject.name), facts)
        if not usage.services:
            self._print_services(facts, usage.sentences, [])
            return EXIT_PROBLEM if usage.known and not usage.node else EXIT_ERROR
        explained = self._explained(facts, usage.services)
        self._print_services(facts, [], explained)
        statuses = {EXIT_BY_RESULT[follow(explanation, facts).status] for explanation in explained}
        return EXIT_PROBLEM if EXIT_PROBLEM in statuses else max(statuses)

    def _print_services(self, facts: Facts, sentences: Sequence[str], explained: Sequence[Explanation]) -> None:
        output = self._options.output
        if output in {"json", "yaml"}:
            services = [_data(explanation, facts) for explanation in explained]
            print(format_data({"sentence": " ".join(sentences), "services": services}, output))
            return
        for sentence in sentences:
            print(format_message(sentence))
        for explanation in explained:
            _print(explanation, facts, wide=output == "wide")
