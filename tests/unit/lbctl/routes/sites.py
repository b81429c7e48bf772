"""A healthy cluster with Traefik, an application, an Ingress and a Gateway. A test replaces or adds objects."""

from dataclasses import replace
from functools import partial

from lbctl.facts.environment import parse_pod
from lbctl.facts.model import Environment
from lbctl.routes import parse
from lbctl.routes.model import Listed, ListOutcome, Routing
from lbctl.routes.survey import of_request, of_routes
from lbctl.routes.url import parse_url
from metallb_py.kube.resources import INGRESSES
from tests.support.lbctl.clusters import (
    ADDRESS,
    a_cluster,
    a_pool,
    a_service,
    an_advertisement,
    an_object,
    announced,
    endpoints,
)

HOST = "shop.example.com"
OTHER_KINDS = ("GRPCRoute", "VirtualService")
NODE_IP = "192.0.2.101"
ACCEPTED = [{"type": "Accepted", "status": "True"}]


def ingress(name="shop", *, host=HOST, path="/", match="Prefix", to="shop", port=80, address=ADDRESS, annotations=None, **spec):
    backend = {"service": {"name": to, "port": {"number" if isinstance(port, int) else "name": port}}}
    rules = [{"host": host, "http": {"paths": [{"path": path, "pathType": match, "backend": backend}]}}]
    status = {"loadBalancer": {"ingress": [{"ip": address}] if address else []}}
    spec = {"ingressClassName": "traefik", "rules": rules} | spec
    return an_object("Ingress", name, "default", metadata={"annotations": annotations}, spec=spec, status=status)


def ingress_class(**metadata):
    return an_object("IngressClass", "traefik", "", metadata=metadata, spec={"controller": "traefik.io/ingress-controller"})


def front(address=ADDRESS, **spec):
    return a_service("traefik", address, **{"selector": {"app": "traefik"}} | spec)


def backend(**spec):
    usual = {"type": "ClusterIP", "clusterIPs": ["10.96.0.2"], "selector": {"app": "shop"}}
    return a_service("shop", "", **usual | spec)


def pod(name, *arguments, **spec):
    spec = {"nodeName": "n1", "containers": [{"image": name, "args": list(arguments)}]} | spec
    return an_object("Pod", name, "default", metadata={"labels": {"app": name}}, spec=spec)


def traefik(*flags, **spec):
    return pod("traefik", "--providers.kubernetesIngress", "--entryPoints.web.address=:8080", *flags, **spec)


def policy(*rules):
    return an_object("NetworkPolicy", "only", "default", spec={"podSelector": {}, "ingress": list(rules)})


def gateway_class(conditions=ACCEPTED):
    spec = {"controllerName": "traefik.io/gateway-controller"}
    return an_object("GatewayClass", "traefik", "", spec=spec, status={"conditions": conditions})


def gateway(class_name="traefik", conditions=ACCEPTED, **listener):
    spec = {"gatewayClassName": class_name, "listeners": [{"name": "web", "port": 8080, "protocol": "HTTP"} | listener]}
    status = {
        "addresses": [{"value": ADDRESS}],
        "conditions": ACCEPTED,
        "listeners": [{"name": "web", "conditions": conditions}],
    }
    return an_object("Gateway", "main", "default", spec=spec, status=status)


def http_route(namespace="default", rule=None, conditions=ACCEPTED, hosts=("app.example.org",), **parent):
    parent = {"name": "main", "namespace": "default"} | parent
    rule = rule or {"backendRefs": [{"name": "shop", "namespace": "default", "port": 80}]}
    spec = {"parentRefs": [parent], "hostnames": list(hosts), "rules": [rule]}
    status = {"parents": [{"parentRef": parent | {"kind": "Gateway"}, "conditions": conditions}]}
    return an_object("HTTPRoute", "app", namespace, metadata={"generation": 2}, spec=spec, status=status)


def matching_header(name):
    rule = {"matches": [{"headers": [{"name": name, "value": HOST}]}], "backendRefs": [{"name": "shop", "port": 80}]}
    return http_route(rule=rule)


def ingress_route(match="Host(`wiki.example.net`)", name="wiki", *, to="shop", services=None, rule=None, **spec):
    routes = [{"match": match, "services": services or [{"name": to, "port": 80}]} | (rule or {})]
    return an_object("IngressRoute", name, "default", spec={"routes": routes} | spec)


def middleware(name, namespace="default", group="traefik.io", **spec):
    return an_object("Middleware", name, namespace, apiVersion=f"{group}/v1alpha1", spec=spec)


def nginx(*flags, **data):
    """Return the objects that make the controller an ingress-nginx, whose ConfigMap has this data."""
    container = {"image": "ingress-nginx", "args": ["--configmap=$(POD_NAMESPACE)/nginx", *flags]}
    settings = {key.replace("_", "-"): value for key, value in data.items()}
    return pod("traefik", containers=[container]), an_object("ConfigMap", "nginx", "default", data=settings)


def listed(documents, kind, reduce=lambda raw: raw):
    of_kind = [INGRESSES.from_mapping(document) for document in documents if document["kind"] == kind]
    return Listed(tuple(map(reduce, of_kind)), ListOutcome.COMPLETE)


def parsed_pods(*documents):
    return listed(documents, "Pod", parse_pod).items


def routing_of(*documents):
    others = [route for kind in OTHER_KINDS for route in listed(documents, kind, partial(parse.other_route, kind))]
    return Routing(
        listed(documents, "Ingress", parse.ingress),
        listed(documents, "IngressClass", parse.controller_class),
        listed(documents, "HTTPRoute", parse.http_route),
        listed(documents, "Gateway", parse.gateway),
        listed(documents, "GatewayClass", parse.controller_class),
        listed(documents, "IngressRoute", parse.ingress_route),
        tuple(filter(None, others)),
    )


def site(subject, *changes, resolved=(ADDRESS,)):
    """Return the survey of a kind of route or of a URL, and the facts."""
    usual = (
        *(a_pool(), an_advertisement(), front(), endpoints("traefik"), announced("n2", "traefik"), traefik()),
        *(backend(), endpoints("shop"), pod("shop"), ingress_class(), ingress(), gateway_class(), gateway(), http_route()),
        middleware("strip-prefix", stripPrefix={"prefixes": ["/a"]}),
    )
    documents = {(document["kind"], document["metadata"]["name"]): document for document in (*usual, *changes)}.values()

    facts = a_cluster(*(document for document in documents if document["kind"] != "Pod"))
    facts = replace(facts, environment=Environment(pods=parsed_pods(*documents)))
    routing = routing_of(*documents)
    if "://" in subject:
        survey = of_request(routing, parse_url(subject), resolved, facts)
    else:
        survey = of_routes(routing, next(route for route in routing.routes if route.kind == subject))
    return with_references(survey, *documents), facts


def with_references(survey, *documents):
    middlewares = listed(documents, "Middleware").items
    return replace(
        survey,
        policies=listed(documents, "NetworkPolicy"),
        grants=listed(documents, "ReferenceGrant"),
        middlewares=frozenset(raw.key for raw in middlewares),
        middleware_objects=middlewares,
        config_maps={raw.key: raw.document["data"] for raw in listed(documents, "ConfigMap")},
    )
