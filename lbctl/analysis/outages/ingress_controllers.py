"""Finds the ingress controllers that the speakers do not recognize, and whose connections they do not redirect. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from config.lb_class import serves
from lbctl.analysis.doctor.framework import CheckResult
from lbctl.analysis.findings import Finding
from lbctl.analysis.outages.availability import Feature, availability
from lbctl.analysis.planners.prediction import lb_class
from lbctl.facts.model import Facts
from lbctl.routes.controllers import controller_of, pods_of
from lbctl.routes.matching import entries_of
from lbctl.routes.model import Routing
from metallb_py.kube.objects import Service
from speaker.steering.avoidance.ingress.pod_clients import declines, is_ingress_controller
from speaker.steering.avoidance.replaceable.workload_samples import runs_ingress_controller


def is_unrecognized(controller: Service, services: Iterable[Service]) -> bool:
    """Return whether no LoadBalancer Service of a controller's Pods tells the speakers to redirect for them, or not to."""
    siblings = [service for service in services if _has_same_pods(service, controller)]
    return not any(is_ingress_controller(service) or declines(service) for service in (controller, *siblings))


def _has_same_pods(service: Service, controller: Service) -> bool:
    is_neighbor = service.spec.type == "LoadBalancer" and service.metadata.namespace == controller.metadata.namespace
    return is_neighbor and bool(service.spec.selector) and service.spec.selector == controller.spec.selector


def results(routing: Routing, facts: Facts) -> list[CheckResult]:
    """Return the result for `lbctl doctor`; none if redirects are off, or no route is behind one of our Services."""
    if Feature.POD_IP_REDIRECTS not in availability(facts).turned_on:
        return []
    entries = {str(entry): entry for route in routing.routes for entry in entries_of(route, routing)}
    fronts = {service.key: service for entry in entries.values() for service in controller_of(entry, routing, facts).services}
    balanced = [service for service in fronts.values() if service.spec.type == "LoadBalancer"]
    controllers = [service for service in balanced if serves(lb_class(facts), service.spec.load_balancer_class)]
    if not controllers:
        return []
    warnings = []
    for controller in controllers:
        pods = [pod for pod in pods_of(controller, facts) if pod.images]
        is_known_by_pod = any(runs_ingress_controller(pod.images[0], pod.arguments) for pod in pods)
        if not is_known_by_pod and is_unrecognized(controller, facts.visible_services):
            text = f"Service {controller.key} serves routes, but is not known to be an ingress controller"
            warnings.append(Finding("LB099", text, advisory=True))
    return [CheckResult("routes", "the speakers recognize the ingress controllers", (), warnings=tuple(warnings))]
