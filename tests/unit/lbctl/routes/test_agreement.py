"""On generated sites, `doctor`, `what-if` and `probe` know what `explain` finds about each route."""

import re
from dataclasses import replace
from random import Random

import pytest

from lbctl.analysis.outages.forecast import forecast
from lbctl.analysis.outages.limits import UNKNOWN, Length
from lbctl.analysis.requests import doctor_check
from lbctl.analysis.requests.path import Stage, follow
from lbctl.client_probe.request import Exchange, Phase
from lbctl.client_probe.request_verdict import judge
from lbctl.facts.model import Environment
from lbctl.routes.survey import of_routes
from lbctl.routes.url import Url
from tests.support.lbctl.clusters import an_object
from tests.support.lbctl.sites import SiteBuilder
from tests.unit.lbctl.routes.sites import (
    gateway,
    gateway_class,
    http_route,
    ingress,
    ingress_class,
    ingress_route,
    middleware,
    parsed_pods,
    pod,
    routing_of,
    with_references,
)

NGINX = "nginx.ingress.kubernetes.io"
ROUTER = "traefik.ingress.kubernetes.io/router"
LOGINS = {name: f"http://{name}.default.svc/verify" for name in ("single-login", "spread-login", "lost-login")}
MIDDLEWARES = [
    *(middleware(name, forwardAuth={"address": address}) for name, address in LOGINS.items()),
    middleware("lan", ipAllowList={"sourceRange": ["192.0.2.0/24"]}),
    middleware("gzip", compress={}),
    middleware("old", group="traefik.containo.us", compress={}),
    middleware("chain", chain={"middlewares": [{"name": "single-login"}]}),
]
NAMES = ["gone", *(document["metadata"]["name"] for document in MIDDLEWARES)]


def a_route(random, name, addresses):
    host = f"{name}.example.com"
    backend = random.choice(("shop", "shop", "shop", "shop", "gone"))
    used = random.sample(NAMES, random.choice((0, 0, 1)))
    kind = random.choice(("nginx", "traefik", "IngressRoute", "HTTPRoute"))
    if kind == "IngressRoute":
        match = random.choice(("Host(`{}`)", "Host(`{}`)", "Host('{}')")).format(host)
        return ingress_route(match, name, to=backend, rule={"middlewares": [{"name": each} for each in used]})
    if kind == "HTTPRoute":
        references = [{"group": "traefik.io", "kind": "Middleware", "name": each} for each in used]
        filters = [{"type": "ExtensionRef", "extensionRef": reference} for reference in references]
        rule = {"filters": filters, "backendRefs": [{"name": backend, "port": 80}]}
        document = http_route(rule=rule, hosts=[host], sectionName=random.choice(("web", "web", "other")))
        document["metadata"]["name"] = name
        return document
    annotations = {f"{ROUTER}.middlewares": f"default-{each}@kubernetescrd" for each in used}
    if kind == "nginx":
        logins = [{f"{NGINX}/auth-url": address} for address in LOGINS.values()]
        annotations = random.choice([{}, {}, {f"{NGINX}/whitelist-source-range": "192.0.2.0/24"}, *logins])
    return ingress(name, host=host, to=backend, address=addresses[kind], annotations=annotations, ingressClassName=kind)


def generated(random):
    """Return the facts, the applications and the survey of two controllers with twelve routes."""
    site = SiteBuilder()
    policy = random.choice(("Local", "Cluster"))
    ports = [{"port": 80, "targetPort": 8080}]
    addresses = {
        name: site.load_balancer(name, selector={"app": name}, policy=policy, ports=ports) for name in ("nginx", "traefik")
    }
    site.service("shop")
    site.service("spread-login")
    site.service("single-login", on=["n2"])
    main = gateway(port=80)
    main["status"]["addresses"] = [{"value": addresses["traefik"]}]
    flags = ["--providers.kubernetescrd", "--providers.kubernetesingress", "--entrypoints.web.address=:80"]
    pods = parsed_pods(
        pod("traefik", containers=[{"image": "traefik:v3", "args": flags}]),
        pod("nginx", containers=[{"image": "ingress-nginx", "args": ["--configmap=default/nginx"]}]),
    )
    documents = [
        *(main, gateway_class(), ingress_class(), *MIDDLEWARES),
        an_object("IngressClass", "nginx", "", spec={"controller": "k8s.io/ingress-nginx"}),
        an_object("ConfigMap", "nginx", "default", data=random.choice(({}, {}, {"use-proxy-protocol": "true"}))),
        *(a_route(random, f"r{number}", addresses) for number in range(12)),
    ]
    routing = routing_of(*documents)
    survey = with_references(of_routes(routing, *routing.routes), *documents)
    applications = replace(site.applications(), ingresses=routing.ingresses, routing=routing, pod_settings=pods, survey=survey)
    return replace(site.facts(), environment=Environment(pods=pods)), applications, survey


@pytest.mark.parametrize("seed", range(10))
def test_the_commands_agree_about_each_route(seed):
    facts, applications, everything = generated(Random(seed))  # noqa: S311 - seeded on purpose
    predicted = forecast(facts, applications)
    rows = {row.subject.name: row for row in predicted.rows}
    (checked,) = doctor_check.results(everything, facts)
    for route in everything.routes:
        survey = replace(everything, routes=(route,), entries=of_routes(everything.routing, route).entries)
        path = follow(survey, facts)
        sections = [section for section in path.sections if section.stage is not Stage.CONNECTION]
        found = {finding for section in sections for finding in section.findings}
        row = rows[route.name]

        in_doctor = {(warning.code, warning.cause) for warning in checked.warnings if warning.service == str(route)}
        assert in_doctor == {(finding.code, finding.text) for finding in found}

        fails = any(section.fails for section in sections)
        assert any(cause.outage == UNKNOWN for cause in row.loss.causes) == fails
        assumed = " ".join(cause.unchecked for cause in row.loss.causes)
        assert set(re.findall(r"LB\d+", assumed)) == {finding.code for finding in found if finding.advisory}
        needs_single_pod = any("single-login" in section.title for section in sections)
        assert (row.loss.outage.length is Length.MINUTES) == needs_single_pod

        (controller,) = path.controllers
        asked = replace(survey, url=Url("http", route.rules[0].host, 80), resolved=tuple(controller.addresses))
        answer = Exchange(controller.addresses[0], Phase.RESPONSE, status=400)
        verdict = judge(asked.url, answer, asked, follow(asked, facts), made_up=False)
        assert found <= {*verdict.findings, *verdict.warnings}


def test_the_generated_sites_have_every_kind_of_cause_and_healthy_routes():
    sites = [generated(Random(seed)) for seed in range(10)]  # noqa: S311 - seeded on purpose
    codes = {warning.code for facts, _, survey in sites for warning in doctor_check.results(survey, facts)[0].warnings}
    assert codes == {"LB078", "LB204", "LB205", "LB206", "LB218", "LB219"}
    rows = [
        row for facts, applications, _ in sites for row in forecast(facts, applications).rows if row.subject.kind != "Service"
    ]
    assert {row.loss.outage.length for row in rows} == {Length.SECONDS, Length.UNKNOWN, Length.MINUTES}
