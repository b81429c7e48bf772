"""Chooses the healthy Pods that take the connections to each port of a *lost Pod*, which is a Pod on an avoided node. Pure.

An ingress controller that connects to a Pod's IP does not say which Service it means, and may route by version within one.
So a replacement must be of the same workload, and ready in *every* Service that lists that port of the lost Pod.
For port 8080 of the lost Pod shop-v1-c:

    Pod          ready in the Services   a replacement?
    shop-v1-c    shop, preview           it is the lost Pod
    shop-v1-a    shop, preview           yes
    shop-v1-b    shop                    no, because the client may mean preview
    shop-v2-a    shop, preview           no, because the client may mean v1

Only TCP is redirected. A UDP flow would stay with its replacement as long as the client sends, even after that Pod has gone.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import islice
from typing import Final, NamedTuple

from config.model import IPAddress, NodeName, ServiceKey
from metallb_py.kernel.netfilter.flows import Client, Frontend
from metallb_py.kube.objects import EndpointSlice
from speaker.lost_pods import Candidate
from speaker.steering.avoidance.ending.lost_endpoints import is_former, real_node
from speaker.steering.avoidance.ending.redirect_expiry import Expired
from speaker.steering.avoidance.endpoint_slices import is_ip, parse_ip
from speaker.steering.avoidance.ingress.endpoint_index import EndpointIndex
from speaker.steering.avoidance.redirects import Backend, PodRedirects
from speaker.steering.avoidance.replaceable.workload_samples import Samples

REPLACEMENTS_MAX: Final = 8
"""The most replacements for one port of a Pod. Each node chooses other ones, so the load still spreads."""
PORTS_MAX: Final = 2_000
"""The most redirected ports of all lost Pods together, which bounds the size of the rules."""


class _LostPort(NamedTuple):
    """One TCP port of one IP of a lost Pod."""

    pod: str
    """The Pod, as namespace/name."""
    node: NodeName
    ip: str
    port: int
    services: set[ServiceKey]
    """The Services that list this IP with this port."""


class ReplacementChooser:
    """Builds `redirects` for one state of the cluster. Call add() for each lost Pod.

    Args:
        me: this node.
        clients: the IPs of the local Pods whose connections may be redirected, each with its LoadBalancer Services.
        slices: the EndpointSlices of the Services that have a client or a lost Pod.
        unreliable: the nodes whose Pods are replacements only if there are no others.
        samples: what is known of the Pods, such as their versions.
        headless: the headless Services. Their clients mean one particular Pod, so their ports are not redirected.
        non_pods: the IPs of Services and nodes. They are not redirected, even if an EndpointSlice lists them as a Pod's.
        expired: the pairs of a Service and a node whose redirect has ended, because kube-proxy has had time to catch up.
        old_ips_in_use: the IPs of former nodes that a Pod may have now. They are not redirected.
    """

    def __init__(
        self,
        me: NodeName,
        clients: Mapping[str, set[ServiceKey]],
        slices: Mapping[ServiceKey, Sequence[EndpointSlice]],
        unreliable: AbstractSet[NodeName],
        samples: Samples,
        *,
        headless: AbstractSet[ServiceKey] = frozenset(),
        non_pods: AbstractSet[str] = frozenset(),
        expired: Expired = frozenset(),
        old_ips_in_use: AbstractSet[IPAddress] = frozenset(),
    ) -> None:
        self.redirects = PodRedirects()
        self._me = me
        self._clients = clients
        self._slices = slices
        self._unreliable = unreliable
        self._headless = headless
        self._non_pods = non_pods
        self._expired = expired
        self._old_ips_in_use = old_ips_in_use
        self._endpoints = EndpointIndex(slices, samples)

    @property
    def is_full(self) -> bool:
        """Whether the limit on redirected ports, PORTS_MAX, is reached."""
        return len(self.redirects.backends) >= PORTS_MAX

    def slices_on(self, node: NodeName) -> list[EndpointSlice]:
        """Return all slices of the Services that have an endpoint on a node."""
        services = sorted(self._endpoints.services_on[node])
        return [endpoint_slice for key in services for endpoint_slice in self._slices[key]]

    def add(self, candidate: Candidate, node: NodeName, unusable: AbstractSet[NodeName]) -> None:
        """Redirect each IP and port of the lost Pod `candidate` on `node`, to Pods that are not on an `unusable` node."""
        pod = (candidate.namespace, candidate.name)
        for lost_ip in self._endpoints.ips_of(pod, node):
            endpoints = self._endpoints.by_ip[lost_ip]
            another_pod_has_ip = any(endpoint.pod != pod or endpoint.node != node for endpoint in endpoints)
            if another_pod_has_ip or lost_ip in self._non_pods:
                continue
            if is_former(node) and parse_ip(lost_ip) in self._old_ips_in_use:
                continue
            clients = self._clients_of(lost_ip)
            if not clients:
                continue
            for port, services in self._endpoints.services_by_port(lost_ip).items():
                lost = _LostPort("/".join(pod), node, lost_ip, port, services)
                self._redirect_port(lost, clients, unusable)

    def _clients_of(self, lost_ip: str) -> list[str]:
        """Return the client IPs whose connections to a lost Pod's IP may be redirected.

        A client in one of the lost Pod's Services is left out: a Pod that connects to a peer means that very peer.
        """
        lost_pods_services = self._endpoints.services_with(lost_ip)
        clients = []
        for client in self._clients:
            is_peer = not lost_pods_services.isdisjoint(self._endpoints.services_with(client))
            if _same_family(client, lost_ip) and not is_peer:
                clients.append(client)
        return clients

    def _redirect_port(self, lost: _LostPort, clients: list[str], unusable: AbstractSet[NodeName]) -> None:
        """Redirect one port of a lost Pod, if that is still needed, allowed and possible."""
        if all((service, lost.node) in self._expired for service in lost.services):
            return
        if headless := lost.services & self._headless:
            self.redirects.skipped[lost.pod] = f"Service {min(headless)} is headless, and lists port {lost.port}"
            return
        replacements = self._replacements(lost, unusable)
        if not replacements:
            self.redirects.skipped[lost.pod] = f"it has no other Pod of the same workload for port {lost.port}"
        elif not self.is_full:
            self._record(lost, clients, replacements)

    def _replacements(self, lost: _LostPort, unusable: AbstractSet[NodeName]) -> list[str]:
        """Return the IPs of the Pods that take the connections to one port of a lost Pod."""
        ready_per_service = [self._endpoints.ready_pods(key, lost.port, unusable) for key in lost.services]
        ready_in_all = set.intersection(*ready_per_service)
        node_by_ip = {ip: node for ip, node in ready_in_all if _same_family(ip, lost.ip)}
        workload = self._endpoints.workload_of(lost.ip)
        choices = [ip for ip in node_by_ip if self._endpoints.workload_of(ip) == workload]
        on_reliable_nodes = [ip for ip in choices if node_by_ip[ip] not in self._unreliable]
        choices = on_reliable_nodes or choices

        # The order is stable, but differs for each lost Pod and each node.
        shuffled = sorted(choices, key=lambda ip: zlib.crc32(f"{ip} {lost.ip} {self._me}".encode()))
        valid = filter(is_ip, shuffled)  # A hand-written EndpointSlice may have any text as an address.
        return list(islice(valid, REPLACEMENTS_MAX))

    def _record(self, lost: _LostPort, clients: list[str], replacements: list[str]) -> None:
        """Write one port's redirect into `redirects`."""
        redirects = self.redirects
        lost_ip = parse_ip(lost.ip)
        # For the rules: where the connections go, and whose.
        backends: list[Backend] = [(parse_ip(ip), lost.port) for ip in replacements]
        redirects.backends[Frontend(lost_ip, "tcp", lost.port)] = tuple(backends)
        for client in clients:
            client_ip = parse_ip(client)
            redirects.pairs.add((client_ip, lost_ip))
            # For conntrack: the client's open connections that end at the lost Pod.
            redirects.flows[Client(client_ip, "tcp", lost.port), lost_ip] = lost.node
        if is_former(lost.node):
            redirects.old_ips[lost_ip] = lost.node
        # The Services on both sides, which logs and Events name.
        redirects.services.setdefault(real_node(lost.node), set()).update(lost.services)
        for client in clients:
            redirects.client_services.update(self._clients[client])


def _same_family(ip: str, other_ip: str) -> bool:
    """Return whether both are IPv6, which has colons, or both IPv4."""
    return (":" in ip) == (":" in other_ip)
