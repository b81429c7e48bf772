"""Every route gets a row in the forecast, and what lbctl cannot follow is unknown."""

from dataclasses import replace

import pytest

from config.rules import INGRESS_CONTROLLER
from lbctl.analysis.outages.forecast import forecast
from lbctl.commands.outage_table import unchecked
from lbctl.commands.what_if import render_forecast
from lbctl.dashboard.view import view
from lbctl.routes.model import ListOutcome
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

CRD = "--providers.kubernetescrd"
WIKI = {"backendRefs": [{"name": "wiki", "port": 80}]}


def cluster(*documents):
    """Return two Traefiks, of which `inside` has one Pod, before `shop` on all nodes and `wiki` with one Pod."""
    site = SiteBuilder()
    address = site.load_balancer("outside", selector={"app": "outside"}, annotations={INGRESS_CONTROLLER: "true"})
    site.load_balancer("inside", selector={"app": "inside"}, on=["n1"])
    site.service("shop")
    site.service("wiki", on=["n2"])
    main = gateway(port=80)
    main["status"]["addresses"] = [{"value": address}]
    flags = {"outside": CRD, "inside": f"{CRD}.ingressclass=inside"}
    pods = [pod(name, containers=[{"image": "traefik:v3", "args": [flag]}]) for name, flag in flags.items()]
    return site.facts(), replace(
        site.applications(), routing=routing_of(main, gateway_class(), *documents), pod_settings=parsed_pods(*pods)
    )


def route_rows(*documents):
    rows = forecast(*cluster(*documents)).rows
    return {str(row.subject): row.loss for row in rows if row.subject.kind != "Service"}


@pytest.mark.parametrize(
    ("route", "outage_s", "because"),
    [
        (http_route(), 1.5, ""),
        (http_route(rule={"filters": [{"type": "RequestRedirect"}]}), 1.5, ""),
        (ingress_route(), 1.5, ""),
        (ingress_route(services=[{"kind": "TraefikService", "name": "api@internal"}]), 1.5, ""),
        (ingress_route("ClientIP(`10.0.0.0/8`)"), 1.5, ""),
        (http_route(rule=WIKI), 300, "wiki has one Pod"),
        (ingress_route(to="wiki"), 300, "wiki has one Pod"),
        (ingress_route(ingressClassName="inside"), 300, "inside has one Pod"),
    ],
)
def test_a_route_includes_its_controller_and_its_backends(route, outage_s, because):
    loss = route_rows(route)[f"{route['kind'].lower()}/{route['metadata']['name']}"]
    assert loss.outage.exceeds(outage_s - 1)
    assert loss.outage.exceeds(2) == bool(because)
    assert because in loss.weakest_link.because


@pytest.mark.parametrize(
    ("route", "because"),
    [
        (http_route(name="gone"), "no IP of this installation"),
        (http_route(rule={"backendRefs": [{"kind": "Backend", "group": "example.org", "name": "s3"}]}), "Backend.example.org"),
        (http_route(kind="ListenerSet"), "ListenerSet default/main"),
        (ingress_route(to="gone"), "leads to no Pod"),
        (ingress_route(services=[{"kind": "TraefikService", "name": "split"}]), "TraefikService default/split"),
        (an_object("GRPCRoute", "api", "default"), "the kind GRPCRoute"),
    ],
)
def test_what_is_not_followed_never_passes(route, because):
    (loss,) = route_rows(route).values()
    assert str(loss.outage) == "unknown"
    assert because in loss.weakest_link.because
    predicted = forecast(*cluster(route))
    only_the_route = replace(predicted, rows=tuple(row for row in predicted.rows if row.subject.kind != "Service"))
    assert render_forecast(only_the_route, 3600, "json") == 2


def test_the_routes_inside_a_mesh_have_no_row():
    parents = {"parentRefs": [{"kind": "Service", "name": "shop"}]}
    istio = an_object("VirtualService", "shop", "default", apiVersion="networking.istio.io/v1", spec={"hosts": ["shop"]})
    assert route_rows(http_route(kind="Service"), an_object("GRPCRoute", "api", "default", spec=parents), istio) == {}


def test_a_kind_that_was_not_listed_is_a_gap_also_in_the_dashboard():
    facts, applications = cluster(http_route())
    assert "httproute/app" in [str(row.subject) for row in view(facts, applications).forecast.rows]
    routing = replace(applications.routing, unlisted={"ingressroutes": ListOutcome.FORBIDDEN})
    shown = view(facts, replace(applications, routing=routing))
    assert shown.forecast.gaps == ("the ingressroutes of all namespaces could not be listed",)
    assert not shown.complete["outages"]


@pytest.mark.parametrize(
    ("middlewares", "outage", "because"),
    [
        ([middleware("login", forwardAuth={"address": "http://wiki.default.svc/"})], "minutes", "wiki has one Pod"),
        ([middleware("login", forwardAuth={"address": "http://shop.default.svc/"})], "up to 1.5 s", ""),
        (
            [middleware("login", forwardAuth={"address": "https://id.example.net/"})],
            "up to 1.5 s",
            "login service at id.example.net",
        ),
        (None, "up to 1.5 s", "the middleware default/login: lbctl cannot read"),
    ],
)
def test_a_route_includes_its_login_service(middlewares, outage, because):
    facts, applications = cluster(ingress_route(rule={"middlewares": [{"name": "login"}]}))
    if middlewares is not None:
        applications = replace(applications, survey=with_references(applications.survey, *middlewares))
    predicted = forecast(facts, applications)
    (row,) = [row for row in predicted.rows if row.subject.kind == "IngressRoute"]
    assert str(row.loss.outage) == outage
    assert because in " ".join((row.because, *unchecked(predicted)))


@pytest.mark.parametrize("address", ["192.0.2.101", "127.0.0.1"])
def test_an_ingress_that_shows_another_address_is_followed_through_its_controllers_service(address):
    site = SiteBuilder()
    site.load_balancer("traefik")
    site.service("shop", on=["n2"], owner="StatefulSet")
    routing = routing_of(ingress_class(), ingress(address=address))
    predicted = forecast(site.facts(), replace(site.applications(), routing=routing, ingresses=routing.ingresses))
    (loss,) = (row.loss for row in predicted.rows if row.subject.kind == "Ingress")
    assert (loss.node, str(loss.outage)) == ("n2", "until repair")
    assert any("clients are assumed" in reason for reason in unchecked(predicted))


def test_a_backend_with_an_empty_namespace_is_in_that_of_its_route():
    (loss,) = route_rows(ingress_route(services=[{"name": "shop", "namespace": "", "port": 80}])).values()
    assert loss.outage.seconds == 1.5
