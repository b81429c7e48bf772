"""Each mistake on the path of a request gets its own cause and no other, and a healthy path gets none."""

from dataclasses import replace

import pytest

from lbctl.analysis.requests.example import url_for
from lbctl.analysis.requests.path import follow
from lbctl.facts.model import Attempt, PodPort
from lbctl.options import CommandError
from lbctl.routes.url import parse_url
from tests.support.lbctl.clusters import ADDRESS, a_service, an_object, announced, endpoints, with_only
from tests.support.lbctl.statuses import controller
from tests.unit.lbctl.routes.sites import (
    ACCEPTED,
    HOST,
    NODE_IP,
    backend,
    front,
    gateway,
    gateway_class,
    http_route,
    ingress,
    ingress_class,
    ingress_route,
    matching_header,
    pod,
    policy,
    site,
    traefik,
)

URL = f"http://{HOST}"
ROUTER = "traefik.ingress.kubernetes.io/router"
PROVIDER = "--providers.kubernetesingress"
NAMED = [{"name": "http", "port": 80}]
FROM_TRAEFIK = {"from": [{"podSelector": {"matchLabels": {"app": "traefik"}}}]}
OPEN_GATEWAY = gateway(allowedRoutes={"namespaces": {"from": "All"}})
GRANT = {
    "from": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "team"}],
    "to": [{"kind": "Service"}],
}
UNRESOLVED = {"type": "ResolvedRefs", "status": "False", "reason": "InvalidKind"}
IS_DEFAULT = {"ingressclass.kubernetes.io/is-default-class": "true"}
NGINX = pod("traefik", containers=[{"image": "ingress-nginx"}])
NGINX_TLS = {"nginx.ingress.kubernetes.io/backend-protocol": "HTTPS"}
NGINX_REDIRECT = {"nginx.ingress.kubernetes.io/permanent-redirect": "https://example.org"}
TRAEFIK_TLS = {"traefik.ingress.kubernetes.io/service.serversscheme": "https"}
NAMED_HTTPS = [{"name": "https", "port": 80}]
WIKI = "http://wiki.example.net"
CRD = "--providers.kubernetesCRD"
WITH_CRD = traefik(CRD)
BOTH = [{"port": 80}, {"name": "https", "port": 443, "targetPort": 8443}]
REDIRECT = ("--entryPoints.secure.address=:8443", "--entryPoints.web.http.redirections.entryPoint.to=:443")

