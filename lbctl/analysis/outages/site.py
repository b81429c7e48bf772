"""Models the cluster as the speakers see it before any node is lost. Every forecast of a node's loss starts from it."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

from config.model import IPAddress, NodeName, ServiceKey
from config.values import parse_address
from controller.decide.reason import Reason
from lbctl.analysis.explain.explanation import address_warnings
from lbctl.analysis.outages.features import features_of
from lbctl.analysis.outages.last_pods import LastPods
from lbctl.analysis.outages.limits import API_RETURN, Weakness
from lbctl.analysis.outages.outbidding import Outbidding
from lbctl.analysis.outages.switch import metallb_features
from lbctl.analysis.planners.bgp_routes import with_bgp
from lbctl.analysis.planners.prediction import ElectionSimulator, lb_class
from lbctl.facts.model import Facts
from metallb_py.kube.objects import Endpoint, Pod, Service
from speaker.decide.failover_scope import Scope
from speaker.lost_pods import DNS_PORT
from speaker.steering.avoidance.endpoint_slices import endpoints_in, pod_name
from speaker.steering.avoidance.ingress.pod_clients import is_ingress_controller
from speaker.steering.avoidance.ingress.pod_ips import PodIpPlanner

_DNS_NAMES: Final = frozenset({"kube-dns", "coredns"})
_ETCD_MEMBERS_MIN: Final = 3
"""With fewer, the loss of one leaves no majority."""


class Site:
    """What the forecasts for all nodes share. `caches` and `pod_table` are those of a speaker with fast failover."""

    def __init__(self, facts: Facts, pods: Mapping[str, Pod], last_pods: LastPods | None = None) -> None:
        speakers = ElectionSimulator(facts)
        self.world = with_bgp(speakers.observe(facts), facts)
        self.caches = speakers.observer
        self.features = metallb_features(facts) if facts.runs_metallb else features_of(facts)
        self.outbidding = Outbidding(facts, self.world)
        self.last_pods = last_pods or LastPods(facts.nodes or (), (), ())
        self.services = {ServiceKey(service.key): service for service in facts.visible_services}
        self.nodes = sorted(self.world.cluster.nodes)
        self.api_servers = {node for node in self.nodes if self.caches.stores.runs_api_server(node)}
        self.dns = [key for key, service in self.services.items() if _is_cluster_dns(service)]
        self.pod_table = PodIpPlanner(self.caches, Scope.ALL, lb_class(facts), self.caches.failures.isolate)
        self.ready: dict[ServiceKey, dict[str | None, list[Endpoint]]] = defaultdict(dict)
        """The ready endpoints, by Service and node."""
        self.forwarded_ips = _forwarded_ips(facts)
        self.off_link = {key for key in self.services if Reason.OUTSIDE_NETWORKS in address_warnings(key, facts)}
        """The Services with a layer 2 IP in no node's subnet. A router may send it to one node, whichever announces it."""
        self._pods = pods
        for key in self.services:
            for endpoint in endpoints_in(self.caches.slices_of(key)):
                if endpoint.is_ready:
                    self.ready[key].setdefault(endpoint.node_name, []).append(endpoint)
        self._sample_workloads()
        controllers = filter(self.is_ingress_controller, self.world.services)
        self.ingress_controllers_on = Counter(node for key in controllers for node in self.world.services[key].ready_nodes)

    def is_ingress_controller(self, key: ServiceKey) -> bool:
        """Return whether the speakers recognize an ingress controller by a Service, or by one of its Pods."""
        samples = self.pod_table.workloads.samples
        has_known_pod = any(samples.find_in_any([key], pod).is_ingress_controller for pod in samples.pods_read(key))
        return has_known_pod or is_ingress_controller(self.services[key])

    def api_loss(self, node: NodeName) -> Weakness | None:
        """Return the weakness if no API server works without a node. etcd is taken to run beside the servers."""
        if node in self.api_servers and len(self.api_servers) < _ETCD_MEMBERS_MIN:
            because = f"the control plane fails with {node}, for {API_RETURN} beyond its boot"
            return Weakness(because, "Run the control plane on three nodes.")
        return None

    def pods_on(self, node: NodeName, key: ServiceKey) -> dict[str, Pod | None]:
        """Return a Service's ready Pods on a node, by name; None for one that was not read."""
        names = map(pod_name, self.ready[key].get(node, ()))
        return {name: self._pod(key, name) for name in names}

    def _pod(self, service: ServiceKey, name: str) -> Pod | None:
        return self._pods.get(f"{self.services[service].metadata.namespace}/{name}")

    def _sample_workloads(self) -> None:
        workloads = self.pod_table.workloads
        workloads.changed(self.services)
        while unread := workloads.next_unread(self.world):
            workloads.record(unread, self._pod(unread.service, unread.pod))


def _forwarded_ips(facts: Facts) -> Mapping[str, set[IPAddress]]:
    """Return the IPs whose packets other nodes forward to each node: after a move, or for direct server return."""
    steering = facts.sections(lambda status: status.steering)
    direct_return = facts.sections(lambda status: status.direct_server_return)
    tables: list[Mapping[str, Iterable[str]]] = [report.forwarded for report in steering.values()]
    tables += [report.shares for report in direct_return.values()]
    by_node = defaultdict(set)
    for table in tables:
        for text, nodes in table.items():
            ip = parse_address(text)
            for node in nodes:
                by_node[node].add(ip)
    return by_node


def _is_cluster_dns(service: Service) -> bool:
    labels = service.metadata.labels or {}
    has_name = service.metadata.name in _DNS_NAMES or labels.get("k8s-app") in _DNS_NAMES
    has_port = any(port.port == DNS_PORT for port in service.spec.ports or ())
    return service.metadata.namespace == "kube-system" and has_name and has_port and not service.is_headless
