"""lbctl passes no route that the real Traefik does not serve, and fails none that it serves.

Half of the generated routes have one mistake. Traefik, not the generator, says whether a route works. For other routes, set
METALLB_ROUTES_SEEDS="2 3 4".
"""

from __future__ import annotations

import os
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from itertools import cycle
from random import Random

import pytest

from lab.waiting import until
from lbctl.analysis.explain.hops import State
from lbctl.analysis.requests.path import Stage, follow
from lbctl.documents.trees import assign
from lbctl.facts import api
from lbctl.routes import read, survey
from lbctl.routes.url import Url
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import INGRESSES, NAMESPACES, Resource
from tests.integration.lbctl.traefik import DEFAULT, GATEWAY_API, KINDS, LOOPBACK, Traefik, definition
from tests.support.api_servers import define
from tests.support.builders import NAMESPACE

SEEDS = os.environ.get("METALLB_ROUTES_SEEDS", "1").split()
ROUTES = 200
OLD = {
    kind: Resource("traefik.containo.us", "v1alpha1", KINDS[kind].plural, kind, RawObject)
    for kind in ("IngressRoute", "Middleware")
}
ROUTER = "traefik.ingress.kubernetes.io/router"
MIDDLEWARES = {
    "gzip": {"compress": {}},
    "strip": {"stripPrefix": {"prefixes": ["/app"]}},
    "add.prefix": {"addPrefix": {"prefix": "/v1"}},
    "hsts": {"headers": {"stsSeconds": 60, "frameDeny": True, "customResponseHeaders": {"X-A": "b"}}},
    "both": {"chain": {"middlewares": [{"name": "gzip"}, {"name": "strip"}]}},
    "empty": {},
    "two-types": {"compress": {}, "addPrefix": {"prefix": "/a"}},
    "no-prefix": {"addPrefix": {"prefix": ""}},
    "no-headers": {"headers": {}},
    "joined-ranges": {"ipAllowList": {"sourceRange": ["127.0.0.0/8, 10.0.0.0/8"]}},
    "office": {"ipAllowList": {"sourceRange": ["192.0.2.0/24"]}},
    "broken-chain": {"chain": {"middlewares": [{"name": "gzip"}, {"name": "gone"}]}},
    "loop": {"chain": {"middlewares": [{"name": "loop"}]}},
    "password": {"basicAuth": {"secret": "gone"}},
    "plugin": {"plugin": {"geoblock": {"countries": ["CH"]}}},
    "regex": {"replacePathRegex": {"regex": "^/(?!api)(.*)", "replacement": "/$1"}},
    "login": {"forwardAuth": {"address": "http://gone.default.svc.cluster.local/verify"}},
}
GOOD_MIDDLEWARES = ("gzip", "strip", "add.prefix", "hsts", "both")
BAD_MIDDLEWARES = ("gone", "former", *(name for name in MIDDLEWARES if name not in GOOD_MIDDLEWARES))

# A change is a path into the object, and its new value. HOST stands for the route's own host.
PATH = "spec/rules/0/http/paths/0"
RULE = "spec/routes/0"
REFERENCE = "spec/rules/0/backendRefs/0"


def annotated(name, value):
    return "metadata/annotations", {f"{ROUTER}.{name}": value}


def extension(name):
    reference = {"group": "traefik.io", "kind": "Middleware", "name": name}
    return "spec/rules/0/filters", [{"type": "ExtensionRef", "extensionRef": reference}]


def matches(*texts):
    return [(f"{RULE}/match", text) for text in texts]


