"""Plans the redirects of cluster IPs, away from the Pods of a *lost* node: one that is silent or shutting down. Pure.

Fast failover sets such Pods to not ready. But kube-proxy learns of that only through an API server and a leading
kube-controller-manager, which may have died with the node. Until they are back, every second DNS query could go to a dead
CoreDNS Pod. So these redirects leave out exactly the Pods that fast failover *covers*, which means that it would set them not
ready. They reset no TCP connection, and write nothing that another node sees, so they need no majority.

Whether a Pod is covered depends on all Services that select it. So a change passes three queues, in batches:

    1. changed Services    find their Pods on the lost nodes
    2. those Pods          check whether each is covered
    3. their Services      compute the redirects around the covered Pods
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet
from ipaddress import ip_address
from typing import Final, NamedTuple

from config.model import IPAddress, NodeName, ServiceKey
from config.text import join_limited
from metallb_py.kernel.netfilter.flows import Frontend
from metallb_py.kube.objects import Endpoint, EndpointSlice, Service
from speaker.decide.world import World
from speaker.lost_pods import DNS_PORT
from speaker.steering.avoidance.ending.redirect_expiry import Expired
from speaker.steering.avoidance.endpoint_slices import Caches, endpoints_in, has_hints, has_other_proxy, pod_name
from speaker.steering.avoidance.redirects import Backend, ClusterIpRedirects
from speaker.steering.avoidance.replaceable.failover_coverage import FailoverCoverage
from speaker.steering.avoidance.service_ips.remaining_endpoints import redirects_around

SERVICE_TARGETS_MAX: Final = 500
"""The limit of a Service's size: its ports times its endpoints. A larger Service loses few connections with one node."""
TARGETS_MAX: Final = 5_000
"""The limit of the sizes of all Services. The same nftables table has the external IPs, so it must stay quick to load."""
SERVICES_PER_POD_MAX: Final = 100
"""A Pod in more Services than this is not avoided, because each change to one of them reads them all."""
WORK_PER_STEP: Final = 1_000
"""The size of a batch, in endpoints. It is small, because the failover of external IPs runs between batches."""
_WORK_PER_ITEM: Final = 5
"""What an item of a queue adds to a batch even without endpoints."""
_SERVICES_SHOWN: Final = 3


class _LostPod(NamedTuple):
    namespace: str
    name: str
    node: NodeName


class _ServicePlan(NamedTuple):
    """The redirects of one Service's cluster IPs. They are empty if its `size` exceeds SERVICE_TARGETS_MAX."""

    size: int
    backends: dict[Frontend, tuple[Backend, ...]]
    dns_flows: dict[tuple[Frontend, IPAddress], NodeName]


