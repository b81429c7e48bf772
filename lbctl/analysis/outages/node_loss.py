"""Collects the causes for which the loss of one node makes requests fail."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from config.model import NodeName, ServiceKey
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.dead_pods import DeadPods
from lbctl.analysis.outages.limits import Cause
from lbctl.analysis.outages.site import Site
from lbctl.analysis.outages.takeover import Announcers, Takeovers
from lbctl.output.shell import pasteable
from lbctl.routes.model import Backend, Route
from speaker.decide import sharing
from speaker.decide.world import Service, TrafficPolicy
from speaker.lost_pods import DNS_PORT

_OFF_LINK: Final = Cause(
    limits.UNKNOWN,
    "failover is not checked for an IP outside the nodes' subnets (LB009)",
    "Route the IP to the nodes' link, and connect from a client. A route to one node cannot fail over.",
)


class NodeLoss:
    """The loss of one node. `successors` has the new announcers of the Services that it announced."""

    def __init__(self, site: Site, takeovers: Takeovers, node: NodeName) -> None:
        self.node = node
        self.successors = takeovers.after_loss(node, loses_api=site.api_loss(node) is not None)
        self._site = site
        self._announcers = takeovers.now
        self._withdrawals = dict(takeovers.withdrawals(node))
        self._pods = DeadPods(site, node)

    def of_service(self, key: ServiceKey) -> list[Cause]:
        """Return the causes for the external clients of a LoadBalancer Service."""
        if not self._announcers[key].nodes:
            return [Cause(limits.UNKNOWN, "is not announced now", "See `lbctl status`.", service=key)]
        service = self._site.world.services[key]
        node_serves = key in self._pods.services or service.policy is TrafficPolicy.CLUSTER
        if self._site.features.no_takeover and node_serves:
            return [self._site.features.no_takeover]
        if last_pods := self._pods.of_last_pods(key):
            return last_pods
        causes: list[Cause] = []
        if key in self._site.off_link:
            causes.append(_OFF_LINK)
        if key in self.successors:
            causes += self._of_takeover(service, self._announcers[key], self.successors[key])
        if key in self._pods.services and service.policy is TrafficPolicy.CLUSTER:
            causes += self._pods.by_external_ip(key)
        is_forwarded_to = not self._site.forwarded_ips[self.node].isdisjoint(service.addresses)
        if self._site.features.steers and (causes or is_forwarded_to):
            causes += self._of_forwarding(service, is_forwarded_to=is_forwarded_to)
        return causes

    def of_ingress(self, ingress: Route, controllers: Sequence[ServiceKey]) -> list[Cause]:
        """Return the causes for the clients of an Ingress or another route, given the Services of its controller."""
        remedy = f"Run {pasteable('lbctl explain {}/NAME', ingress.kind.lower())}."
        if not controllers:
            return [Cause(limits.UNKNOWN, "it has no IP of this installation, or its controller is down", remedy)]
        causes = []
        for controller in controllers:
            causes += [replace(cause, of_controller=True) for cause in self.of_service(controller)]
            for backend in ingress.backends:
                if backend.kind == "Service":
                    causes += self._of_backend(backend, controller, remedy)
        return causes

    def of_cluster_ip(self, key: ServiceKey) -> list[Cause]:
        """Return the causes for the Pods that use a cluster IP."""
        if not self._site.ready[key]:
            return [Cause(limits.UNKNOWN, f"Service {key} has no ready Pod now")]
        stays_on_node = self._site.services[key].spec.internal_traffic_policy == "Local"
        if key not in self._pods.services or stays_on_node:
            return []
        return self._pods.of_last_pods(key) or self._pods.by_cluster_ip(key)

    def _of_backend(self, backend: Backend, controller: ServiceKey, remedy: str) -> list[Cause]:
        key = ServiceKey(backend.key)
        service = self._site.services.get(key)
        if service is not None and service.spec.type == "ExternalName":
            return [Cause(limits.NO_OUTAGE, unchecked="backends of type ExternalName: lbctl does not follow their names")]
        ports = () if service is None else service.spec.ports
        names = [port.name for port in ports or () if backend.port in {port.port, port.name} and port.protocol == "TCP"]
        if not names or not self._site.ready[key]:
            return [Cause(limits.UNKNOWN, f"the backend {backend} leads to no Pod now", remedy)]
        if key not in self._pods.services:
            return []
        return self._pods.of_last_pods(key) or self._pods.by_pod_ip(key, names[0], controller)

    def _of_takeover(self, service: Service, before: Announcers, after: Announcers) -> Iterator[Cause]:
        features = self._site.features
        loses_layer2 = before.layer2 is not None and after.layer2 is None
        loses_all_routers = bool(before.bgp) and not after.bgp
        if loses_layer2 or loses_all_routers:
            yield self._without_successor(service)
        for peer, nodes in before.bgp.items():
            if self.node in nodes:
                yield self._site.outbidding.shorten(self._withdrawals[peer], service.key, peer, after.bgp, features)
        yield features.detection
        if not after.advertisers <= before.advertisers:
            name = self._site.services[service.key].metadata.name
            yield Cause(limits.PATIENT_DETECTION, f"another node waits out a pause before it advertises {name}")
        needs_new_announcer = before.layer2 == self.node or not after.nodes <= before.nodes
        if features.slow_election and needs_new_announcer:
            yield features.slow_election

    def _without_successor(self, service: Service) -> Cause:
        name = self._site.services[service.key].metadata.name
        if service.different_pods and sharing.is_shared(service, self._site.world):
            because = f"no other node can announce {name} with the Services that share its IP"
            return Cause(limits.UNTIL_REPAIR, because, "Give these Services separate IPs.")
        remedy = "Let a second node announce the IP: check maintenance, nodeSelectors, interfaces and BGP sessions."
        return Cause(limits.UNTIL_REPAIR, f"no other node can announce {name}", remedy)

    def _of_forwarding(self, service: Service, *, is_forwarded_to: bool) -> Iterator[Cause]:
        name = self._site.services[service.key].metadata.name
        has_udp_flows = any(port != DNS_PORT for port in service.udp_ports)
        yield self._site.features.detection
        is_layer2 = self._announcers[service.key].layer2 is not None
        is_outbid = service.key in self._site.outbidding.services
        if service.direct_return and not is_outbid:
            yield Cause(limits.FORWARDED, "has direct server return", service=name)
        elif has_udp_flows and (is_outbid or is_layer2 or is_forwarded_to):
            yield Cause(limits.FORWARDED, "has a UDP port", service=name)
