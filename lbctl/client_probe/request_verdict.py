"""Compares the answer to a request with what the cluster says about its path, and names the likely cause. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from http.client import responses
from typing import Final

from config.codes import Symptom
from lbctl.analysis.explain.hops import State
from lbctl.analysis.findings import Finding, by_severity
from lbctl.analysis.requests.controller_settings import SETTINGS
from lbctl.analysis.requests.example import WILDCARD_LABEL
from lbctl.analysis.requests.path import RequestPath, Stage
from lbctl.analysis.requests.results import some
from lbctl.client_probe.request import Exchange, Phase
from lbctl.client_probe.verdict import Verdict
from lbctl.routes.model import Survey
from lbctl.routes.url import Url, ip_of

# config/codes.py explains these.
_NO_CONTROLLER: Final = "LB200"
_NO_ADDRESS: Final = "LB201"
_WRONG_ADDRESS: Final = "LB202"
_NO_RULE: Final = "LB203"
_NO_BACKEND: Final = "LB204"
_NOT_ACCEPTED: Final = "LB205"
_BAD_CERTIFICATE: Final = "LB207"
_NAME_LEADS_ELSEWHERE: Final = "LB208"
_POLICY_EXCLUDES: Final = "LB209"
_REQUEST_FAILS: Final = "LB210"
_SERVICE_LACKS_PORT: Final = "LB211"
_EXPECTS_PROXY_HEADER: Final = "LB218"

_RULED_OUT: Final = Symptom.NO_CONNECTION | Symptom.OFF_SUBNET_TIMEOUT
"""By this machine's connection."""
_STATUS_ONLY: Final = frozenset({_NO_ADDRESS, _WRONG_ADDRESS})
"""Findings about the published address, which say nothing about a request that has reached the controller."""
_WARNINGS_THAT_EXPLAIN: Final = {
    404: {_NO_CONTROLLER, _NO_RULE, _NO_BACKEND, _NOT_ACCEPTED},
    502: {_POLICY_EXCLUDES},
    503: {_NO_BACKEND, _POLICY_EXCLUDES},
    504: {_POLICY_EXCLUDES},
}
_PROXY_SENT: Final = "a proxy before the controller sends a PROXY header that the controller does not expect"
_BACKEND_TLS: Final = "the controller and the backend disagree about HTTPS, or the backend's certificate is not trusted"
_GUESSES: Final = {
    400: "plain HTTP reaches an HTTPS port of the controller or the backend, or the application rejects the host or the proxy",
    403: "an allow list rejects this client. With externalTrafficPolicy: Cluster, the controller sees a node's IP instead",
    404: "the application lacks this path, which it gets unchanged without a rewrite, or the controller serves the rule only "
    "on the other of HTTP and HTTPS",
    500: f"the application fails, or {_BACKEND_TLS}",
    502: f"the backend's port is closed or open only on localhost, a firewall between the nodes rejects it, or {_BACKEND_TLS}",
    503: "the application is not ready, or the controller has rejected an annotation",
    504: "the controller cannot reach the backend's Pods, because of the Pod network (CNI), a firewall between the nodes or a "
    "NetworkPolicy, or the application is slow",
}


def outcome(exchange: Exchange) -> str:
    """Return the status with its phrase, or why there is none."""
    if exchange.status is None:
        return exchange.error
    text = f"{exchange.status} {responses.get(exchange.status, '')}".strip()
    location = exchange.headers.get("location")
    return f"{text}, to {location}" if location else text


def unconnected(url: Url, survey: Survey, path: RequestPath, network: Verdict) -> Verdict:
    """Return the verdict of a request without a connection. `network` is that of its IP and port."""
    misdirected = [finding for finding in path.findings if finding.code in {_NAME_LEADS_ELSEWHERE, _SERVICE_LACKS_PORT}]
    if not any(controller.addresses for controller in path.controllers) and survey.entries:
        misdirected += [finding for finding in path.findings if finding.code in _STATUS_ONLY]
    findings = tuple(misdirected) or network.findings
    if not findings:
        return replace(network, status="FAIL", summary=f"{url} got no connection. In a second test, {network.summary}")
    return Verdict("FAIL", f"{url} gets no connection. Likely cause: {findings[0].text}", findings, (), network.skipped)