VARIANTS = {
    "Ingress": [
        *((f"{PATH}/pathType", path_type) for path_type in ("Prefix", "Exact", "ImplementationSpecific")),
        (f"{PATH}/backend/service/port", {"name": "http"}),
        ("spec/ingressClassName", None),
        annotated("entrypoints", "http"),
        annotated("entrypoints", "https,http"),
        annotated("priority", "7"),
        annotated("middlewares", "default-gzip@kubernetescrd,other-shared@kubernetescrd"),
        *(annotated("middlewares", f"default-{name.replace('.', '-')}@kubernetescrd") for name in GOOD_MIDDLEWARES),
    ],
    "HTTPRoute": [
        ("spec/parentRefs/0/sectionName", "web"),
        ("spec/rules/0/matches/0/path/type", "Exact"),
        ("spec/rules/0/matches/0/method", "GET"),
        ("spec/rules/0/filters", [{"type": "URLRewrite", "urlRewrite": {"hostname": "inner.example.com"}}]),
        (
            "spec/rules/0/filters",
            [{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "A", "value": "b"}]}}],
        ),
        *map(extension, ("gzip", "strip", "hsts", "both")),
    ],
    "IngressRoute": [
        *matches(
            'Host("HOST")',
            "host(`HOST`) && PATHPREFIX(`/app`)",
            "Host(`HOST`) &&\n  Path(`/app`)\n",
            "(Host(`www.HOST`) || Host(`HOST`)) && Method(`GET`)",
            "Host( `HOST` )&&(Path(`/a`)||Pathprefix(`/app`))",
        ),
        ("spec/entryPoints", ["http"]),
        (f"{RULE}/priority", 9),
        (f"{RULE}/services/0/port", "http"),
        (f"{RULE}/services/0/passHostHeader", False),
        (f"{RULE}/services/0/sticky", {"cookie": {"name": "a"}}),
        (f"{RULE}/middlewares", [{"name": "gzip", "namespace": "default"}]),
        *((f"{RULE}/middlewares", [{"name": name}]) for name in GOOD_MIDDLEWARES),
    ],
}
MISTAKES = {
    "Ingress": [
        ("spec/ingressClassName", "treafik"),
        (f"{PATH}/backend/service/name", "gone"),
        (f"{PATH}/backend/service/port", {"number": 8080}),
        (f"{PATH}/backend/service/port", {"name": "web"}),
        (f"{PATH}/path", "/app/*"),
        (PATH, {"path": "/app(/|$)(.*)", "pathType": "ImplementationSpecific", "backend": "BACKEND"}),
        *(annotated("entrypoints", names) for names in ("web", "HTTP", "http;https", "http https", "https, http")),
        annotated("priority", "high"),
        annotated("tls", "yes"),
        annotated("entrypoint", "http"),
        annotated("pathmatcher", "Prefix"),
        *(
            annotated("middlewares", names)
            for names in (
                "gzip",
                "default-gzip",
                "gzip@kubernetescrd",
                "default/gzip@kubernetescrd",
                "default_gzip@kubernetescrd",
                "default-add.prefix@kubernetescrd",
                "default-gzip@kubernetes",
                "default-gzip@kubernetesCRD",
                "default-gzip@file",
                "default-gzip@kubernetescrd, default-strip@kubernetescrd",
                "default-gzip@kubernetescrd default-strip@kubernetescrd",
                "default-gzip@kubernetescrd,",
                *(f"default-{name}@kubernetescrd" for name in ("former", "empty", "broken-chain", "login")),
            )
        ),
    ],
    "HTTPRoute": [
        ("spec/parentRefs/0/name", "mian"),
        ("spec/parentRefs/0/namespace", "other"),
        ("spec/parentRefs/0/sectionName", "http"),
        ("spec/parentRefs/0/port", 80),
        ("spec/hostnames", ["HOST.lan"]),
        (f"{REFERENCE}/name", "gone"),
        (f"{REFERENCE}/port", 8080),
        (f"{REFERENCE}/namespace", "other"),
        (f"{REFERENCE}/weight", 0),
        (f"{REFERENCE}/kind", "Deployment"),
        ("spec/rules/0/matches/0/path/value", "/app/*"),
        ("spec/rules/0/matches/0/path", {"type": "RegularExpression", "value": "/app(?!x)"}),
        ("spec/rules/0/matches/0/headers", [{"type": "Exact", "name": "Host", "value": "HOST"}]),
        ("spec/rules/0/filters", [{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "gone"}}}]),
        *map(extension, ("gone", "former", "shared", "two-types", "password", "joined-ranges", "add.prefix")),
    ],
    "IngressRoute": [
        *matches(
            "Host('HOST')",
            "Host(HOST)",
            "Host(`HOST`",
            "Host(`HOST)",
            "Host(`HOST`, `www.HOST`)",
            "Host(`HOST,www.HOST`)",
            "Host(`http://HOST`)",
            "Host(`HOST/app`)",
            "Host:HOST",
            "Hosts(`HOST`)",
            "HostSNI(`HOST`)",
            "HostRegexp(`{name:[a-z]*}.HOST`)",
            "Host(`HOST`) and Path(`/app`)",
            "Host(`HOST`) & Path(`/app`)",
            "Host(`HOST`) Path(`/app`)",
            "Host(`HOST`) &&",
            "Host(`HOST`)\n&& Path(`/app`)",
            "Host(`HOST`) && PathPrefix(`app`)",
            "Host(`HOST`) && pathPrefix(`/app`)",
            "Host(`HOST`) && PathPrefix(`/app`, `/b`)",
            "Host(`HOST`) && PathPrefix(`/app/*`)",
            "Host(`HOST`) && Path(`/{name:[a-z]+}`)",
            "Host(`HOST`) && PathRegexp(`^/(app`)",
            "Host(`HOST`) && !Headers(`A`, `b`)",
            "Host(`HOST`) && (Path(`/app`) || Headers(`A`, `b`))",
            "Host(`HOST`) && (Path(`/app`) || ClientIP(`10.0.0.0/33`))",
        ),
        ("apiVersion", OLD["IngressRoute"].api_version),
        ("metadata/annotations", {"kubernetes.io/ingress.class": "traefik-external"}),
        *(("spec/entryPoints", names) for names in (["web"], ["HTTP"], ["http", "websecure"])),
        ("spec/tls", {"options": {"name": "modern"}}),
        (f"{RULE}/kind", "rule"),
        (f"{RULE}/services/0/name", "gone"),
        (f"{RULE}/services/0/port", 8080),
        (f"{RULE}/services/0/port", "80"),
        (f"{RULE}/services/0/port", None),
        (f"{RULE}/services/0/scheme", "https"),
        (f"{RULE}/services/0/serversTransport", "gone"),
        (f"{RULE}/services/0/kind", "TraefikService"),
        (f"{RULE}/middlewares", [{"name": "shared", "namespace": "other"}]),
        (f"{RULE}/middlewares", [{"name": "default-gzip@kubernetescrd"}]),
        *((f"{RULE}/middlewares", [{"name": name}]) for name in BAD_MIDDLEWARES),
    ],
}
ALWAYS_UNTESTED = {"application", "port 80/TCP", "port"}
"""The hops that are not checked for any route here, because the backends have no Pods, and Traefik is not on port 80."""


