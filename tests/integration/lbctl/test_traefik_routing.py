"""lbctl chooses the backend that the real Traefik chooses, or says that it does not know.

Routes and requests are generated. For a wider search, set METALLB_ROUTES_SEEDS="2 3 4" and METALLB_ROUTES_REQUESTS=500.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from contextlib import AsyncExitStack
from itertools import count
from random import Random

import pytest

from lab.waiting import until
from lbctl.facts import api
from lbctl.routes import read, survey
from lbctl.routes.url import Url
from metallb_py.kube.resources import INGRESSES
from tests.integration.lbctl.commands import lbctl
from tests.integration.lbctl.traefik import DEFAULT, GATEWAY_API, KINDS, LOOPBACK, Traefik
from tests.support.builders import NAMESPACE

SEEDS = os.environ.get("METALLB_ROUTES_SEEDS", "1").split()
REQUESTS = int(os.environ.get("METALLB_ROUTES_REQUESTS", "50"))
ROUTES_PER_KIND = 10
HOSTS = ("shop.example.com", "wiki.example.com", "a.b.example.com", "example.org", "app.example.org", "app.example.net")
PATHS = ("/", "/", "/api", "/api/", "/api/v1", "/static")
REQUESTED_PATHS = (*PATHS, "/api-docs", "/api/v1/users", "/api/v10", "/statics", "/API")
ROUTER = "traefik.ingress.kubernetes.io/router"
SETTINGS = (
    ("--entrypoints.https.http.tls=true",),
    ("--providers.kubernetesingress.strictprefixmatching=true", "--entrypoints.http.asdefault=true"),
)
MARKER = "ready.example.net"


class Routes:
    """Creates routes whose rules each have their own backend."""

    def __init__(self, traefik: Traefik, random: Random) -> None:
        self._traefik = traefik
        self._random = random
        self._numbers = count()
        self._prefix = "r"
        self._add = traefik.cluster.add

    async def generate(self) -> None:
        await self._gateway()
        for number in range(ROUTES_PER_KIND):
            await self._random_ingress()
            if number % 2:  # Most HTTPRoutes outrank the other kinds, so they must leave them some requests.
                await self._random_http_route()
            await self._random_ingress_route()
        # Each of Traefik's providers loads all its routes at once. No other route can take the request of one of these.
        self._prefix = "ready"
        await self._ingress(MARKER, "/ingress", "Exact", {f"{ROUTER}.priority": "1000000"})
        await self._http_route([MARKER], [{"path": {"type": "Exact", "value": "/httproute"}}], {})
        await self._ingress_route("Path(`/ingressroute`)", {"priority": 10**6}, {"entryPoints": ["http"]}, name="marker")

    def _name(self) -> str:
        return f"{self._prefix}{next(self._numbers)}"

    def _rarely(self, *options: dict) -> dict:
        return self._random.choice([*options, *[{}] * len(options)])

    async def _gateway(self) -> None:
        ports = self._traefik.ports
        tls = {"mode": "Terminate", "certificateRefs": [{"group": "", "kind": "Secret", "name": "certificate"}]}
        listeners = [
            {"name": "any", "protocol": "HTTP", "port": ports["http"]},
            {"name": "wiki", "protocol": "HTTP", "port": ports["http"], "hostname": "wiki.example.com"},
            {"name": "secure", "protocol": "HTTPS", "port": ports["https"], "hostname": "*.example.com", "tls": tls},
        ]
        listeners = [listener | {"allowedRoutes": {"namespaces": {"from": "Same"}}} for listener in listeners]
        await self._add(KINDS["Gateway"], "main", DEFAULT, spec={"gatewayClassName": "traefik", "listeners": listeners})

    async def _random_ingress(self) -> None:
        choice = self._random.choice
        annotations = self._rarely(
            {f"{ROUTER}.entrypoints": choice(("http", "https"))}, {f"{ROUTER}.tls": "true"}, {f"{ROUTER}.priority": "45"}
        )
        path_type = choice(("Prefix", "Prefix", "Exact", "ImplementationSpecific"))
        await self._ingress(choice((*HOSTS, *HOSTS, "*.example.com", "")), choice(PATHS), path_type, annotations)

    async def _ingress(self, host: str, path: str, path_type: str, annotations: dict[str, str]) -> None:
        name = await self._traefik.backend(self._name())
        paths = [{"path": path, "pathType": path_type, "backend": {"service": {"name": name, "port": {"number": 80}}}}]
        spec = {"ingressClassName": "traefik", "rules": [{"host": host, "http": {"paths": paths}}]}
        await self._add(INGRESSES, name, DEFAULT | {"annotations": annotations}, spec=spec)

    async def _random_http_route(self) -> None:
        random = self._random
        matches = []
        for _ in range(random.randint(1, 2)):
            path = {"type": random.choice(("PathPrefix", "PathPrefix", "Exact")), "value": random.choice(PATHS)}
            header = {"type": "Exact", "name": "X-Tenant", "value": "a"}
            matches.append({"path": path} | self._rarely({"method": random.choice(("GET", "POST"))}, {"headers": [header]}))
        hosts = random.sample((*HOSTS, "*.example.com"), random.choice((0, 1, 1, 1, 2)))
        await self._http_route(
            hosts, matches, random.choice([{}, *({"sectionName": name} for name in ("any", "wiki", "secure"))])
        )

    async def _http_route(self, hosts: list[str], matches: list[dict], section: dict[str, str]) -> None:
        rules = []
        for match in matches:
            backend = {
                "group": "",
                "kind": "Service",
                "name": await self._traefik.backend(self._name()),
                "port": 80,
                "weight": 1,
            }
            rules.append({"matches": [match], "backendRefs": [backend]})
        parent = {"group": GATEWAY_API, "kind": "Gateway", "name": "main"} | section
        await self._add(
            KINDS["HTTPRoute"], self._name(), DEFAULT, spec={"parentRefs": [parent], "hostnames": hosts, "rules": rules}
        )

    async def _random_ingress_route(self) -> None:
        choice = self._random.choice
        host, other = (f"Host(`{name}`)" for name in self._random.sample(HOSTS, 2))
        prefix = f"PathPrefix(`{choice(PATHS)}`)"
        exact = f'Path("{choice(PATHS)}")'
        common = (host, f"{host} && {prefix}", f"({host} || {other}) && {prefix}", f"{host} && ({exact} || {prefix})")
        others = (
            f"{host} || {other} && {exact}",
            f"{host} && Method(`{choice(('GET', 'POST'))}`)",
            f"{host} && Header(`X-Tenant`, `a`)",
            f"{host} && !{prefix}",
            f"{host} && PathRegexp(`^/api/v[0-9]$`)",
            rf"HostRegexp(`^[a-z]+\.example\.com$`) && {exact}",
        )
        spec = self._rarely({"entryPoints": ["http"]}, {"entryPoints": ["https"]}) | self._rarely({"tls": {}})
        await self._ingress_route(choice(choice((common, others))), self._rarely({"priority": choice((5, 45, 20000))}), spec)

    async def _ingress_route(self, match: str, rule: dict, spec: dict, name: str = "") -> None:
        backend = await self._traefik.backend(self._name())
        routes = [{"kind": "Rule", "match": match, "services": [{"name": backend, "port": 80}]} | rule]
        await self._add(KINDS["IngressRoute"], name or backend, DEFAULT, spec={"routes": routes} | spec)


async def compare(traefik: Traefik, random: Random) -> Counter[str]:
    """Send requests, and count those that lbctl was sure of by their kind of route."""
    client = traefik.cluster.client

    async def all_routes_loaded() -> bool:
        markers = [Url("http", MARKER, traefik.ports["http"], path) for path in ("/ingress", "/httproute", "/ingressroute")]
        return all([str(await traefik.backend_for(marker)).startswith("ready") for marker in markers])

    async def published() -> bool:
        return all(ingress.addresses for ingress in await read.ingresses(client, "default"))

    await until(all_routes_loaded, retry=ConnectionError)
    await until(published)
    facts = await survey.with_pods(client, await api.read(client, lb_namespace=NAMESPACE, namespace="default"))
    routing = await read.routing(client, "default")
    results: Counter[str] = Counter()
    wrong = []
    for _ in range(REQUESTS):
        scheme = random.choice(("http", "https"))
        url = Url(scheme, random.choice(HOSTS), traefik.ports[scheme], random.choice(REQUESTED_PATHS))
        chosen = survey.of_request(routing, url, (LOOPBACK,), facts)
        routes = () if chosen.miss else chosen.routes
        if any(chosen.doubts or route.rules[0].unknown for route in routes):
            results["unknown"] += 1
            continue
        results[routes[0].kind if routes else "no rule"] += 1
        predicted = routes[0].backends[0].key.removeprefix("default/") if routes else ""
        actual = await traefik.backend_for(url)
        if predicted != actual:
            rules = [
                (route.kind, rule)
                for route in routing.routes
                for rule in route.rules
                if rule.backends[0].key == f"default/{actual}"
            ]
            wrong.append(f"{url}: lbctl chooses {routes}, but Traefik {actual!r} of {rules}")
    assert not wrong, "\n".join(wrong)
    return results


@pytest.mark.parametrize("seed", SEEDS)
async def test_lbctl_chooses_the_backend_that_traefik_chooses(seed, cluster, capsys) -> None:
    random = Random(int(seed))  # noqa: S311 - seeded on purpose
    results: Counter[str] = Counter()
    async with AsyncExitStack() as stack:
        traefik = Traefik(cluster, stack)
        await traefik.install()
        await Routes(traefik, random).generate()
        for flags in SETTINGS:
            async with traefik.running(*flags):
                results += await compare(traefik, random)
                capsys.readouterr()
                await lbctl("probe", "ingressroute/marker", "-o", "json", "--kubeconfig", str(cluster.server.kubeconfig))
                request = json.loads(capsys.readouterr().out)["request"]
                assert (request["url"], request["status"]) == (f"http://{LOOPBACK}:{traefik.ports['http']}/ingressroute", 200)
    print(dict(results))  # noqa: T201 - pytest -rP shows it
    assert results.keys() >= {"Ingress", "HTTPRoute", "IngressRoute"}
    assert results["unknown"] <= results.total() / 3
