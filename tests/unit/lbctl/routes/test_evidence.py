"""`explain` passes a route only with evidence: what can stop its requests is named, or shown as not checked."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from lbctl.analysis.explain.hops import State
from lbctl.analysis.requests.path import follow
from lbctl.routes.model import Listed
from tests.support.lbctl.clusters import ADDRESS, a_service, an_object, endpoints
from tests.unit.lbctl.routes.sites import (
    HOST,
    NODE_IP,
    front,
    gateway,
    http_route,
    ingress,
    ingress_route,
    middleware,
    nginx,
    pod,
    site,
    traefik,
)

URL = f"http://{HOST}"
CRD = "--providers.kubernetescrd"
OLD_GROUP = {"apiVersion": "traefik.containo.us/v1alpha1"}
LOGIN = "http://login.default.svc.cluster.local/verify"
LOGIN_SERVICE = (a_service("login", "", type="ClusterIP"), endpoints("login"))
DEAD_LOGIN = (LOGIN_SERVICE[0], endpoints("login") | {"endpoints": []})
PRIVATE = "10.0.0.0/8,192.0.2.0/24"
REDIRECT = {"filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}]}
HTTPS = (gateway(protocol="HTTPS"), front(ports=[{"port": 443}]))


def version(tag, *flags):
    return pod("traefik", containers=[{"image": f"traefik:{tag}", "args": [CRD, "--entryPoints.web.address=:8080", *flags]}])


V3 = version("v3.7.1")


def annotated(**annotations):
    return ingress(annotations={f"nginx.ingress.kubernetes.io/{k.replace('_', '-')}": v for k, v in annotations.items()})


def using(name, **reference):
    return ingress_route(rule={"middlewares": [{"name": name, **reference}]})


def extended(kind, name):
    filters = [{"type": "ExtensionRef", "extensionRef": {"group": "traefik.io", "kind": kind, "name": name}}]
    return http_route(rule={"filters": filters, "backendRefs": [{"name": "shop", "port": 80}]})


def aged(document, seconds):
    document["metadata"]["creationTimestamp"] = f"{datetime.now(UTC) - timedelta(seconds=seconds):%Y-%m-%dT%H:%M:%SZ}"
    return document


NAMED = {
    "FAIL LB206 Traefik 3 ignores": ["IngressRoute", ingress_route() | OLD_GROUP, V3],
    "FAIL LB206 default/old: Traefik 3": ["IngressRoute", using("old"), middleware("old", compress={}) | OLD_GROUP, V3],
    "FAIL LB206 no reference to team/a": [
        "IngressRoute",
        using("a", namespace="team"),
        middleware("a", "team", compress={}),
        V3,
    ],
    "FAIL LB206 single quotes": ["http://a.b/", ingress_route("Host('a.b')"), V3],
    "FAIL LB206 only Traefik 2": ["IngressRoute", ingress_route("Headers(`a`, `b`)"), V3],
    "FAIL LB206 default/heders does not": ["HTTPRoute", extended("Middleware", "heders"), V3],
    "FAIL LB218 use-proxy-protocol": [URL, *nginx(use_proxy_protocol="true")],
    "WARN LB218 use-proxy-protocol": ["Ingress", *nginx(use_proxy_protocol="true")],
    "FAIL LB219 default/login does not": ["Ingress", *nginx(), annotated(auth_url=LOGIN)],
    "FAIL LB219 no port 9091": ["Ingress", *nginx(global_auth_url="http://login.default:9091/"), *LOGIN_SERVICE],
    "FAIL LB012 default/login has no ready": [
        "IngressRoute",
        using("a"),
        middleware("a", forwardAuth={"address": LOGIN}),
        V3,
        *DEAD_LOGIN,
    ],
    "FAIL LB012 Service default/login": [
        "Ingress",
        *nginx(),
        annotated(auth_url="https://auth.example.com/verify"),
        ingress("auth", host="auth.example.com", to="login"),
        *DEAD_LOGIN,
    ],
    "WARN LB078 may admit everybody": ["Ingress", *nginx(), annotated(whitelist_source_range=PRIVATE)],
    "WARN LB078 may reject everybody": ["Ingress", *nginx(), annotated(allowlist_source_range="203.0.113.0/24")],
    "WARN LB078 rejects 203.0.113.0/24, but may admit": ["Ingress", *nginx(denylist_source_range="203.0.113.0/24")],
    "WARN LB078 cannot tell clients apart": ["Ingress", *nginx(), annotated(allowlist_source_range=NODE_IP)],
    "WARN LB078 Middleware default/lan": [
        "IngressRoute",
        using("secured"),
        middleware("secured", chain={"middlewares": [{"name": "lan"}]}),
        middleware("lan", ipAllowList={"sourceRange": PRIVATE.split(",")}),
        V3,
    ],
    "FAIL LB201 may ignore": ["Ingress", *nginx("--publish-service=default/traefik"), aged(ingress(address=""), 3600)],
    "FAIL LB201 in place of --update-status=false": ["Ingress", *nginx("--update-status=false"), ingress(address="")],
    "FAIL LB202 in place of --publish-status-address=127.0.0.1": [
        "Ingress",
        *nginx("--publish-status-address=127.0.0.1"),
        ingress(address="127.0.0.1"),
    ],
    "FAIL LB202 in place of --providers.kubernetesingress.ingressendpoint.ip=127.0.0.1": [
        "Ingress",
        traefik("--providers.kubernetesIngress.ingressEndpoint.ip=127.0.0.1"),
        ingress(address="127.0.0.1"),
    ],
}
OTHER_CONTROLLER = (
    pod("traefik", containers=[{"image": "envoy"}]),
    an_object("IngressClass", "traefik", "", spec={"controller": "example.org/envoy"}),
)
EGRESS = {"podSelector": {"matchLabels": {"app": "traefik"}}, "policyTypes": ["Egress"], "egress": [{"ports": [{"port": 53}]}]}
NOT_CHECKED = {
    "the annotation auth-secret": ["Ingress", *nginx(), annotated(auth_type="basic", auth_secret="gone")],
    "the annotation configuration-snippet": ["Ingress", *nginx(), annotated(configuration_snippet="return 404;")],
    "the annotation proxy-body-size": ["Ingress", *nginx(), annotated(proxy_body_size="8 MB")],
    "http-snippet in its ConfigMap": ["Ingress", *nginx(http_snippet="deny all;")],
    "ConfigMap default/nginx could not be read": ["Ingress", nginx()[0]],
    "kubernetesingress.crossprovidernamespaces": [
        "Ingress",
        traefik("--providers.kubernetesIngress.crossProviderNamespaces=a"),
    ],
    "kubernetesingress.labelselector": ["Ingress", traefik("--providers.kubernetesingress.labelselector=a=b")],
    "kubernetesingressnginx.watchnamespace": [
        "Ingress",
        ingress(ingressClassName=None, annotations={"kubernetes.io/ingress.class": "nginx"}),
        traefik("--providers.kubernetesingressnginx.watchnamespace=a"),
    ],
    "kubernetesgateway.namespaces": ["HTTPRoute", traefik("--providers.kubernetesgateway.namespaces=a")],
    "kubernetescrd.newoption": ["IngressRoute", ingress_route(), version("3", f"{CRD}.newoption")],
    "kubernetescrd.labelselector": [
        "HTTPRoute",
        extended("Middleware", "a"),
        middleware("a", compress={}),
        version("3", f"{CRD}.labelselector=a=b"),
    ],
    "the settings of this controller": ["Ingress", traefik("--configFile=/traefik.yaml")],
    "no middleware a@kubernetescrd, if this controller": [
        "Ingress",
        *OTHER_CONTROLLER,
        ingress(annotations={"traefik.ingress.kubernetes.io/router.middlewares": "a@kubernetescrd"}),
    ],
    "login does not exist, if this controller": ["Ingress", *OTHER_CONTROLLER, annotated(auth_url=LOGIN)],
    "services.scheme": ["IngressRoute", ingress_route(services=[{"name": "shop", "port": 80, "scheme": "https"}]), V3],
    "tls.options": ["IngressRoute", ingress_route(tls={"options": {"name": "modern"}}), V3],
    "still reads traefik.containo.us": ["IngressRoute", ingress_route() | OLD_GROUP, version("latest")],
    "the syntax of Traefik 2": ["IngressRoute", ingress_route("Host(`a.b`, `c.d`)") | OLD_GROUP, version("2.11")],
    "does not check basicAuth": ["IngressRoute", using("a"), middleware("a", basicAuth={"secret": "gone"}), V3],
    "auth@file is defined outside": ["IngressRoute", using("auth@file"), V3],
    "the filter Other": ["HTTPRoute", extended("Other", "a")],
    "a@file of the entry point web": [
        "IngressRoute",
        ingress_route(),
        version("3", "--entrypoints.web.http.middlewares=a@file"),
    ],
    "the filter RequestRedirect": ["https://app.example.org/", http_route(rule=REDIRECT), *HTTPS],
    "may have expired": ["HTTPRoute", *HTTPS],
    "limits where the controller may connect": ["Ingress", an_object("NetworkPolicy", "out", "default", spec=EGRESS)],
    f"a proxy's request for {HOST}/wiki": ["Ingress", ingress(path="/wiki")],
    "leads to no known Pod": ["Ingress", *nginx(), annotated(auth_url="https://login.example.net/")],
    "admits only 10.0.0.0/8": [
        "Ingress",
        *nginx(),
        annotated(whitelist_source_range=PRIVATE),
        front(externalTrafficPolicy="Local"),
    ],
    "admits only 192.0.2.0/24": [
        "Ingress",
        *nginx(use_forwarded_headers="true"),
        annotated(whitelist_source_range="192.0.2.0/24"),
    ],
}


def unchecked(path):
    return " ".join(hop.text for hop in path.hops if hop.state is State.NOT_TESTED)


@pytest.mark.parametrize("expected", NAMED)
def test_a_cause_is_named(expected):
    status, code, words = expected.split(maxsplit=2)
    path = follow(*site(*NAMED[expected]))
    assert [finding.code for finding in path.findings] == [code]
    assert words in f"{path.findings[0].text} {path.findings[0].remedy}"
    assert path.status == status


@pytest.mark.parametrize("reason", NOT_CHECKED)
def test_what_lbctl_cannot_judge_is_not_checked_and_no_warning(reason):
    path = follow(*site(*NOT_CHECKED[reason]))
    assert reason in unchecked(path)
    assert (path.status, path.findings) == ("PARTIAL", [])


@pytest.mark.parametrize(
    "objects",
    [
        ["Ingress"],
        ["HTTPRoute"],
        ["IngressRoute", using("strip-prefix"), V3],
        ["Ingress", *nginx(), annotated(auth_url=LOGIN, proxy_body_size="8m"), *LOGIN_SERVICE],
    ],
)
def test_a_usual_route_leaves_only_its_application_unchecked(objects):
    survey, facts = site(*objects)
    path = follow(survey, facts)
    (section,) = [section for section in path.sections if section.title == str(survey.routes[0])]
    assert [hop.name for hop in section.hops if hop.state is not State.OK] == ["application"]
    assert path.findings == []


def test_a_certificate_is_not_passed_because_its_secret_exists():
    survey, facts = site("Ingress", ingress(tls=[{"secretName": "shop"}]))
    assert "may have expired" in unchecked(follow(replace(survey, secrets={"default/shop": True}), facts))


def test_objects_that_could_not_be_listed_are_not_checked():
    survey, facts = site("IngressRoute", using("strip-prefix"), V3)
    path = follow(replace(survey, middlewares=None, middleware_objects=(), policies=Listed()), facts)
    assert "Middlewares could not be read" in unchecked(path)
    assert "NetworkPolicies could not be read" in unchecked(path)
    assert path.findings == []


@pytest.mark.parametrize(
    "objects",
    [
        lambda: ["Ingress", *nginx("--publish-service=default/traefik"), aged(ingress(address=""), 10)],
        lambda: ["HTTPRoute", aged(gateway(), 10) | {"status": {}}, http_route(conditions=[])],
    ],
    ids=["Ingress", "Gateway"],
)
def test_a_new_object_without_a_status_is_no_failure(objects):
    path = follow(*site(*objects()))  # Their age counts from now, and not from when pytest collects the test.
    assert (path.status, path.findings) == ("UNKNOWN", [])
    assert any("Try again" in hop.hint for hop in path.hops)


@pytest.mark.parametrize(("resolved", "status"), [(ADDRESS, "FAIL"), ("203.0.113.1", "PARTIAL")])
def test_the_proxy_protocol_is_no_fault_behind_another_proxy(resolved, status):
    assert follow(*site(URL, *nginx(use_proxy_protocol="true"), resolved=(resolved,))).status == status
