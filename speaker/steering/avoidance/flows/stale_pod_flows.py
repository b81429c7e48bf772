"""Decides when to delete the conntrack entries that a redirect of a Pod IP has left behind. Pure.

While node c is down, nginx connects to the Pod 10.0.3.7 there, and a redirect sends that connection to 10.0.1.5. The conntrack
entry outlives the rule. So after c has returned, nginx's pooled connection to "10.0.3.7" would still reach 10.0.1.5, for good.

Deleting the entry resets the connection, and nginx opens a new one. That waits until the redirect has ended and the node is
back or deleted. Until then, a new connection would reach no better Pod.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from collections.abc import Set as AbstractSet
from ipaddress import ip_address

import msgspec

from config.model import IPAddress, NodeName, ServiceKey
from metallb_py.kernel.netfilter.flows import Frontend, Translation
from speaker.decide.peer_table import Host, PeerTable
from speaker.decide.world import World
from speaker.steering.avoidance.ending.lost_endpoints import real_node
from speaker.steering.avoidance.endpoint_slices import (
    Caches,
    ServiceEndpoint,
    endpoints_in,
    nodes_in_use,
    non_pod_addresses,
    service_endpoints,
)
from speaker.steering.avoidance.redirects import PodRedirects
from speaker.steering.rule_loading.pod_networks import NetworkSet

type PodFlows = tuple[Frontend, IPAddress]
"""The flows to a port of a lost Pod that were redirected to the replacement with this IP."""


class _LostNode(msgspec.Struct):
    """What is remembered of a failed node until it returns."""

    services: set[ServiceKey] = set()
    """The Services of its Pods. A ready endpoint in one of them shows that the node is back."""
    flows: set[PodFlows] = set()


class StalePodFlows:
    """The flows that redirects of Pod IPs may have left in conntrack. Delete those that are due(), and then forget() them."""

    def __init__(self, caches: Caches) -> None:
        self._caches = caches
        self._redirects = PodRedirects()
        self._by_node: dict[NodeName, _LostNode] = defaultdict(_LostNode)

    @property
    def is_empty(self) -> bool:
        """Whether no redirected flows are left to delete, now or later."""
        return not self._by_node

    def follow(self, redirects: PodRedirects) -> None:
        """Record the current redirects, and remember the flows that they can create."""
        if redirects is self._redirects:
            return
        self._redirects = redirects
        for node, services in redirects.services.items():
            self._by_node[node].services.update(services)
        node_by_lost_ip = {lost_ip: real_node(node) for (_, lost_ip), node in redirects.flows.items()}
        for frontend, backends in redirects.backends.items():
            lost_node = self._by_node[node_by_lost_ip[frontend.address]]
            lost_node.flows.update((frontend, replacement) for replacement, _ in backends)

    def ended(self, ips: AbstractSet[IPAddress]) -> set[PodFlows]:
        """Return the flows to some lost IPs whose redirect has ended, wherever their node is."""
        all_flows = (flows for lost_node in self._by_node.values() for flows in lost_node.flows)
        return self._no_longer_redirected(flows for flows in all_flows if flows[0].address in ips)

    def due(self, world: World, peers: PeerTable) -> set[PodFlows]:
        """Return the flows whose redirect has ended, and whose node is back or deleted."""
        due = set()
        for node, lost_node in self._by_node.items():
            if node not in world.cluster.nodes or self._is_back(node, peers):
                due |= self._no_longer_redirected(lost_node.flows)
        return due

    def forget(self, deleted: Collection[PodFlows]) -> None:
        """Drop the flows that were deleted, unless their redirect has begun again meanwhile."""
        ended = self._no_longer_redirected(deleted)
        for node, lost_node in list(self._by_node.items()):
            lost_node.flows -= ended
            if not lost_node.flows:
                del self._by_node[node]

    def inherit(
        self, translations: Iterable[Translation], world: World, pod_cidrs: Mapping[NodeName, NetworkSet] | None = None
    ) -> None:
        """Remember the flows of a previous speaker's redirects, given all DNAT `translations` in conntrack.

        A translation is from a redirect if it leads from one Pod's port to another Pod of the same Service. An old Pod IP
        is in no Service, so it is recognized by the `pod_cidrs` of its Node.
        """
        by_destination: dict[str, list[Translation]] = defaultdict(list)
        for translation in translations:
            by_destination[translation.address].append(translation)
        # Translations of a Service's or a node's IP are kube-proxy's. Usually there are no others.
        services = map(self._caches.cached_service, self._caches.services_with_slices())
        for address in non_pod_addresses(services, world):
            by_destination.pop(address, None)
        if not by_destination:
            return
        self._inherit_from_old_ips(by_destination, pod_cidrs or {})
        for key in self._caches.services_with_slices():
            slices = self._caches.slices_of(key)
            endpoint_ips = {address for endpoint in endpoints_in(slices) for address in endpoint.addresses}
            if by_destination.keys().isdisjoint(endpoint_ips):
                continue
            for endpoint in service_endpoints(key, slices):
                self._inherit_flows_to(endpoint, by_destination.get(endpoint.address, ()), endpoint_ips)

    def _inherit_from_old_ips(
        self, by_destination: Mapping[str, list[Translation]], pod_cidrs: Mapping[NodeName, NetworkSet]
    ) -> None:
        """Remember the translations from an IP in a Node's Pod CIDR to the same port of any Service's Pod."""
        node_of = {ip: node for ip in by_destination for node, cidrs in pod_cidrs.items() if ip_address(ip) in cidrs}
        if not node_of:
            return
        pod_ports: set[tuple[str, int]] = set()
        for key in self._caches.services_with_slices():
            for endpoint in service_endpoints(key, self._caches.slices_of(key)):
                pod_ports.update((endpoint.address, port) for port in endpoint.ports)
        for ip, node in node_of.items():
            for _, port, replacement in by_destination[ip]:
                if (replacement, port) in pod_ports:
                    self._by_node[node].flows.add((Frontend(ip_address(ip), "tcp", port), ip_address(replacement)))

    def _inherit_flows_to(
        self, endpoint: ServiceEndpoint, translations: Iterable[Translation], endpoint_ips: AbstractSet[str]
    ) -> None:
        """Remember the translations of one endpoint's IP that lead to one of the `endpoint_ips` of its Service."""
        if not endpoint.is_pod or not endpoint.node:
            return
        for lost_ip, port, replacement in translations:
            if port in endpoint.ports and replacement in endpoint_ips:
                lost_node = self._by_node[NodeName(endpoint.node)]
                lost_node.services.add(endpoint.service)
                lost_node.flows.add((Frontend(ip_address(lost_ip), "tcp", port), ip_address(replacement)))

    def _no_longer_redirected(self, flows: Iterable[PodFlows]) -> set[PodFlows]:
        return {(frontend, replacement) for frontend, replacement in flows if frontend not in self._redirects.backends}

    def _is_back(self, node: NodeName, peers: PeerTable) -> bool:
        """Return whether a failed node is up again. If it returns without a speaker, only its ready endpoints show that."""
        if node in peers.watched():  # Its host is being probed.
            return peers[node].host is Host.ANSWERS
        if node in peers.members:
            return True
        return any(node in nodes_in_use(self._caches.slices_of(key)) for key in self._by_node[node].services)
