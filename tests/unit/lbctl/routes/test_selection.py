"""Which rule takes a URL. tests/integration/lbctl/test_traefik_routing.py asks the real Traefik."""

import pytest

from lbctl.analysis.requests.path import follow
from lbctl.routes.model import Miss
from lbctl.routes.traefik_rules import alternatives
from tests.support.lbctl.clusters import ADDRESS, a_service, an_object, endpoints
from tests.unit.lbctl.routes.sites import (
    ACCEPTED,
    HOST,
    front,
    gateway,
    http_route,
    ingress,
    ingress_route,
    pod,
    site,
    traefik,
)

URL = f"http://{HOST}"
APP = "app.example.org"
OTHER_IP = "192.0.2.11"
WITH_CRD = traefik("--providers.kubernetescrd")
STRICT = traefik("--providers.kubernetesingress.strictPrefixMatching=true")
WITH_FILE = traefik("--configFile=/traefik.yaml")
OTHER = pod("traefik", containers=[{"image": "ingress-nginx"}])
"""A controller that follows the specifications."""
ROOT = ingress("root", to="root")
WEB_PORTS = [{"name": "http", "port": 80}, {"name": "https", "port": 443}]


def route(name, listener="web", hosts=(APP,), to="", **match):
    rule = {"matches": [match], "backendRefs": [{"name": to or name, "port": 80}]}
    document = http_route(rule=rule, hosts=hosts, sectionName=listener)
    document["metadata"]["name"] = name
    return document


def listeners(*specs):
    document = gateway()
    document["spec"]["listeners"] = list(specs)
    document["status"]["listeners"] = [{"name": spec["name"], "conditions": ACCEPTED} for spec in specs]
    return document


def prefix(path):
    return {"type": "PathPrefix", "value": path}


NARROW = listeners(
    *({"name": name, "port": 8080, "protocol": "HTTP", "hostname": host} for name, host in (("web", ""), ("app", APP)))
)
ON_WEB = http_route(sectionName="web")
CERTAIN = {
    "Traefik compares a prefix as text": ("shop", f"{URL}/api-docs", ingress(path="/api"), ROOT),
    "unless it is strict": ("root", f"{URL}/api-docs", ingress(path="/api"), ROOT, STRICT),
    "others compare segments": ("root", f"{URL}/api-docs", ingress(path="/api"), ROOT, OTHER),
    "and so does an HTTPRoute": ("app", f"http://{APP}/api-docs", route("api", path=prefix("/api"))),
    "an exact path wins": ("exact", f"{URL}/", ingress("exact", match="Exact", to="exact"), OTHER),
    "but in Traefik the longer rule": ("shop", f"{URL}/", ingress("exact", match="Exact", to="exact")),
    "a method wins": ("get", f"http://{APP}/", route("get", method="GET"), OTHER),
    "the host comes before the path": ("app", f"http://{APP}/a", route("any", hosts=(), path=prefix("/a")), OTHER),
    "the narrowest listener wins": ("narrow", f"http://{APP}/", NARROW, ON_WEB, route("narrow", "app", ()), OTHER),
    "a header that is absent": ("app", f"http://{APP}/", route("tenant", headers=[{"name": "X-Tenant"}])),
    "a priority": ("wiki", URL, ingress_route("PathPrefix(`/`)", rule={"priority": 99}), WITH_CRD),
    "a pattern for other hosts": (
        "shop",
        URL,
        ingress_route(r"HostRegexp(`^[a-z0-9-]{1,63}\.dev\.example\.org$`)", to="dev"),
        WITH_CRD,
    ),
    "the controller comes before the host": (
        "all",
        URL,
        ingress(address=OTHER_IP),
        a_service("second", OTHER_IP),
        ingress("all", host="", to="all"),
    ),
}
UNCERTAIN = {
    "decides whether /api matches": (f"{URL}/api-docs", ingress(path="/api"), WITH_FILE),
    "decides whether ^/v[12]": (f"{URL}/v3", ingress_route("PathRegexp(`^/v[12]`)", rule={"priority": 99}), WITH_CRD),
    "Ingress default/root may take it": (URL, ROOT, OTHER),
    "IngressRoute default/wiki may take it": (
        URL,
        ingress_route("ClientIP(`::1`)", to="wiki", rule={"priority": 99}),
        WITH_CRD,
    ),
    "does not evaluate a negation": ("http://a.b/", ingress_route("Host(`a.b`) && !Path(`/c`)"), WITH_CRD),
    "does not evaluate its match": ("http://a.b/", ingress_route("Host(`a.b`) // the shop"), WITH_CRD),
    "query parameter id": ("http://a.b/?id=1", ingress_route("Host(`a.b`) && Query(`id`, `2`)"), WITH_CRD),
    "may not be served": (f"http://{APP}/", NARROW, ON_WEB, OTHER),
    "names this host, so": (f"{URL}/b", ingress(path="/a"), ingress("all", host=""), OTHER),
    "/(.*) of Ingress default/all": (
        f"{URL}/a",
        ingress(path="/a"),
        ingress("all", path="/(.*)", match="Other", to="a"),
        OTHER,
    ),
    "normalize": (f"{URL}/a/../b",),
    "GRPCRoute default/api": (URL, an_object("GRPCRoute", "api", "default", spec={"hostnames": [HOST]})),
}


