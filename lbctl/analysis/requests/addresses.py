"""Judges the hops before the ingress controller: what a name resolves to, the published address, and the Service's port."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.planners.prediction import compiled
from lbctl.analysis.requests.controller_flags import Publishing
from lbctl.analysis.requests.results import doubtful, failed, some, too_new, undecided, unread
from lbctl.facts.model import Facts
from lbctl.routes.controllers import Controller, external_addresses, reported_services, services_at, tcp_ports
from lbctl.routes.model import Gateway, Ingress
from lbctl.routes.url import Url, ip_of, is_loopback

ADDRESS: Final = "address"
NAME: Final = "name"


def address(entry: Ingress | Gateway, controller: Controller, facts: Facts) -> Hop:
    """Judge the address in the status of an Ingress or a Gateway."""
    if not entry.addresses:
        return _unpublished(entry, controller, facts)
    shown = some(entry.addresses)
    if not set(entry.addresses).isdisjoint(controller.addresses):
        return Hop(ADDRESS, State.OK, f"{shown}, of Service {controller}")
    if reported := reported_services(entry, facts):
        return Hop(ADDRESS, State.OK, f"{shown}, of Service {some(reported)}")
    first = entry.addresses[0]
    advice = _how_to_publish(entry, controller)
    if is_loopback(first):
        result = doubtful if controller.host_pods else failed
        return result(ADDRESS, "LB202", f"the controller publishes {shown}, which no other machine can reach", advice)
    if ip_of(first) is None:
        return Hop(ADDRESS, State.NOT_TESTED, f"{shown} is a host name, which no known Service has")
    if facts.services is None and facts.controller_plan is None:
        return unread(ADDRESS, "the Services of all namespaces")
    if node := facts.nodes_by_ip.get(first):
        return _node_address(first, node, controller, advice)
    if any(first in service.cluster_ips for service in controller.services):
        return failed(ADDRESS, "LB202", f"{first} is the cluster IP of Service {controller}, not an external IP", advice)
    may_be_intended = isinstance(entry, Gateway) or first in Publishing(controller, entry).addresses
    if may_be_intended and not _is_in_pool(first, facts):
        return Hop(ADDRESS, State.NOT_TESTED, f"{shown} is no Service's IP, so a router or proxy must forward it")
    return failed(ADDRESS, "LB202", f"no Service has {shown}: it is outdated, or set in the controller", advice)


def _unpublished(entry: Ingress | Gateway, controller: Controller, facts: Facts) -> Hop:
    text = "no controller has published an address"
    advice = _how_to_publish(entry, controller)
    source = Publishing(controller, entry).service
    if source and facts.has_read("services", source) and facts.service(source) is None:
        text = f"the controller publishes the address of Service {source}, which does not exist"
    elif entry.is_new and (controller.addresses or controller.host_pods or not controller.services):
        return too_new(ADDRESS, text)
    elif source and any(service.key == source for service in controller.services) and controller.addresses:
        text += f", although it is set to publish that of Service {source}"
        advice = f"The controller may ignore {entry}, or lack a permission. See {controller.log}."
    elif controller.addresses:
        text += f"; requests to {some(controller.addresses)} may work all the same"
        advice += f" If that is set, see {controller.log}."
    elif controller.services and not controller.host_pods:
        text += f", and Service {controller} of type {controller.services[0].spec.type} has no external IP"
    elif not controller.services and not controller.pods:
        advice = f"Check that a controller runs for its class, and read that one's log. {advice}"
    return failed(ADDRESS, "LB201", text, advice)


def _node_address(ip: str, node: str, controller: Controller, advice: str) -> Hop:
    text = f"{ip} is an IP of node {node}"
    if controller.pods is None:
        hint = f"Unless the controller listens on the nodes' own ports, it publishes the wrong address. {advice}"
        return Hop(ADDRESS, State.NOT_TESTED, text, "use a kubeconfig that may list the Pods of all namespaces", hint)
    if listening := [pod for pod in controller.host_pods if pod.node == node]:
        text += f", on whose own ports Pod {listening[0].key} listens. Such an IP does not fail over"
        if controller.addresses:
            text += f"; for one that does, publish {some(controller.addresses)} of Service {controller}"
        return Hop(ADDRESS, State.OK, text)
    # Without an external IP, clients may use a node port. Pods that were not found may listen on the node.
    result = failed if controller.pods and controller.addresses else undecided
    return result(ADDRESS, "LB202", f"{text}: the controller publishes it instead of a LoadBalancer Service's IP", advice)


def _how_to_publish(entry: Ingress | Gateway, controller: Controller) -> str:
    key = controller.services[0].key if controller.services else "NAMESPACE/NAME"
    setting = Publishing(controller, entry).setting(key)
    if not controller.services:
        return f"The controller needs a LoadBalancer Service (see `lbctl services -A`), and must publish its IP{setting}."
    if controller.addresses or controller.services[0].spec.type == "LoadBalancer":
        return f"Let the controller publish the IP of Service {key}{setting}."
    return f"Set spec.type: LoadBalancer on the controller's Service {key}, and let it publish that IP{setting}."


def _is_in_pool(ip: str, facts: Facts) -> bool:
    parsed = ip_of(ip)
    return parsed is not None and any(parsed in pool for pool in compiled(facts).config.pools.values())


def name(url: Url, resolved: Sequence[str], controllers: Sequence[Controller], facts: Facts) -> Hop:
    """Judge where a URL's host leads. An IP outside the cluster may be a router's or a CDN's, so that is no failure."""
    expected = [ip for controller in controllers for ip in controller.addresses]
    advice = f"Point {url.host} at {some(expected)}, in DNS or in the hosts file." if expected else ""
    if not resolved:
        hint = f"Clients may have another resolver. If not: {advice}" if advice else ""
        return Hop(NAME, State.NOT_TESTED, f"{url.host} does not resolve on this machine", hint=hint)
    lead = f"{url.host} resolves to"
    if ip_of(url.host):
        lead = "the URL has"
        advice = f"Use {some(expected)} instead."
    others = [ip for ip in resolved if ip not in expected]
    if not expected or not others:
        return Hop(NAME, State.OK, f"{lead} {some(resolved)}")
    ip = others[0]
    text = f"{lead} {ip}"
    instead = f"but the controller has {some(expected)}"
    if services := services_at(ip, facts):  # It may be a proxy before the controller.
        return doubtful(NAME, "LB208", f"{text} of Service {services[0].key}, {instead}", advice)
    node = facts.nodes_by_ip.get(ip)
    if node and any(controller.listens_on(node, url.port) for controller in controllers):
        return Hop(NAME, State.OK, f"{text} of node {node}, where the controller has port {url.port}")
    if node:
        return doubtful(NAME, "LB208", f"{text} of node {node}, {instead}", advice)
    if facts.services is not None and _is_in_pool(ip, facts):
        return failed(NAME, "LB208", f"{text}, which no Service has, {instead}", advice)
    return Hop(
        NAME, State.NOT_TESTED, f"{text}, {instead}", hint=f"A router or proxy must forward {ip}. If none does: {advice}"
    )


def port(url: Url, resolved: Sequence[str], controller: Controller) -> Iterator[Hop]:
    """Yield a failure if a request goes to the controller's Service, on a port that it lacks."""
    reached = [service for service in controller.services if external_addresses(service)]
    if resolved and set(resolved).isdisjoint(controller.addresses):
        return
    ports = sorted({number for service in reached for number in tcp_ports(service)})
    if reached and url.port not in ports:
        yield failed("port", "LB211", f"Service {controller} has no port {url.port}/TCP; it has {some(ports)}")