class ClusterIpPlanner:
    """Keeps the redirects of cluster IPs up to date, for a fixed set of `lost` nodes. Call work() while it `is_busy`."""

    def __init__(self, caches: Caches, coverage: FailoverCoverage, lost: AbstractSet[NodeName]) -> None:
        self.lost = lost
        self._caches = caches
        self._coverage = coverage
        self._expired: Expired = frozenset()
        # The three queues. Each is a dict without values, which serves as an ordered set.
        self._services_to_scan = dict.fromkeys(sorted(caches.services_with_slices()))
        self._pods_to_check: dict[_LostPod, None] = {}
        self._services_to_plan: dict[ServiceKey, None] = {}
        # The results of the three stages.
        self._lost_pods_of: dict[ServiceKey, tuple[_LostPod, ...]] = {}
        self._services_of: dict[_LostPod, list[ServiceKey]] = {}
        self._covered: set[_LostPod] = set()
        self._plans: dict[ServiceKey, _ServicePlan] = {}
        self._has_changed = True
        """Whether `_plans` has changed since work() last returned the redirects."""

    @property
    def is_busy(self) -> bool:
        """Whether changes are still queued, or new redirects have yet to be returned to the caller."""
        return bool(self._services_to_scan or self._pods_to_check or self._services_to_plan or self._has_changed)

    def changed(self, services: Iterable[ServiceKey]) -> None:
        """Queue these Services, because they or their slices changed, or one of their Pods was read."""
        self._services_to_scan |= dict.fromkeys(sorted(services))

    def set_expired(self, expired: Expired) -> None:
        """Set the Services that no longer avoid a node. They still count in the check whether a Pod is covered."""
        if expired is not self._expired:
            self._services_to_plan |= dict.fromkeys(sorted(key for key, _ in expired ^ self._expired))
            self._expired = expired

    def work(self, world: World) -> ClusterIpRedirects | None:
        """Process one batch of queued changes. After the last batch, return all redirects if any has changed."""
        work_done = 0
        while work_done < WORK_PER_STEP:
            if self._services_to_scan:
                key, _ = self._services_to_scan.popitem()
                work_done += self._find_lost_pods(key)
            elif self._pods_to_check:
                pod, _ = self._pods_to_check.popitem()
                work_done += self._check_coverage(pod, world)
            elif self._services_to_plan:
                key, _ = self._services_to_plan.popitem()
                work_done += self._update_plan(key)
            elif self._has_changed:
                self._has_changed = False
                return self._combine_plans()
            else:
                return None
            work_done += _WORK_PER_ITEM
        return None

    def _find_lost_pods(self, key: ServiceKey) -> int:
        """Stage 1: record a Service's Pods on the lost nodes. Return the work done."""
        slices = self._caches.slices_of(key)
        on_lost_nodes = [endpoint for endpoint in endpoints_in(slices) if endpoint.node_name in self.lost]
        pods = {_pod_of(key, endpoint) for endpoint in on_lost_nodes}
        pods_before = set(self._lost_pods_of.pop(key, ()))
        if pods:
            self._lost_pods_of[key] = tuple(pods)
        for pod in pods_before - pods:
            self._services_of[pod].remove(key)
        for pod in pods - pods_before:
            self._services_of.setdefault(pod, []).append(key)
        if pods or pods_before:
            self._pods_to_check |= dict.fromkeys(sorted(pods | pods_before))
            self._services_to_plan[key] = None
        return _endpoint_count(slices)

    def _check_coverage(self, pod: _LostPod, world: World) -> int:
        """Stage 2: record whether fast failover would set a Pod not ready. Return the work done."""
        services = self._services_of[pod]
        if not services:
            del self._services_of[pod]
        slices: list[EndpointSlice] = []  # Without any, the Pod is not covered.
        if len(services) <= SERVICES_PER_POD_MAX:
            for key in services:
                slices += self._caches.slices_of(key)
        is_covered = self._coverage.covers(pod.name, pod.node, self.lost, slices, world)
        was_covered = pod in self._covered
        if is_covered != was_covered:
            self._services_to_plan |= dict.fromkeys(services)
        if is_covered:
            self._covered.add(pod)
        else:
            self._covered.discard(pod)
        return _endpoint_count(slices)

    def _update_plan(self, key: ServiceKey) -> int:
        """Stage 3: recompute the redirects of a Service's cluster IPs. Return the work done."""
        before = self._plans.pop(key, None)
        plan = self._plan_for(key)
        self._has_changed |= plan != before
        if plan is None:
            return 0
        self._plans[key] = plan
        return plan.size

    def _plan_for(self, key: ServiceKey) -> _ServicePlan | None:
        service = self._caches.cached_service(key)
        slices = self._caches.slices_of(key)
        lost_pods = [pod for pod in self._lost_pods_of.get(key, ()) if (key, pod.node) not in self._expired]
        avoided_pods = self._covered.intersection(lost_pods)
        if service is None or not avoided_pods or not _uses_any_ready_pod(service, slices):
            return None
        size = len(service.spec.ports or ()) * _endpoint_count(slices)
        if size > SERVICE_TARGETS_MAX:
            return _ServicePlan(size, backends={}, dns_flows={})
        addresses = map(ip_address, service.cluster_ips)
        redirects = redirects_around(service, addresses, slices, lambda endpoint: _pod_of(key, endpoint) in avoided_pods)
        if not redirects.backends:
            return None
        dns_flows = {(frontend, ip): node for (frontend, ip), node in redirects.flows.items() if _is_dns(frontend)}
        return _ServicePlan(size, redirects.backends, dns_flows)

    def _combine_plans(self) -> ClusterIpRedirects:
        """Return the redirects of all Services. Without room for all, DNS comes first, and then the smallest Services."""

        def priority(key: ServiceKey) -> tuple[bool, int, ServiceKey]:
            plan = self._plans[key]
            return not plan.dns_flows, plan.size, key

        combined = ClusterIpRedirects()
        room = TARGETS_MAX
        over_limit = []
        for key in sorted(self._plans, key=priority):
            plan = self._plans[key]
            if plan.size > min(room, SERVICE_TARGETS_MAX):
                over_limit.append(key)
                continue
            room -= plan.size
            combined.backends |= plan.backends
            combined.flows |= plan.dns_flows
            combined.services.add(key)
            combined.udp_services |= {frontend: key for frontend in plan.backends if frontend.protocol == "udp"}
        if over_limit:
            limits = f"ports times endpoints exceed {SERVICE_TARGETS_MAX:,} for one Service, or {TARGETS_MAX:,} for all"
            combined.problem = f"{limits}: {join_limited(over_limit, _SERVICES_SHOWN)}"
        return combined


def _uses_any_ready_pod(service: Service, slices: Sequence[EndpointSlice]) -> bool:
    """Return whether kube-proxy spreads a cluster IP's connections over exactly the ready Pods, as a redirect would."""
    spec = service.spec
    if spec.internal_traffic_policy == "Local" or spec.session_affinity == "ClientIP" or spec.publish_not_ready_addresses:
        return False
    return not has_hints(slices) and not has_other_proxy(service)


def _pod_of(key: ServiceKey, endpoint: Endpoint) -> _LostPod:
    namespace, _, _ = key.partition("/")
    return _LostPod(namespace, pod_name(endpoint), NodeName(endpoint.node_name or ""))


def _endpoint_count(slices: Sequence[EndpointSlice]) -> int:
    return sum(len(endpoint_slice.endpoints or ()) for endpoint_slice in slices)


def _is_dns(frontend: Frontend) -> bool:
    return frontend.protocol == "udp" and frontend.port == DNS_PORT