def working_route(kind, name):
    """Return a route for /app on its own host, to its own backend."""
    if kind == "Ingress":
        path = {"path": "/app", "pathType": "Prefix", "backend": "BACKEND"}
        spec = {"ingressClassName": "traefik", "rules": [{"host": "HOST", "http": {"paths": [path]}}]}
    elif kind == "HTTPRoute":
        backend = {"group": "", "kind": "Service", "name": name, "port": 80, "weight": 1}
        rule = {"matches": [{"path": {"type": "PathPrefix", "value": "/app"}}], "backendRefs": [backend]}
        spec = {
            "parentRefs": [{"group": GATEWAY_API, "kind": "Gateway", "name": "main"}],
            "hostnames": ["HOST"],
            "rules": [rule],
        }
    else:
        spec = {"routes": [{"kind": "Rule", "match": "Host(`HOST`)", "services": [{"name": name, "port": 80}]}]}
    return {"metadata": DEFAULT, "spec": spec}


def filled(tree, name):
    """Replace the placeholders."""
    if isinstance(tree, dict):
        return {key: filled(value, name) for key, value in tree.items()}
    if isinstance(tree, list):
        return [filled(value, name) for value in tree]
    if tree == "BACKEND":
        return {"service": {"name": name, "port": {"number": 80}}}
    return tree.replace("HOST", f"{name}.example.com") if isinstance(tree, str) else tree


