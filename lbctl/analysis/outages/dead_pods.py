"""Predicts for how long requests still go to the Pods of a lost node, for `lbctl what-if`.

Three mechanisms can end that outage. The fastest that applies decides:

1. Endpoint avoidance, a part of traffic steering, redirects the requests to other Pods.
2. Fast failover sets the Pods to not ready ("marks" them), which needs the control plane.
3. Kubernetes notices that the node is gone.

The speakers' own code is run to find out whether the first two apply. A `Weakness` says why a mechanism does not, and how to
change that. A `Cause` is a weakness together with the outage that results. For example, "web has sessionAffinity" rules out
the first mechanism, so the cause has that text, and the time that fast failover needs.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from functools import cached_property
from ipaddress import ip_address
from typing import Final

from msgspec.structs import replace

from config.codes import CODES
from config.model import NodeName, ServiceKey
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.ingress_controllers import is_unrecognized
from lbctl.analysis.outages.limits import Cause, Weakness
from lbctl.analysis.outages.site import Site
from lbctl.analysis.outages.switch import METALLB_WAITS, SERVICELB_WAITS
from metallb_py.kernel.netfilter.flows import Frontend
from speaker import lost_pods
from speaker.decide.failover_scope import ANNOTATION
from speaker.steering.avoidance.endpoint_slices import is_ip, service_endpoints
from speaker.steering.avoidance.redirects import PodRedirects, Redirects
from speaker.steering.avoidance.service_ips import service_redirects
from speaker.steering.avoidance.service_ips.cluster_ips import ClusterIpPlanner

_OPT_IN: Final = f"If its Pods are interchangeable, annotate the Service with {ANNOTATION}=true."
_COVER: Final = "Let fast failover cover the Pods (docs/how-to/failover-and-steering.md#choose-the-pods)."
_RETRY: Final = "Let the ingress controller retry on another Pod."
_UNPUBLISH: Final = "Remove publishNotReadyAddresses, unless the Pods need it to find each other."
_USE_LOCAL: Final = "Set externalTrafficPolicy: Local."


class DeadPods:
    """Predicts the outage of each Service that has a ready Pod on one lost node.

    There is a method for each way in which clients reach the Pods: by external IP, by cluster IP, and by Pod IP.
    """

    def __init__(self, site: Site, node: NodeName) -> None:
        self.services = {key for key in site.services if node in site.ready[key]}
        self._site = site
        self._node = node
        self._features = site.features
        self._is_ours = site.features.no_avoidance not in {METALLB_WAITS, SERVICELB_WAITS}
        self._api_loss = site.api_loss(node)
        self._pod_redirects: dict[NodeName, PodRedirects] = {}

    def of_last_pods(self, key: ServiceKey) -> list[Cause]:
        """Return the cause if the node has all ready Pods of a Service. The other methods assume that a Pod survives."""
        if self._site.ready[key].keys() != {self._node}:
            return []
        pods = self._site.pods_on(self._node, key)
        return [self._site.last_pods.cause(self._name(key), list(pods.values()), self._node, self._api_loss)]

    def by_external_ip(self, key: ServiceKey) -> list[Cause]:
        """Return the causes for the clients of a Service with externalTrafficPolicy Cluster."""
        why_skipped = self._external_redirects.skipped.get(key)
        if any(port.protocol == "SCTP" for port in self._site.services[key].spec.ports or ()):
            why_skipped = "it has an SCTP port"
        if why_skipped and self._is_ours:
            return self._causes(key, self._skipped(key, why_skipped, _USE_LOCAL))
        return self._causes(key, self._features.no_avoidance)

    def by_cluster_ip(self, key: ServiceKey) -> list[Cause]:
        """Return the causes for the clients of a cluster IP."""
        planner = ClusterIpPlanner(self._site.caches, self._site.pod_table.coverage, {self._node})
        redirects = None
        while redirects is None:  # It works in batches, and returns the result after the last.
            redirects = planner.work(self._site.world)
        weakness = None
        if key not in redirects.services:
            left_out = Weakness(f"traffic steering leaves out the cluster IP of {self._name(key)}")
            weakness = self._why_not_marked(key) or left_out
        return self._causes(key, weakness, self._features.no_cluster_ip_redirects or self._why_out_of_scope(key))

    def by_pod_ip(self, key: ServiceKey, port_name: str, controller: ServiceKey) -> list[Cause]:
        """Return the causes for an ingress controller's requests to one port of the backend Service `key`."""
        weakness = None
        survivors = self._site.world.services[controller].ready_nodes.keys() - {self._node}
        if survivors:
            # A speaker redirects for a limited number of client Pods, so the node with the most is the worst case.
            fullest = max(sorted(survivors), key=self._site.ingress_controllers_on.__getitem__)
            weakness = self._why_no_pod_redirect(key, port_name, controller, self._pod_redirects_on(fullest))
        return self._causes(key, weakness, self._features.no_pod_redirects or self._why_out_of_scope(key))

    def _causes(self, key: ServiceKey, *why_not_redirected: Weakness | None) -> list[Cause]:
        """Return a cause for each reason why the requests are not redirected; without any, the time to detect the loss."""
        if not self._is_ours:  # With another load balancer, the limits of our own features do not matter.
            why_not_redirected = (self._features.no_avoidance,)
        weaknesses = [weakness for weakness in why_not_redirected if weakness is not None]
        if not weaknesses:
            return [self._features.detection]
        outage, why_slow = self._outage_without_redirect(key)
        if why_slow is not None and why_slow not in weaknesses:
            first = weaknesses[0]
            weaknesses[0] = Weakness(f"{first.text}, and {why_slow}", first.remedy or why_slow.remedy, service=first.service)
        return [weakness.costs(outage) for weakness in weaknesses]

    def _outage_without_redirect(self, key: ServiceKey) -> tuple[limits.Outage, Weakness | None]:
        """Return how long the Pods stay ready endpoints, and why fast failover does not shorten that, if it does not."""
        if self._site.services[key].spec.publish_not_ready_addresses:
            return limits.UNTIL_REPAIR, Weakness("has publishNotReadyAddresses", _UNPUBLISH, service=self._name(key))
        if self._api_loss is not None:
            return limits.UNTIL_REPAIR, self._api_loss
        if self._node in self._site.api_servers:
            return limits.NODE_NOT_READY_WITH_NEW_LEADER, Weakness(f"{self._node} runs an API server")
        why_not_marked = self._features.no_marks or self._why_out_of_scope(key) or self._why_not_marked(key)
        if why_not_marked:
            return limits.NODE_NOT_READY, why_not_marked
        return limits.MARKED, None

    def _why_out_of_scope(self, key: ServiceKey) -> Weakness | None:
        """Return a weakness if fast failover covers only our LoadBalancer Services, and this Service is another."""
        is_ours = key in self._site.world.services
        return None if is_ours else self._features.narrow_scope

    def _why_not_marked(self, key: ServiceKey) -> Weakness | None:
        """Return why fast failover would leave one of the Pods ready."""
        namespace = self._site.services[key].metadata.namespace
        for name, pod in self._site.pods_on(self._node, key).items():
            candidate = self._failover_candidates.get((namespace, name))
            if candidate is None:
                return Weakness(f"fast failover does not cover {self._name(key)}", _COVER)
            if candidate.objection:
                return Weakness(candidate.objection, _COVER)
            if pod is None:
                return Weakness(f"the Pods of {self._name(key)} could not be read, and may have state")
            if lost_pods.pod_objection(candidate, pod):
                state = "is a StatefulSet" if lost_pods.in_stateful_set(pod) else "has a volume claim"
                return Weakness(state, _OPT_IN, service=self._name(key))
        return None

    def _why_no_pod_redirect(
        self, key: ServiceKey, port_name: str, controller: ServiceKey, redirects: PodRedirects
    ) -> Weakness | None:
        """Return why an ingress controller's connections to one of the Pods would not be redirected."""
        # Clients have redirects only in their own IP families, and use no other.
        versions = {client.version for client, _ in redirects.pairs}
        wanted = {frontend for frontend in self._frontends(key, port_name) if frontend.address.version in versions}
        if controller in redirects.client_services and wanted and wanted <= redirects.backends.keys():
            return None
        pods = self._site.pods_on(self._node, key)
        if why_not_marked := self._why_not_marked(key):
            # Opting in gets a StatefulSet's Pods marked, but never redirected. Marks wait for the control plane.
            is_stateful_set = any(lost_pods.in_stateful_set(pod) for pod in pods.values() if pod is not None)
            opting_in_is_useless = is_stateful_set and self._node in self._site.api_servers
            return dataclasses.replace(why_not_marked, remedy=_RETRY) if opting_in_is_useless else why_not_marked
        service = self._site.services[key]
        if service.is_headless:
            return Weakness("is headless", _RETRY, service=self._name(key))
        is_known = self._site.is_ingress_controller(controller)
        if not is_known and is_unrecognized(self._site.services[controller], self._site.services.values()):
            text = "is not known to be an ingress controller (LB099)"
            return Weakness(text, CODES["LB099"].remedy, service=self._name(controller))
        for name in pods:
            if why_skipped := redirects.skipped.get(f"{service.metadata.namespace}/{name}"):
                return self._skipped(key, why_skipped, _RETRY)
        return Weakness(f"traffic steering does not redirect from {self._name(controller)} to {self._name(key)}", _RETRY)

    def _frontends(self, key: ServiceKey, port_name: str) -> Iterator[Frontend]:
        """Yield the IPs and ports of the lost Pods, for one port of their Service."""
        for endpoint_slice in self._site.caches.slices_of(key):
            numbers = [port.port for port in endpoint_slice.ports or () if port.port and (port.name or "") == port_name]
            for listing in service_endpoints(key, [endpoint_slice], only_on=self._node):
                if listing.ready and is_ip(listing.address):
                    yield from (Frontend(ip_address(listing.address), "tcp", number) for number in numbers)

    def _pod_redirects_on(self, survivor: NodeName) -> PodRedirects:
        """Return the redirects of Pod IPs that the speaker on a surviving node would make."""
        if survivor not in self._pod_redirects:
            planner = self._site.pod_table
            planner.reset()
            self._pod_redirects[survivor] = planner.update(replace(self._site.world, me=survivor), {self._node}, set())
        return self._pod_redirects[survivor]

    @cached_property
    def _external_redirects(self) -> Redirects:
        """The redirects of external IPs that each speaker would make."""
        site = self._site
        by_service = {}
        for key in self.services & site.world.services.keys():
            addresses = site.world.services[key].addresses
            slices = site.caches.slices_of(key)
            redirects = service_redirects.redirects_of(site.services[key], addresses, slices, {self._node})
            if redirects is not None:
                by_service[key] = redirects
        return service_redirects.combine(by_service)

    @cached_property
    def _failover_candidates(self) -> Mapping[tuple[str, str], lost_pods.Candidate]:
        """The node's Pods that fast failover would consider, by namespace and name."""
        slices = [endpoint_slice for key in self.services for endpoint_slice in self._site.caches.slices_of(key)]
        candidates = self._site.pod_table.coverage.candidates(self._node, set(), slices, self._site.world)
        return {(candidate.namespace, candidate.name): candidate for candidate in candidates}

    def _name(self, key: ServiceKey) -> str:
        return self._site.services[key].metadata.name

    def _skipped(self, key: ServiceKey, reason: str, remedy: str) -> Weakness:
        """Turn a speaker's reason such as "it has sessionAffinity" into "web has sessionAffinity"."""
        first_word, _, rest = reason.partition(" ")
        return Weakness(rest, remedy, service=self._name(key)) if first_word == "it" else Weakness(reason, remedy)