def judge(
    url: Url, exchange: Exchange, survey: Survey, path: RequestPath, *, made_up: bool, network: Verdict | None = None
) -> Verdict:
    """Return the verdict of a request that got a connection.

    `made_up` says that lbctl chose the URL. `network` is the verdict of its IP and port, whose faults come first: with them,
    the answer may not even be the controller's.
    """
    causes: list[Finding] = []
    if network is not None:
        causes += network.findings
        causes += [replace(warning, advisory=True) for warning in network.warnings]
    causes += _known_causes(exchange, survey, path)
    if exchange.needs_proxy_header and not any(cause.code == _EXPECTS_PROXY_HEADER for cause in causes):
        causes.append(Finding(_EXPECTS_PROXY_HEADER, "the server answers only after a header of the PROXY protocol"))
    unexplained = None
    if all(cause.advisory for cause in causes):
        unexplained = _unexplained(url, exchange, survey, path)
    causes += _certificate(exchange, path)
    if not survey.resolved and not url.host.startswith(f"{WILDCARD_LABEL}."):
        advice = f"Point it at {exchange.address}, in DNS or in the hosts file."
        causes.append(Finding(_NAME_LEADS_ELSEWHERE, f"{url.host} does not resolve on this machine", advice, advisory=made_up))
    findings, warnings = by_severity([unexplained, *causes] if unexplained else causes)
    bypasses_name = bool(survey.resolved) and exchange.address not in survey.resolved
    subject = f"{url}, sent to {exchange.address} instead of {some(survey.resolved)}," if bypasses_name else str(url)
    summary = f"{subject} answers {outcome(exchange)}" if exchange.status else f"{subject} fails: {exchange.error}"
    if not findings:
        return Verdict("WARN" if warnings else "OK", summary, (), warnings)
    if findings[0] is unexplained:
        may_be_normal = made_up and exchange.status == 404 and len(findings) == 1  # Many APIs have nothing at their root.
        return Verdict("UNKNOWN" if may_be_normal else "FAIL", summary, findings, warnings)
    link = ". Likely cause:" if has_failed(exchange) else ", but"
    return Verdict("FAIL", f"{summary}{link} {findings[0].text}", findings, warnings)


def has_failed(exchange: Exchange) -> bool:
    """Return whether a request got no answer, or an error that a healthy application would not send."""
    return exchange.status is None or (exchange.status >= 400 and exchange.status not in {401, 405})


def _symptom(exchange: Exchange) -> int:
    """Return the HTTP status; 0 without one. Our timeout for the response counts as the 504 that the controller would send."""
    if exchange.timed_out and exchange.phase is Phase.RESPONSE:
        return 504
    return exchange.status or 0


def _known_causes(exchange: Exchange, survey: Survey, path: RequestPath) -> Iterator[Finding]:
    """Yield the cluster's findings. Only 2xx refutes one, because a redirect or a login may come before the backend."""
    symptom = _symptom(exchange)
    succeeded = 200 <= symptom < 300
    if not survey.routes and symptom != 404:  # Another kind of route has taken it, or another server.
        return
    for section in path.sections:
        for finding in section.findings:
            if section.stage is Stage.CONNECTION and finding.advisory and finding.is_refuted(_RULED_OUT):
                continue
            if finding.code == _BAD_CERTIFICATE:
                continue  # _certificate() judges certificates, from the real handshake.
            if finding.code == _EXPECTS_PROXY_HEADER:
                if symptom not in {0, 400}:
                    continue  # The controller has understood the request, so a proxy has added the header.
                is_cause = exchange.needs_proxy_header or not finding.advisory
            elif finding.code == _NAME_LEADS_ELSEWHERE:
                is_cause = has_failed(exchange) if exchange.address in survey.resolved else not finding.advisory
            elif succeeded or exchange.phase is Phase.TLS or section.stage is Stage.CONNECTION or finding.code in _STATUS_ONLY:
                is_cause = exchange.phase is Phase.TLS and finding.code == _NOT_ACCEPTED
            else:
                is_cause = not finding.advisory or finding.code in _WARNINGS_THAT_EXPLAIN.get(symptom, ())
            yield replace(finding, advisory=not is_cause)


