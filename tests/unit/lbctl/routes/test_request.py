"""`lbctl probe` of a request: real servers on loopback, and the verdicts beside what the cluster says."""

import asyncio
import json
import ssl
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime

import pytest
import trustme

from lbctl.__main__ import main
from lbctl.analysis.findings import Finding
from lbctl.analysis.requests.path import Section, Stage, follow
from lbctl.analysis.requests.results import doubtful
from lbctl.client_probe import request_probe
from lbctl.client_probe.request import Exchange, Phase, send
from lbctl.client_probe.request_verdict import judge
from lbctl.client_probe.verdict import Verdict
from lbctl.routes.url import Url
from tests.support.lbctl.clusters import ADDRESS
from tests.unit.lbctl.routes.sites import (
    HOST,
    NODE_IP,
    front,
    ingress,
    matching_header,
    middleware,
    nginx,
    policy,
    site,
    traefik,
)

CRD = "--providers.kubernetescrd"
OK = b"HTTP/1.1 200 OK\r\n\r\n"


@asynccontextmanager
async def serving(answer, context=None):
    """Yield a port, and the requests that it gets. Without an answer, the server waits for the client to give up."""
    requests = []

    async def handle(reader, writer):
        with suppress(OSError):
            if request := await reader.read(4096):
                requests.append(request)
                writer.write(await reader.read() if answer is None else answer)
        writer.close()

    async with await asyncio.start_server(handle, "127.0.0.1", 0, ssl=context) as server:
        yield server.sockets[0].getsockname()[1], requests


@pytest.mark.parametrize(
    ("scheme", "answer", "status", "said"),
    [
        ("http", OK, 0, "answers 200 OK"),
        ("http", b"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n" + OK, 0, "answers 200 OK"),
        ("http", b"HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n", 0, "to /login"),
        ("http", b"HTTP/1.1 308 \r\nLocation: /\r\n\r\n", 1, "redirects to itself"),
        ("http", b"HTTP/1.1 503 \r\n\r\n", 1, "503 Service Unavailable"),
        ("http", b"SSH-2.0\r\n", 1, "not HTTP"),
        ("http", b"", 1, "closes the connection"),
        ("https", OK, 1, "plain HTTP port"),
    ],
)
async def test_a_url_gets_one_request_without_a_cluster(scheme, answer, status, said, tmp_path, capsys):
    async with serving(answer) as (port, requests):
        line = ["probe", f"{scheme}://127.0.0.1:{port}", "--kubeconfig", str(tmp_path / "none"), "--timeout=60", "-o", "json"]
        assert await asyncio.to_thread(main, line) == status
    output = capsys.readouterr().out
    assert said in output
    assert json.loads(output)["warnings"] == []
    assert len([request for request in requests if not request.startswith(b"PROXY")]) == 1
    assert len(requests) == 1 or '"status": null' in output


async def test_a_silent_server_times_out():
    async with serving(None) as (port, _):
        exchange = await asyncio.to_thread(send, Url("http", HOST, port), ["127.0.0.1"], 0.2)
    assert exchange.timed_out


@pytest.mark.parametrize(
    ("name", "details", "trusted", "problem"),
    [
        (HOST, {}, True, ""),
        (HOST, {}, False, "issuer"),
        ("other.example.com", {}, True, "mismatch"),
        ("other.example.com", {}, False, "mismatch"),
        (HOST, {"not_after": datetime(2020, 1, 1, tzinfo=UTC)}, False, "expired"),
        ("a.traefik.default", {"common_name": "TRAEFIK DEFAULT CERT"}, False, "default certificate"),
    ],
)
async def test_a_certificates_problem_is_shown_with_the_status(name, details, trusted, problem, tmp_path, monkeypatch):
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(name, **details).configure_cert(context)
    if trusted:
        authority.cert_pem.write_to_path(tmp_path / "ca.pem")
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    async with serving(OK, context) as (port, requests):
        exchange = await asyncio.to_thread(send, Url("https", HOST, port), ["127.0.0.1"], 60)
    assert exchange.status == 200
    assert problem in exchange.certificate_problem
    assert bool(problem) == bool(exchange.certificate_problem)
    assert exchange.only_untrusted == (problem == "issuer")
    (request,) = requests
    assert f"Host: {HOST}:{port}\r\n".encode() in request


@pytest.mark.parametrize(
    ("status", "change", "expected"),
    [
        (200, ingress(), "OK"),
        (401, ingress(), "OK"),
        (200, ingress(host="other.example.com"), "OK"),
        (404, ingress(host="other.example.com"), "FAIL LB203"),
        (404, ingress(), "UNKNOWN LB210"),
        (308, ingress(to="gone"), "FAIL LB204"),
        (503, ingress(to="gone", address=""), "FAIL LB204"),
        (200, ingress(address=""), "WARN"),
        (504, policy(), "FAIL LB209"),
        (500, policy(), "FAIL LB210"),
    ],
)
def test_a_finding_is_the_cause_only_if_it_fits_the_status(status, change, expected):
    survey, facts = site(f"http://{HOST}", change)
    verdict = judge(survey.url, Exchange(ADDRESS, Phase.RESPONSE, status=status), survey, follow(survey, facts), made_up=True)
    assert [verdict.status, *(finding.code for finding in verdict.findings)] == expected.split()