@pytest.mark.parametrize("name", CERTAIN)
def test_the_rule_that_a_controller_chooses(name):
    expected, *changes = CERTAIN[name]
    survey, _ = site(*changes)
    assert ([route.name for route in survey.routes], survey.doubts, survey.miss) == ([expected], (), None)


@pytest.mark.parametrize("gap", UNCERTAIN)
def test_a_choice_that_is_not_certain_is_a_stated_gap(gap):
    path = follow(*site(*UNCERTAIN[gap]))
    assert any(gap in hop.text for hop in path.hops if hop.state.name in {"NOT_TESTED", "WARN"})


def test_a_proxy_may_bring_a_request_to_another_entry_point():
    objects = (ingress(host=""), ingress_route(f"Host(`{HOST}`)", tls={}, to="wiki"), WITH_CRD)
    assert site(URL, *objects)[0].doubts == ()
    (doubt,) = site(URL, *objects, resolved=("203.0.113.1",))[0].doubts
    assert "IngressRoute default/wiki takes it if a proxy" in doubt


def test_traefiks_redirect_for_all_hosts_is_not_blamed_for_an_unknown_one():
    noop = [{"kind": "TraefikService", "name": "noop@internal"}]
    survey, _ = site("http://typo.example/", ingress_route("HostRegexp(`.+`)", services=noop, tls={}), WITH_CRD)
    assert survey.routes == ()


def test_a_rule_of_another_controller_explains_a_miss():
    survey, _ = site(URL, ingress(address=OTHER_IP), a_service("second", OTHER_IP))
    assert survey.miss is Miss.ADDRESS


@pytest.mark.parametrize("hosts", [(), ("*.example.org",), (APP,)])
def test_a_redirect_on_the_http_listener_is_neither_a_fault_nor_blamed(hosts):
    redirect = http_route(rule={"filters": [{"type": "RequestRedirect"}]}, hosts=hosts, sectionName="http")
    objects = (
        listeners(*(port | {"protocol": port["name"].upper()} for port in WEB_PORTS)),
        redirect,
        route("secure", "https", to="shop"),
        front(ports=WEB_PORTS),
        endpoints("traefik") | {"ports": WEB_PORTS},
    )
    for scheme, name in (("http", "app"), ("https", "secure")):
        survey, facts = site(f"{scheme}://{APP}/", *objects)
        assert (survey.routes[0].name, follow(survey, facts).findings) == (name, [])
    (finding,) = follow(*site("https://ap.example.org/", *objects)).findings
    assert f"there is {APP}" in finding.text or f", {APP}" in finding.text


@pytest.mark.parametrize(
    ("match", "expected"),
    [
        ('Host(`A.b`) || Host(`c.d`) && Path("/e")', ["a.b/", "c.d/e"]),
        ("(Host(`a.b`) ||\n Host(`c.d`)) && PathPrefix(`/x && !y`)", ["a.b/x && !y", "c.d/x && !y"]),
        ("Host(`a.b`, `c.d`)", ["a.b/", "c.d/"]),
        ("Host('a.b')", ["a.b/!"]),
        ("Host(a)", ["a/!"]),
        ("(" * 2000, ["*/!"]),
        ("Host(`\0`)", ["\0/?"]),
        ("HostRegexp(`{name:.+}.a.b`) && Path(`/x/{id}`)", ["*.a.b/x/?"]),
        ("PathPrefix(`/a`) && Path(`/a/b`)", ["*/a?"]),
        *(
            (text, ["*/?"])
            for text in (
                "",
                "Host()",
                "1 + 1",
                "!" * 4000 + "Host(`a`)",
                'Host("\\d")',
                "Host(`a`) if Path(`/b`) else Path(`/c`)",
            )
        ),
        (" && ".join(["(Path(`/a`) || Path(`/b`))"] * 30), ["*/?"]),
    ],
    ids=lambda value: ascii(value)[:40],
)
def test_a_match_is_split_into_its_alternatives(match, expected):
    assert [f"{rule}{'?' if rule.unknown else ''}{'!' if rule.mistake else ''}" for rule in alternatives(match)] == expected


VPN = an_object("IngressClass", "vpn", "", spec={"controller": "example.net/vpn"})


@pytest.mark.parametrize("url", [f"{URL}/cart", "http://shpo.example.com/api"])
@pytest.mark.parametrize("resolved", [(ADDRESS,), ("203.0.113.1",), ()])
@pytest.mark.parametrize("published", [[{"hostname": "private.vpn.example.net"}], []])
def test_the_default_backend_of_another_controller_takes_no_url(url, resolved, published):
    spec = {"ingressClassName": "vpn", "defaultBackend": {"service": {"name": "shop", "port": {"number": 80}}}}
    private = an_object("Ingress", "private", "default", spec=spec, status={"loadBalancer": {"ingress": published}})
    alone = follow(*site(url, ingress(path="/api"), resolved=resolved))
    beside = follow(*site(url, ingress(path="/api"), VPN, private, resolved=resolved))
    assert [finding.code for finding in beside.findings] == ["LB203"]
    assert beside == alone
    if published:
        assert site("http://private.vpn.example.net/", VPN, private, resolved=())[0].routes[0].name == "private"