def _certificate(exchange: Exchange, path: RequestPath) -> Iterator[Finding]:
    problem = exchange.certificate_problem
    missing_secrets = [replace(finding, advisory=False) for finding in path.findings if finding.code == _BAD_CERTIFICATE]
    if exchange.only_untrusted:
        advice = "For a private CA, name its certificate in SSL_CERT_FILE. Otherwise put the whole chain into the Secret."
        yield Finding(_BAD_CERTIFICATE, f"this machine does not trust the certificate: {problem}", advice, advisory=True)
    elif missing_secrets and (problem or exchange.phase is Phase.TLS):
        yield from missing_secrets
    elif problem:
        yield Finding(_BAD_CERTIFICATE, f"clients reject the certificate: {problem}")


def _unexplained(url: Url, exchange: Exchange, survey: Survey, path: RequestPath) -> Finding | None:
    """Return a failure for which the cluster shows no cause, with what to look at."""
    loops = exchange.headers.get("location") in {str(url), url.target} and "set-cookie" not in exchange.headers
    if loops and 300 <= _symptom(exchange) < 400:
        advice = "Usually something behind the end of TLS redirects to HTTPS. Turn that off, or let it trust X-Forwarded-Proto."
        return Finding(_REQUEST_FAILS, "the URL redirects to itself", advice)
    if not has_failed(exchange):
        return None
    backends = [backend for route in survey.routes for backend in route.backends]
    needs = [need for route in survey.routes for rule in route.rules for need in rule.needs]
    guess = _GUESSES.get(_symptom(exchange), "")
    if exchange.status == 502 and _backend_ports_are_open(path):
        guess = f"{_BACKEND_TLS}, the application closes the connection, or a firewall between the nodes rejects it"
    text = "the controller's IP accepts connections, but the request fails"
    if exchange.phase is Phase.TLS:
        text = "the TLS handshake fails"
        guess = f"port {url.port} leads to a plain HTTP port, or there is no certificate for the host"
        if exchange.timed_out:
            guess = "large packets are lost (MTU)"
    elif not _symptom(exchange):
        text = "the connection opens, but no HTTP response comes"
        guess = f"port {url.port} leads to another protocol's port"
    elif not any(exchange.address in controller.addresses for controller in path.controllers):
        text = f"the server at {exchange.address} fails the request"
        if exchange.status == 400 and path.controllers:
            guess = f"{_PROXY_SENT}, {guess}"
    elif _symptom(exchange) in {502, 504} and backends:
        text = f"the controller's IP accepts connections, but no answer comes from backend {some(backends)}"
    elif exchange.status == 404 and needs:
        guess = f"the rule did not match, because it needs its {some(needs)}"
    sentences = _hints(survey, path)
    sentences += [f"{hop.text}." for hop in path.hops if hop.name == SETTINGS]
    if exchange.status == 404 and ip_of(url.host) and not survey.routes:
        guess = "the rules need a host name in the URL"
    if guess:
        sentences.append(f"Guesses: {guess}.")
    log = path.controllers[0].log if path.controllers else "the server's log"
    may_be_intended = 400 < _symptom(exchange) < 500 and exchange.status != 404
    return Finding(_REQUEST_FAILS, text, " ".join((*sentences, f"See {log}.")), advisory=may_be_intended)


def _backend_ports_are_open(path: RequestPath) -> bool:
    hops = [hop for section in path.sections if section.stage is Stage.BACKEND for hop in section.hops if "port" in hop.data]
    return bool(hops) and all(hop.state is State.OK for hop in hops)


def _hints(survey: Survey, path: RequestPath) -> list[str]:
    """Return the hops' hints, except that for a name which does not resolve: judge() makes a finding of that."""
    return [hop.hint for hop in path.hops if hop.hint and (survey.resolved or hop.name != "name")]