async def test_an_ingress_is_probed_at_its_controllers_ip_with_the_rule_that_is_broken():
    rules = [*ingress(host="")["spec"]["rules"], *ingress(host="", path="/api", to="gone")["spec"]["rules"]]
    async with serving(b"HTTP/1.1 503 \r\n\r\n") as (port, requests):
        survey, facts = site("Ingress", ingress(rules=rules, address="127.0.0.1"), front("127.0.0.1", ports=[{"port": port}]))
        report = await asyncio.to_thread(request_probe.run, survey, facts, port, 60, None)
    (request,) = requests
    assert request.startswith(b"GET /api ")
    assert [finding.code for finding in report.verdict.findings] == ["LB204"]


@pytest.mark.parametrize(
    ("host", "answer", "said"),
    [
        (HOST, {"status": 502}, "from backend default/shop:80"),
        (HOST, {"timed_out": True}, "from backend default/shop:80"),
        ("app.example.org", {"status": 404}, "header x-tenant"),
    ],
)
def test_a_failure_without_a_known_cause_names_its_hop(host, answer, said):
    survey, facts = site(f"http://{host}", matching_header("X-Tenant"))
    verdict = judge(survey.url, Exchange(ADDRESS, Phase.RESPONSE, **answer), survey, follow(survey, facts), made_up=False)
    (finding,) = verdict.findings
    assert said in f"{finding.text} {finding.remedy}"


@pytest.mark.parametrize(
    ("host", "resolved", "status"), [("lbctl-probe.example.com", (), "OK"), (HOST, (), "WARN"), (HOST, (NODE_IP,), "WARN")]
)
def test_a_name_that_misses_the_controller_is_a_warning_unless_lbctl_made_it_up(host, resolved, status):
    survey, facts = site(f"http://{host}", ingress(host="*.example.com"), resolved=resolved)
    verdict = judge(survey.url, Exchange(ADDRESS, Phase.RESPONSE, status=200), survey, follow(survey, facts), made_up=True)
    assert verdict.status == status
    assert (f"instead of {NODE_IP}" in verdict.summary) == bool(resolved)


@pytest.mark.parametrize("answer", [OK, b"HTTP/1.1 404 \r\n\r\n", b""])
async def test_a_fault_of_the_network_is_the_cause_whatever_answers(answer):
    conflict = Finding("LB071", "2 hosts answer ARP")
    async with serving(answer) as (port, _):
        survey, facts = site("Ingress", ingress(host="", address="127.0.0.1"), front("127.0.0.1", ports=[{"port": port}]))
        network = {("127.0.0.1", port): Verdict("FAIL", "", (conflict,))}
        report = await asyncio.to_thread(request_probe.run, survey, facts, port, 60, lambda *tried: network[tried])
    assert (report.verdict.status, report.verdict.findings) == ("FAIL", (conflict,))


def test_an_answer_does_not_prove_that_the_controller_sent_it():
    survey, facts = site(f"http://{HOST}")
    verdict = judge(survey.url, Exchange(ADDRESS, Phase.RESPONSE, status=404), survey, follow(survey, facts), made_up=False)
    assert [finding.text for finding in verdict.findings] == ["the controller's IP accepts connections, but the request fails"]


@pytest.mark.parametrize(("traffic_policy", "is_named"), [("Cluster", True), ("Local", False)])
@pytest.mark.parametrize("status", [200, 403])
def test_an_allow_list_behind_cluster_is_named_whatever_the_answer(traffic_policy, status, is_named):
    annotations = {"traefik.ingress.kubernetes.io/router.middlewares": "default-office@kubernetescrd"}
    office = middleware("office", ipAllowList={"sourceRange": ["192.0.2.0/24"]})
    objects = (ingress(annotations=annotations), office, traefik(CRD), front(externalTrafficPolicy=traffic_policy))
    survey, facts = site(f"http://{HOST}", *objects)
    verdict = judge(survey.url, Exchange(ADDRESS, Phase.RESPONSE, status=status), survey, follow(survey, facts), made_up=False)
    assert any(warning.code == "LB078" for warning in verdict.warnings) == is_named


@pytest.mark.parametrize(("status", "codes"), [(400, ["LB218"]), (200, [])])
def test_an_answer_decides_whether_the_proxy_protocol_is_a_fault(status, codes):
    survey, facts = site(f"http://{HOST}", *nginx(use_proxy_protocol="true"))
    verdict = judge(survey.url, Exchange(ADDRESS, Phase.RESPONSE, status=status), survey, follow(survey, facts), made_up=False)
    assert [finding.code for finding in (*verdict.findings, *verdict.warnings)] == codes


@pytest.mark.parametrize(("code", "warnings"), [("LB009", []), ("LB089", []), ("LB130", []), ("LB060", ["LB060"])])
def test_an_answer_refutes_the_warnings_that_predict_no_connection(code, warnings):
    survey, facts = site(f"http://{HOST}")
    path = follow(survey, facts)
    warned = Section(Stage.CONNECTION, "Service", (doubtful("node", code, "reported"),))
    path = replace(path, sections=(warned, *path.sections))
    verdict = judge(survey.url, Exchange(ADDRESS, Phase.RESPONSE, status=200), survey, path, made_up=False)
    assert [warning.code for warning in verdict.warnings] == warnings


def test_a_failure_without_a_known_cause_names_the_settings_that_were_not_checked():
    survey, facts = site(f"http://{HOST}", ingress(annotations={"nginx.ingress.kubernetes.io/rewrite-target": "/"}))
    verdict = judge(survey.url, Exchange(ADDRESS, Phase.RESPONSE, status=404), survey, follow(survey, facts), made_up=False)
    assert "the annotation rewrite-target" in verdict.findings[0].remedy