def changes(random):
    """Return a kind and a change for each route: as many different mistakes as half of them can have, and harmless variants."""
    mistakes = [(kind, change) for kind in MISTAKES for change in MISTAKES[kind]]
    variants = [(kind, change) for kind in VARIANTS for change in VARIANTS[kind]]
    random.shuffle(variants)
    harmless = cycle(variants)
    return [*random.sample(mistakes, ROUTES // 2), *(next(harmless) for _ in range(ROUTES // 2))]


async def create(traefik, kind, name, change=None):
    await traefik.backend(name)
    document = working_route(kind, name)
    document = filled(document, name)
    if change is not None:
        keys = [int(key) if key.isdigit() else key for key in change[0].split("/")]
        document = assign(document, keys, change[1])
    document = filled(document, name)
    resource: Resource[RawObject] = OLD[kind] if "apiVersion" in document else KINDS.get(kind, INGRESSES)
    await traefik.cluster.add(resource, name, document["metadata"], spec=document["spec"])


async def surroundings(traefik):
    add = traefik.cluster.add
    await traefik.install()
    await define(traefik.cluster.client, *map(definition, OLD.values()))
    await add(NAMESPACES, "other")
    for name, spec in MIDDLEWARES.items():
        await add(KINDS["Middleware"], name, DEFAULT, spec=spec)
    await add(KINDS["Middleware"], "shared", {"namespace": "other"}, spec={"compress": {}})
    await add(OLD["Middleware"], "former", DEFAULT, spec={"compress": {}})
    listener = {"name": "web", "protocol": "HTTP", "port": traefik.ports["http"], "hostname": "*.example.com"}
    listener["allowedRoutes"] = {"namespaces": {"from": "Same"}}
    await add(KINDS["Gateway"], "main", DEFAULT, spec={"gatewayClassName": "traefik", "listeners": [listener]})


def verdict(of_route, facts):
    """Return what lbctl says behind the controller's Service, which has no speaker here."""
    hops = [
        hop for section in follow(of_route, facts).sections if section.stage is not Stage.CONNECTION for hop in section.hops
    ]
    states = {hop.state for hop in hops if hop.name not in ALWAYS_UNTESTED}
    names = {State.FAIL: "fails", State.WARN: "warns", State.NOT_TESTED: "not checked"}
    return next((name for state, name in names.items() if state in states), "passes")


@pytest.mark.parametrize("seed", SEEDS)
async def test_lbctl_passes_only_what_traefik_serves_and_fails_nothing_that_it_serves(seed, cluster) -> None:
    client = cluster.client
    generated = {f"r{number}": entry for number, entry in enumerate(changes(Random(int(seed))))}  # noqa: S311 - seeded
    markers = {f"z-{kind.lower()}": kind for kind in VARIANTS}

    def url_of(name):
        return Url("http", f"{name}.example.com", traefik.ports["http"], "/app")

    async def has_settled():
        """Each provider loads all its routes at once."""
        return all([await traefik.backend_for(url_of(name)) == name for name in markers])

    async def has_reported():
        routing = await read.routing(client, "default")
        published = [ingress.addresses for ingress in routing.ingresses if ingress.name in served]
        published += [gateway.addresses for gateway in routing.gateways]
        return all(published) and all(route.parents[0].conditions for route in routing.http_routes if route.name in served)

    async with AsyncExitStack() as stack:
        traefik = Traefik(cluster, stack)
        await surroundings(traefik)
        for name, (kind, change) in generated.items():
            await create(traefik, kind, name, change)
        for name, kind in markers.items():
            await create(traefik, kind, name)
        async with traefik.running(f"--providers.kubernetesgateway.statusaddress.ip={LOOPBACK}"):
            await until(has_settled, retry=ConnectionError)
            served = {name for name in generated if await traefik.backend_for(url_of(name)) == name}
            await until(has_reported)
            facts = await survey.with_pods(client, await api.read(client, lb_namespace=NAMESPACE, namespace="default"))
            everything = await survey.of_all(client, await read.routing(client, "default"), facts, "default")
    references = {name: getattr(everything, name) for name in ("policies", "grants", "middlewares", "middleware_objects")}
    results: Counter[tuple[str, str, str]] = Counter()
    wrong = []
    for route in everything.routes:
        if route.name in markers:
            continue
        subjects = {
            "object": survey.of_routes(everything.routing, route),
            "URL": survey.of_request(everything.routing, url_of(route.name), (LOOPBACK,), facts),
        }
        truth = "served" if route.name in served else "dead"
        for subject, of_route in subjects.items():
            said = verdict(replace(of_route, **references), facts)
            results[subject, truth, said] += 1
            if (truth, said) in {("served", "fails"), ("dead", "passes")}:
                wrong.append(f"{generated[route.name]} is {truth}, but as {subject} it {said}")
    print(*sorted(results.items()), sep="\n")  # noqa: T201 - pytest -rP shows it
    assert not wrong, "\n".join(wrong)
    assert results.total() == 2 * ROUTES
    for subject in ("object", "URL"):  # To check nothing is no solution.
        assert results[subject, "served", "passes"] >= 0.45 * ROUTES
        assert results[subject, "dead", "fails"] >= ROUTES // 4


@pytest.mark.parametrize(
    ("option", "is_served", "said"),
    [("allowemptyservices", True, "passes"), ("crossprovidernamespaces=traefik", False, "not checked")],
)
async def test_an_unknown_flag_of_the_provider_leaves_its_routes_not_checked(option, is_served, said, cluster) -> None:
    client = cluster.client

    async def serves(name):
        return await traefik.backend_for(Url("http", f"{name}.example.com", traefik.ports["http"], "/app")) == name

    async def has_settled():
        ingresses = (await read.routing(client, "default")).ingresses
        has_published = all(ingress.addresses for ingress in ingresses)
        return has_published and await serves("z-ingress") and await serves("z-ingressroute")

    async with AsyncExitStack() as stack:
        traefik = Traefik(cluster, stack)
        await surroundings(traefik)
        await create(traefik, "Ingress", "shop", annotated("middlewares", "default-gzip@kubernetescrd"))
        await create(traefik, "Ingress", "z-ingress")
        await create(traefik, "IngressRoute", "z-ingressroute")
        async with traefik.running(f"--providers.kubernetesingress.{option}"):
            await until(has_settled, retry=ConnectionError)
            assert await serves("shop") == is_served
            facts = await survey.with_pods(client, await api.read(client, lb_namespace=NAMESPACE, namespace="default"))
            everything = await survey.of_all(client, await read.routing(client, "default"), facts, "default")
    references = {name: getattr(everything, name) for name in ("policies", "grants", "middlewares", "middleware_objects")}
    (route,) = (route for route in everything.routes if route.name == "shop")
    assert verdict(replace(survey.of_routes(everything.routing, route), **references), facts) == said
