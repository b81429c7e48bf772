"""Plans the redirects of Pod IPs: an ingress controller's connections to a failed node's Pod go to a healthy Pod instead. Pure.

An ingress controller bypasses kube-proxy. It connects to Pod IPs, which it learns from a watch that may have died with the same
node. So nginx may keep connecting to 10.0.3.7:8080 on the dead node, and a redirect sends that to 10.0.1.5:8080.

This overrides what a program asked for, so all three parties are chosen narrowly:

    client        a Pod on this node that is known to be an ingress controller                       pod_clients.py
    lost Pod      a Pod that fast failover would set not ready, and that has no identity of its own  this module
    replacement   a ready Pod of the same workload and the same Services                             replacement_pods.py

Planning is slow in a large cluster. So it is repeated only for a change that matters, which relevant_services.py detects.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from contextlib import AbstractContextManager
from typing import Final

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide.failover_scope import Scope
from speaker.decide.world import World
from speaker.lost_pods import Candidate
from speaker.steering.avoidance.ending.lost_endpoints import LostEndpoints
from speaker.steering.avoidance.ending.redirect_expiry import Expired
from speaker.steering.avoidance.endpoint_slices import Caches, non_pod_addresses
from speaker.steering.avoidance.ingress.pod_clients import choose_clients
from speaker.steering.avoidance.ingress.relevant_services import RelevantServices
from speaker.steering.avoidance.ingress.replacement_pods import ReplacementChooser
from speaker.steering.avoidance.redirects import PodRedirects
from speaker.steering.avoidance.replaceable.failover_coverage import FailoverCoverage
from speaker.steering.avoidance.replaceable.workload_samples import Nature

_WHY_NOT_REPLACEABLE: Final = {
    Nature.UNKNOWN: "it has not been read",
    Nature.HAS_CLAIM: "it has a volume claim",
    Nature.IN_STATEFUL_SET: "it belongs to a StatefulSet",
    Nature.ON_HOST_NETWORK: "it uses the host network",
}

type Isolate = Callable[[str, str], AbstractContextManager[object]]
"""A context manager that logs and swallows an exception: Failures.isolate() of metallb_py/kube/error_isolation.py."""


class PodIpPlanner:
    """Keeps the redirects of Pod IPs up to date.

    Call changed() after every change of a Service, and then update(). It costs nothing while no node is avoided.
    `scope` and `lb_class` are the settings that say for which Services fast failover acts.
    """

    def __init__(self, caches: Caches, scope: Scope, lb_class: str, isolate: Isolate) -> None:
        self.caches = LostEndpoints(caches)
        """The Services and EndpointSlices, as all planners see them."""
        self.coverage = FailoverCoverage(self.caches, scope, lb_class)
        """Predicts which Pods fast failover would set not ready."""
        self.workloads = self.coverage.workloads
        """Knows which Pods are stateless, from reading one Pod of each workload."""
        self.isolate = isolate
        self._relevant = RelevantServices(self.caches, self.workloads.samples)
        self._changed_services: set[ServiceKey] = set()
        # The arguments and the result of the last update().
        self._failed: AbstractSet[NodeName] = frozenset()
        self._unreliable: AbstractSet[NodeName] = frozenset()
        self._expired: Expired = frozenset()
        self._old_ips_in_use: AbstractSet[IPAddress] = frozenset()
        self._redirects = PodRedirects()

    def changed(self, services: Iterable[ServiceKey]) -> None:
        """Queue these Services for the next update(), because they or their slices changed, or one of their Pods was read."""
        if self._failed or self._unreliable:
            self._changed_services.update(services)

    def update(
        self,
        world: World,
        failed: AbstractSet[NodeName],
        unreliable: AbstractSet[NodeName],
        expired: Expired = frozenset(),
        old_ips_in_use: AbstractSet[IPAddress] = frozenset(),
    ) -> PodRedirects:
        """Return the redirects; the same object while they stay the same.

        Args:
            world: the snapshot of the cluster.
            failed: the nodes to avoid that are silent.
            unreliable: the nodes to avoid that still answer, but have a bad link or are shutting down; and the former nodes.
            expired: the pairs of a Service and a node whose redirect has ended, because kube-proxy has had time to catch up.
            old_ips_in_use: the IPs of former nodes that a Pod may have now.
        """
        nodes_changed = failed != self._failed or unreliable != self._unreliable
        expiry_changed = expired is not self._expired and expired != self._expired
        ips_changed = old_ips_in_use != self._old_ips_in_use
        self._old_ips_in_use = old_ips_in_use
        self._expired = expired
        self._failed = failed
        self._unreliable = unreliable
        changed = self._changed_services
        self._changed_services = set()

        if nodes_changed or expiry_changed or ips_changed or self._any_change_matters(changed, world):
            redirects = PodRedirects()
            # The rules for external IPs are updated in the same step, and an error here must not stop them.
            with self.isolate("traffic steering", "choosing replacements for Pods"):
                redirects = self._plan(world, changed)
            if redirects != self._redirects:
                self._redirects = redirects
        return self._redirects

    def reset(self) -> None:
        """Clear all Pod redirects. The next update() computes them again."""
        self._failed = frozenset()
        self._unreliable = frozenset()
        self._changed_services = set()
        self._relevant.clear()
        self._redirects = PodRedirects()

    def _any_change_matters(self, changed: Iterable[ServiceKey], world: World) -> bool:
        avoided = self._failed | self._unreliable
        return any(self._relevant.change_matters(key, world, avoided, self._failed) for key in changed)

    def _plan(self, world: World, changed: AbstractSet[ServiceKey]) -> PodRedirects:
        avoided = self._failed | self._unreliable
        clients = choose_clients(self.caches, self.workloads.samples, world) if avoided else {}
        if not clients:
            self._relevant.clear()
            return PodRedirects()
        self._relevant.update(world, avoided, self._failed, changed)
        if not self._relevant.lost_ips:  # The avoided nodes have no endpoints.
            return PodRedirects()

        chooser = self._new_chooser(world, clients)
        failed_first = sorted(avoided, key=lambda node: (node not in self._failed, node))
        for node in failed_first:
            if chooser.is_full:  # The number of redirected ports is limited.
                break
            self._replace_pods_of(node, chooser, world)
        return chooser.redirects

    def _new_chooser(self, world: World, clients: dict[str, set[ServiceKey]]) -> ReplacementChooser:
        """Return a chooser that knows the relevant Services."""
        snapshots = self._relevant.snapshots
        slices = {key: self.caches.slices_of(key) for key in sorted(snapshots)}
        services = {key: snapshot.service for key, snapshot in snapshots.items()}
        headless = {key for key, service in services.items() if service and service.is_headless}
        # A hand-written EndpointSlice may list the IP of a Service or a node as a Pod's. Such an IP is never redirected.
        non_pods = self._relevant.lost_ips.intersection(non_pod_addresses(services.values(), world))
        return ReplacementChooser(
            world.me,
            clients,
            slices,
            self._unreliable,
            self.workloads.samples,
            headless=headless,
            non_pods=non_pods,
            expired=self._expired,
            old_ips_in_use=self._old_ips_in_use,
        )

    def _replace_pods_of(self, node: NodeName, chooser: ReplacementChooser, world: World) -> None:
        """Have the chooser redirect each Pod of an avoided node, or record why that Pod is skipped."""
        # A Pod on an unreliable node may replace a dead Pod, but not another Pod on an unreliable node.
        unusable = self._failed if node in self._failed else self._failed | self._unreliable
        for candidate in self.coverage.candidates(node, unusable, chooser.slices_on(node), world):
            if why_skipped := self._why_not_replaceable(candidate):
                chooser.redirects.skipped[f"{candidate.namespace}/{candidate.name}"] = why_skipped
            else:
                chooser.add(candidate, node, unusable)

    def _why_not_replaceable(self, candidate: Candidate) -> str:
        """Return why no other Pod may take the connections of a Pod that fast failover considers, or ""."""
        if candidate.objection:  # One of its Services forbids fast failover.
            return candidate.objection
        services = sorted(map(ServiceKey, candidate.services))
        for key in services:
            service = self.caches.cached_service(key)
            if service is not None and service.spec.session_affinity == "ClientIP":
                return f"Service {key} has sessionAffinity"
        sample = self.workloads.samples.find_in_any(services, candidate.name)
        # A volume claim is no obstacle if a Service's annotation asks for fast failover.
        claim_is_waived = sample.nature is Nature.HAS_CLAIM and candidate.opted_in
        if sample.nature is not Nature.STATELESS and not claim_is_waived:
            return _WHY_NOT_REPLACEABLE[sample.nature]
        if not sample.has_owner:
            return "it belongs to no workload, such as a Deployment"
        return ""
