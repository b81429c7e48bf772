"""Probes a URL, an Ingress or an HTTPRoute: chooses the request and its IP, sends it, and has it judged."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from lbctl.analysis.findings import Finding, by_severity
from lbctl.analysis.requests import example, rules
from lbctl.analysis.requests.path import RequestPath, follow
from lbctl.client_probe import request, request_verdict
from lbctl.client_probe.request import Exchange, Phase
from lbctl.client_probe.verdict import Verdict
from lbctl.facts.model import Facts
from lbctl.routes.controllers import services_at
from lbctl.routes.model import Rule, Survey
from lbctl.routes.url import Url, ip_of, is_loopback

_PROTOCOL_ERRORS: Final = frozenset({400, 500, 502})


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a probe. Without `exchange`, there was nowhere to send a request."""

    verdict: Verdict
    survey: Survey
    exchange: Exchange | None = None

    def steps(self) -> Iterator[tuple[str, str]]:
        """Yield what was seen, step by step."""
        url = self.survey.url
        exchange = self.exchange
        if url is None:
            return
        if not ip_of(url.host):
            resolved = ", ".join(self.survey.resolved)
            yield "name", f"resolves to {resolved}" if resolved else "does not resolve on this machine"
        for route in self.survey.routes:
            yield "rule", f"{route.rules[0]} of {route}"
        for hop in rules.choice(self.survey):
            yield "caveat", hop.text
        if exchange is None:
            return
        result = exchange.error if exchange.phase is Phase.CONNECT else "accepted"
        yield "connection", f"to port {url.port} of {exchange.address}: {result}"
        if exchange.phase is Phase.TLS:
            yield "TLS", exchange.error
        elif exchange.phase is Phase.RESPONSE:
            if url.scheme == "https":
                yield "certificate", exchange.certificate_problem or "valid"
            yield "status", request_verdict.outcome(exchange)

    def as_data(self) -> dict[str, object] | None:
        """Return the request for JSON and YAML output."""
        exchange = self.exchange
        if exchange is None:
            return None
        return {
            "url": str(self.survey.url),
            "resolved": self.survey.resolved,
            "address": exchange.address,
            "certificate_problem": exchange.certificate_problem or None,
            "status": exchange.status,
            "location": exchange.headers.get("location"),
            "error": exchange.error or None,
        }


def run(
    survey: Survey,
    facts: Facts,
    port: int | None,
    timeout_s: float,
    examine: Callable[[str, int], Verdict] | None,
    try_backends: Callable[[Survey], Facts] | None = None,
) -> Report:
    """Send a request. `port` replaces the URL's.

    `examine` finds the faults of the network before an IP and port. `try_backends` returns the facts with what the Pods
    answer to requests, and is called only after a status that a backend's protocol can explain.
    """
    made_up = survey.url is None
    if made_up:
        survey = _with_url(survey, facts)
    url = survey.url
    if url is None:
        return Report(_unsent(follow(survey, facts), None), survey)
    url = replace(url, port=port or url.port)
    survey = replace(survey, url=url)
    path = follow(survey, facts)
    addresses = list(survey.resolved)
    if made_up or not addresses:
        own = _own_addresses(survey, path)
        addresses = [address for address in addresses if address in own] or own
    if not addresses:
        return Report(_unsent(path, None if survey.routes else url), survey)
    exchange = request.send(url, addresses, timeout_s)
    exchange = replace(exchange, needs_proxy_header=request.needs_proxy_header(url, exchange, timeout_s))
    network = None
    # Another host with a Service's IP may well answer 200.
    if examine is not None and (request_verdict.has_failed(exchange) or services_at(exchange.address, facts)):
        network = examine(exchange.address, url.port)
    if try_backends is not None and survey.routes and exchange.status in _PROTOCOL_ERRORS:
        path = follow(survey, try_backends(survey))
    if exchange.phase is Phase.CONNECT and network is not None:
        verdict = request_verdict.unconnected(url, survey, path, network)
    else:
        verdict = request_verdict.judge(url, exchange, survey, path, made_up=made_up, network=network)
    return Report(verdict, survey, exchange)


def _with_url(survey: Survey, facts: Facts) -> Survey:
    """Narrow the survey to one rule and its URL: the first rule, unless more is wrong with another."""
    (route,) = survey.routes
    if not route.rules or not survey.entries:
        return survey

    def with_only(rule: Rule) -> Survey:
        return replace(survey, routes=(replace(route, rules=(rule,)),))

    def interest(rule: Rule) -> tuple[bool, int]:
        sections = follow(with_only(rule), facts).sections
        return not (rule.needs or rule.unknown), sum(section.fails for section in sections)

    rule = max(route.rules, key=interest)
    url = example.url_for(survey.entries[0], rule, with_only(rule), facts)
    if url is None:
        return survey
    return replace(with_only(rule), url=url, resolved=request.resolve(url.host))


def _own_addresses(survey: Survey, path: RequestPath) -> list[str]:
    """Return the IPs of the controller's Service, or else the published ones that are not this machine's loopback."""
    of_services = [host for controller in path.controllers for host in controller.addresses]
    published = [host for entry in survey.entries for host in entry.addresses if not is_loopback(host)]
    return [address for host in of_services or published for address in request.resolve(host)]


def _unsent(path: RequestPath, unresolved: Url | None) -> Verdict:
    findings, warnings = by_severity(path.findings)
    if unresolved is not None:
        findings = (Finding("LB208", f"{unresolved.host} does not resolve on this machine"), *findings)
    if not findings:
        return Verdict("UNKNOWN", "no request was sent, because no rule or address is known; probe a URL", (), warnings)
    return Verdict("FAIL", f"no request was sent: {findings[0].text}", findings, warnings)