HEALTHY = {
    "plain": ["Ingress"],
    "default class": ["Ingress", ingress(ingressClassName=None), ingress_class(annotations=IS_DEFAULT)],
    "no class": ["Ingress", ingress(ingressClassName=None)],
    "legacy annotation": ["Ingress", ingress(ingressClassName=None, annotations={"kubernetes.io/ingress.class": "old"})],
    "named port": ["Ingress", ingress(port="http"), backend(ports=NAMED), endpoints("shop") | {"ports": NAMED}],
    "unused dead port": ["Ingress", backend(ports=[{"port": 80}, {"name": "admin", "port": 81}])],
    "ExternalName": ["Ingress", backend(type="ExternalName", ports=[]), traefik(f"{PROVIDER}.allowExternalNameServices")],
    "flags overridden": ["Ingress", backend(type="ExternalName"), traefik("--configFile=/traefik.yaml")],
    "resource": ["Ingress", ingress(defaultBackend={"resource": {"kind": "Bucket", "name": "static"}})],
    "hostNetwork": ["Ingress", ingress(address=NODE_IP), traefik(hostNetwork=True), front("", type="ClusterIP")],
    "another load balancer": ["Ingress", front(loadBalancerClass="other")],
    "dead Service on the same IP": ["Ingress", a_service("dns", ports=[{"port": 53}])],
    "watched namespace": ["Ingress", traefik(f"{PROVIDER}.namespaces=a,$(POD_NAMESPACE)")],
    "middleware": [
        "Ingress",
        ingress(annotations={f"{ROUTER}.middlewares": "default-strip-prefix@kubernetescrd, auth@file"}),
        WITH_CRD,
    ],
    "redirect with a dummy backend": ["Ingress", NGINX, ingress(to="none", annotations=NGINX_REDIRECT)],
    "canary": ["Ingress", ingress("new", to="next", annotations={"nginx.ingress.kubernetes.io/canary": "true"})],
    "admitting policy": ["Ingress", policy(FROM_TRAEFIK | {"ports": [{"port": 8080}]})],
    "policy by IP": ["Ingress", policy({"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]})],
    "wildcard": [URL, ingress(host="*.example.com")],
    "exact host first": [URL, ingress("all", host="*.example.com", to="gone")],
    "longest path first": [f"{URL}/api/1", ingress(path="/api/"), ingress("root", to="gone")],
    "pattern": [f"{URL}/api/1", ingress(path="/api(/|$)(.*)", match="ImplementationSpecific"), NGINX],
    "route": ["HTTPRoute"],
    "IngressRoute": ["IngressRoute", ingress_route(entryPoints=["web"]), WITH_CRD],
    "IngressRoute by URL": [WIKI, ingress_route(), WITH_CRD],
    "Traefik with a file": [WIKI, ingress_route(entryPoints=["other"]), traefik("--configFile=/traefik.yaml")],
    "Traefik's dashboard": [
        "IngressRoute",
        ingress_route(services=[{"kind": "TraefikService", "name": "api@internal"}]),
        WITH_CRD,
    ],
    "redirecting entry point": [
        WIKI,
        ingress_route(entryPoints=["secure"], tls={}),
        traefik(CRD, *REDIRECT),
        front(ports=BOTH),
    ],
    "middlewares": [
        "IngressRoute",
        ingress_route(rule={"middlewares": [{"name": "strip-prefix"}, {"name": "a@file"}]}),
        WITH_CRD,
    ],
    "listener's host": ["http://a.b.example.org", http_route(hosts=()), gateway(hostname="*.example.org")],
    "header match": ["HTTPRoute", matching_header("X-Tenant")],
    "redirect": ["HTTPRoute", http_route(rule={"filters": [{"type": "RequestRedirect"}]})],
    "weight 0": ["HTTPRoute", http_route(rule={"backendRefs": [{"name": "shop", "port": 80}, {"name": "gone", "weight": 0}]})],
    "grant": ["HTTPRoute", http_route("team"), OPEN_GATEWAY, an_object("ReferenceGrant", "team", "default", spec=GRANT)],
    "outdated condition": ["HTTPRoute", http_route(conditions=[*ACCEPTED, UNRESOLVED | {"observedGeneration": 1}])],
}
MISTAKES = {
    "FAIL LB012 has the labels app=shop": ["Ingress", endpoints("shop") | {"endpoints": []}],
    "FAIL LB204 default/shpo does not exist": ["Ingress", ingress(to="shpo")],
    "FAIL LB204 no TCP port 81": ["Ingress", ingress(port=81)],
    "FAIL LB204 not its targetPort": ["Ingress", ingress(port=8080)],
    "FAIL LB204 its own namespace": ["Ingress", ingress(to="wiki"), an_object("Service", "wiki", "team")],
    'FAIL LB067 named "www"': ["Ingress", backend(ports=[{"name": "http", "port": 80, "targetPort": "www"}])],
    "FAIL LB200 nginx does not exist": ["Ingress", ingress(ingressClassName="nginx", address="")],
    "WARN LB200 earlier class": ["Ingress", ingress(ingressClassName="nginx")],
    "FAIL LB201 publishedservice set to default/traefik": ["Ingress", ingress(address="")],
    "FAIL LB201 a/b, which does not": [
        "Ingress",
        ingress(address=""),
        traefik(f"{PROVIDER}.ingressendpoint.publishedservice=a/b"),
    ],
    "FAIL LB201 of type NodePort": ["Ingress", ingress(address=""), front("", type="NodePort")],
    "FAIL LB005 198.51.100.1": ["Ingress", ingress(address=""), front("", loadBalancerIP="198.51.100.1")],
    "FAIL LB202 publishedservice set to default/traefik": ["Ingress", ingress(address=NODE_IP)],
    "FAIL LB202 publishes 127.0.0.1": ["Ingress", ingress(address="127.0.0.1")],
    "UNKNOWN LB202 spec.type: LoadBalancer": ["Ingress", ingress(address=NODE_IP), front("", type="NodePort")],
    "UNKNOWN LB202 IP of node n1": ["Ingress", ingress(address=NODE_IP), front(selector={"app": "unknown"})],
    "FAIL LB202 no Service has 203.0.113.1": ["Ingress", ingress(address="203.0.113.1")],
    "FAIL LB202 outdated": ["Ingress", ingress(address="192.0.2.19")],
    "FAIL LB206 only namespace team": ["Ingress", ingress(address=""), traefik(f"{PROVIDER}.namespaces", "team")],
    "FAIL LB206 entry point http": ["Ingress", ingress(annotations={f"{ROUTER}.entrypoints": "http"})],
    "FAIL LB206 no middleware": ["Ingress", ingress(annotations={f"{ROUTER}.middlewares": "strip-prefix@kubernetescrd"})],
    "FAIL LB206 ExternalName": ["Ingress", backend(type="ExternalName")],
    "WARN LB203 the header Host": ["HTTPRoute", matching_header("Host")],
    "WARN LB203 literally": ["Ingress", ingress(path="/*")],
    "WARN LB203 default/old sends": ["Ingress", ingress("old", to="previous")],
    "WARN LB209 default/only": ["Ingress", policy()],
    "WARN LB209 own port": ["Ingress", policy(FROM_TRAEFIK | {"ports": [{"port": 80}]})],
    "UNKNOWN LB203 the host a.shop": [f"http://a.{HOST}", ingress(host="*.example.com")],
    "FAIL LB203 the path /apis": [f"{URL}/apis", ingress(path="/api"), NGINX],
    "FAIL LB203 exactly /": [f"{URL}/cart", ingress(match="Exact")],
    "FAIL LB203 the name in the URL": [f"http://{ADDRESS}"],
    "FAIL LB211 443/TCP": [f"https://{HOST}"],
    "FAIL LB206 reads no IngressRoute": ["IngressRoute", ingress_route()],
    "FAIL LB206 Start it with --providers.kubernetesingress": ["Ingress", pod("traefik", CRD)],
    "FAIL LB206 spec.ingressClassName to edge": ["Ingress", ingress(address=""), traefik(f"{PROVIDER}.ingressClass=edge")],
    "FAIL LB206 of class edge": [WIKI, ingress_route(), traefik(f"{CRD}.ingressClass=edge")],
    "FAIL LB206 only namespace edge": ["IngressRoute", ingress_route(), traefik(f"{CRD}.namespaces=edge")],
    "FAIL LB206 spec.entryPoints": ["IngressRoute", ingress_route(entryPoints=["websecure"]), WITH_CRD],
    "FAIL LB206 not served for HTTP on port 80": [WIKI, ingress_route(tls={}), WITH_CRD],
    "FAIL LB206 default/auth does not": ["IngressRoute", ingress_route(rule={"middlewares": [{"name": "auth"}]}), WITH_CRD],
    "FAIL LB206 allowcrossnamespace": [
        "IngressRoute",
        ingress_route(services=[{"name": "wiki", "namespace": "team", "port": 80}]),
        an_object("Service", "wiki", "team"),
        WITH_CRD,
    ],
    "FAIL LB204 default/wiki does not exist": [WIKI, ingress_route(to="wiki"), WITH_CRD],
    "FAIL LB200 GatewayClass eg": ["HTTPRoute", gateway("eg")],
    "FAIL LB200 has accepted": ["HTTPRoute", gateway_class([]), gateway() | {"status": {}}, http_route(conditions=[])],
    "FAIL LB205 entry point": ["HTTPRoute", gateway(conditions=[UNRESOLVED | {"reason": "PortUnavailable"}])],
    "FAIL LB211 port 9000": ["HTTPRoute", gateway(port=9000)],
    "FAIL LB205 default/mian does not": ["HTTPRoute", http_route(name="mian")],
    "FAIL LB205 listener https": ["HTTPRoute", http_route(sectionName="https")],
    "FAIL LB205 not for app.example.org": ["HTTPRoute", gateway(hostname="*.example.net")],
    "FAIL LB205 allowedRoutes": ["HTTPRoute", http_route("team", {"filters": [{}]})],
    "FAIL LB205 no ReferenceGrant": ["HTTPRoute", http_route("team"), OPEN_GATEWAY],
    "FAIL LB205 upper case": ["HTTPRoute", gateway(protocol="http")],
    "FAIL LB205 InvalidKind": ["HTTPRoute", http_route(conditions=[*ACCEPTED, UNRESOLVED])],
    "FAIL LB205 no HTTP listener": ["http://app.example.org", gateway(protocol="HTTPS")],
}


@pytest.mark.parametrize("name", HEALTHY)
def test_a_healthy_path_has_no_finding_and_no_guess(name):
    path = follow(*site(*HEALTHY[name]))
    assert path.findings == []
    assert [hop.hint for hop in path.hops if hop.hint] == []
    assert path.status == "PARTIAL"


@pytest.mark.parametrize("expected", MISTAKES)
def test_a_mistake_gets_one_cause(expected):
    status, code, words = expected.split(maxsplit=2)
    path = follow(*site(*MISTAKES[expected]))
    assert [finding.code for finding in path.findings] == [code]
    assert words in f"{path.findings[0].text} {path.findings[0].remedy}"
    assert path.status == status


@pytest.mark.parametrize(
    ("resolved", "status"), [((), "PARTIAL"), (("203.0.113.1",), "PARTIAL"), ((NODE_IP,), "WARN"), (("192.0.2.19",), "FAIL")]
)
def test_a_name_fails_only_if_nothing_can_forward_its_ip(resolved, status):
    assert follow(*site(URL, resolved=resolved)).status == status


@pytest.mark.parametrize(
    ("changes", "url"),
    [
        (["Ingress", ingress(tls=[{"hosts": ["*.example.com"]}])], f"https://{HOST}/"),
        (["Ingress", ingress(host="*.example.com", path="/api(/|$)(.*)")], "http://lbctl-probe.example.com/api"),
        (["Ingress", ingress(host="")], f"http://{ADDRESS}/"),
        (["HTTPRoute"], "http://app.example.org/"),
        (["IngressRoute", ingress_route("Host(`a.example`) && PathPrefix(`/b`)"), WITH_CRD], "http://a.example/b"),
    ],
)
def test_the_url_that_probe_chooses(changes, url):
    survey, facts = site(*changes)
    assert str(url_for(survey.entries[0], survey.routes[0].rules[0], survey, facts)) == url


@pytest.mark.parametrize(
    "text", ["ftp://a", "http://", "http://a:x", "http://a:0", "http://[", "http://a b", "http://a/\r\n", "http://u:p@a"]
)
def test_an_invalid_url_is_an_error(text):
    with pytest.raises(CommandError, match="URL"):
        parse_url(text)


@pytest.mark.parametrize(
    ("changes", "setting"),
    [
        (["Ingress"], "serversscheme"),
        (["Ingress", ingress(annotations=NGINX_TLS)], "serversscheme"),
        (["Ingress", NGINX], "backend-protocol"),
        (["Ingress", NGINX, ingress(annotations=NGINX_TLS)], None),
        (["Ingress", backend() | {"metadata": backend()["metadata"] | {"annotations": TRAEFIK_TLS}}], None),
        (["Ingress", backend(ports=NAMED_HTTPS), endpoints("shop") | {"ports": NAMED_HTTPS}], None),
        (["HTTPRoute"], None),
    ],
)
def test_an_https_backend_fails_only_if_the_controller_is_known_to_send_plain_http(changes, setting):
    survey, facts = site(*changes)
    tried = PodPort("80/TCP", "shop", 8080, on_ip=Attempt.ACCEPTED, only_https=True)
    path = follow(survey, replace(facts, pod_ports={"default/shop": (tried,)}))
    assert [finding.code for finding in path.findings] == (["LB212"] if setting else [])
    assert all(setting in finding.remedy for finding in path.findings)


def annotated_https_port(scheme):
    service = backend(ports=NAMED_HTTPS)
    service["metadata"]["annotations"] = dict.fromkeys(TRAEFIK_TLS, scheme) if scheme else {}
    return service, endpoints("shop") | {"ports": NAMED_HTTPS}


@pytest.mark.parametrize(
    ("changes", "fails"),
    [
        (["Ingress"], False),
        (["Ingress", *annotated_https_port("")], True),
        (["Ingress", *annotated_https_port("http")], False),
        (["Ingress", NGINX, *annotated_https_port("")], False),
        (["Ingress", NGINX, ingress(annotations=NGINX_TLS)], True),
        (["HTTPRoute", *annotated_https_port("")], False),
    ],
)
def test_a_plain_backend_fails_only_if_the_controller_is_known_to_use_tls(changes, fails):
    survey, facts = site(*changes)
    tried = PodPort("80/TCP", "shop", 8080, on_ip=Attempt.ACCEPTED, only_http=True)
    path = follow(survey, replace(facts, pod_ports={"default/shop": (tried,)}))
    assert [finding.code for finding in path.findings] == (["LB217"] if fails else [])


def test_a_listener_on_the_services_port_is_told_the_pods_port():
    rejected = gateway(conditions=[UNRESOLVED | {"reason": "PortUnavailable"}], port=80)
    path = follow(*site("HTTPRoute", rejected))
    assert any(hop.hint.startswith("Give listener web port 8080") for hop in path.hops)


def only_at(entry_point):
    """Return a Traefik with an entry point for each scheme, and an Ingress that names one."""
    outer = [{"name": "web", "port": 80}, {"name": "secure", "port": 443}]
    inner = [{"name": "web", "port": 8080}, {"name": "secure", "port": 8443}]
    return (
        traefik("--entryPoints.secure.address=:8443", "--entryPoints.secure.http.tls=true"),
        front(ports=outer),
        endpoints("traefik") | {"ports": inner},
        ingress(annotations={f"{ROUTER}.entrypoints": entry_point}),
    )


@pytest.mark.parametrize(("entry_point", "served", "missed"), [("secure", "https", "http"), ("web", "http", "https")])
def test_an_ingress_is_served_only_with_the_scheme_of_its_entry_point(entry_point, served, missed):
    (finding,) = follow(*site(f"{missed}://{HOST}/", *only_at(entry_point))).findings
    assert f"only at {entry_point}, for {served.upper()}" in finding.text
    assert follow(*site(f"{served}://{HOST}/", *only_at(entry_point))).findings == []
    survey, facts = site("Ingress", *only_at(entry_point))
    assert url_for(survey.entries[0], survey.routes[0].rules[0], survey, facts).scheme == served


def test_a_foreign_ip_that_the_controller_is_told_to_publish_is_no_failure():
    path = follow(*site("Ingress", ingress(address="203.0.113.1"), traefik(f"{PROVIDER}.ingressendpoint.ip=203.0.113.1")))
    assert (path.status, path.findings) == ("UNKNOWN", [])


def test_the_url_of_a_plain_service_needs_no_rule():
    path = follow(*site("http://192.0.2.11/", a_service("wiki", "192.0.2.11"), resolved=("192.0.2.11",)))
    assert path.status == "UNKNOWN"
    assert "lbctl explain default/wiki" in path.findings[0].remedy


def test_the_daemons_name_the_service_that_the_user_may_not_read():
    survey, facts = site("Ingress", announced("n2"))
    facts = with_only(replace(facts, services=None, slices=None), [controller(addresses=[ADDRESS])])
    path = follow(survey, facts)
    assert (path.sections[0].title, path.status) == ("Service default/web", "PARTIAL")
