"""Tracks the Services on which the redirects of Pod IPs depend, so that other changes cause no new planning. Pure.

Node c is avoided, and has the Pod 10.0.3.7. That is a *lost IP*. These Services are then *relevant*:

    a Service that has                                     because
    an endpoint on c                                       its other Pods may be the replacements
    an endpoint on this node, and is our LoadBalancer      that Pod may be a client, such as an ingress controller
    10.0.3.7 as an endpoint elsewhere, or as its own IP    10.0.3.7 may not mean the lost Pod, so it must not be redirected

A snapshot of each relevant Service shows whether a later change to it matters.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from config.model import NodeName, ServiceKey
from metallb_py.kube.objects import Service
from speaker.decide.world import World
from speaker.steering.avoidance.endpoint_slices import Caches, addresses_of, endpoints_in
from speaker.steering.avoidance.replaceable.failover_coverage import without_marks
from speaker.steering.avoidance.replaceable.workload_samples import Samples


class ServiceSnapshot(NamedTuple):
    """All that the redirects use of one Service."""

    service: Service | None
    ports_and_endpoints: Sequence[object]
    pods_read: frozenset[str]
    """Its Pods that were read from the API server, to learn whether they are stateless."""


class RelevantServices:
    """The relevant Services, as they were at the last update().

    In all methods, `avoided` has the nodes whose Pod IPs are redirected, and `failed` those of them that are silent.
    """

    def __init__(self, caches: Caches, samples: Samples) -> None:
        self.snapshots: dict[ServiceKey, ServiceSnapshot] = {}
        self.lost_ips: set[str] = set()
        """The IPs of the endpoints on the avoided nodes."""
        self._caches = caches
        self._samples = samples
        self._complete_for: AbstractSet[NodeName] = frozenset()
        """The avoided nodes of the last update() that ran to its end."""

    def update(
        self, world: World, avoided: AbstractSet[NodeName], failed: AbstractSet[NodeName], changed: AbstractSet[ServiceKey]
    ) -> None:
        """Bring `snapshots` and `lost_ips` up to date. Usually, only the `changed` Services need a check."""
        nodes_changed = avoided != self._complete_for
        self._complete_for = frozenset()  # If an exception interrupts this update, the next one checks all Services.

        to_check: Collection[ServiceKey] = changed
        lost_ips = self._endpoint_ips_on(avoided, changed | self.snapshots.keys())
        has_new_lost_ip = not lost_ips.issubset(self.lost_ips)
        if nodes_changed or has_new_lost_ip:  # Even a Service that has not changed may have become relevant.
            to_check = list(self._caches.services_with_slices())
            lost_ips = self._endpoint_ips_on(avoided, to_check)
            self.snapshots = {}
        self.lost_ips = lost_ips

        for key in to_check:
            if self._is_relevant(key, world, avoided):
                self.snapshots[key] = self._snapshot(key, failed)
            else:
                self.snapshots.pop(key, None)
        self._complete_for = avoided

    def change_matters(
        self, key: ServiceKey, world: World, avoided: AbstractSet[NodeName], failed: AbstractSet[NodeName]
    ) -> bool:
        """Return whether a changed Service differs from its snapshot, or has become relevant."""
        if key in self.snapshots:
            return self._snapshot(key, failed) != self.snapshots[key]
        return self._is_relevant(key, world, avoided)

    def clear(self) -> None:
        """Forget everything. The next update() checks all Services."""
        self.snapshots = {}
        self.lost_ips = set()
        self._complete_for = frozenset()

    def _is_relevant(self, key: ServiceKey, world: World, avoided: AbstractSet[NodeName]) -> bool:
        """Return whether a Service fits a row of the table above."""
        nodes: set[str] = set(avoided)
        is_our_load_balancer = key in world.services
        if is_our_load_balancer:
            nodes.add(world.me)
        for endpoint in endpoints_in(self._caches.slices_of(key)):
            if endpoint.node_name in nodes or not self.lost_ips.isdisjoint(endpoint.addresses):
                return True
        return not self.lost_ips.isdisjoint(addresses_of(self._caches.cached_service(key)))

    def _snapshot(self, key: ServiceKey, failed: AbstractSet[NodeName]) -> ServiceSnapshot:
        # Fast failover sets the Pods of a failed node to not ready, one by one. These "marks" do not change the redirects.
        slices = [without_marks(endpoint_slice, failed) for endpoint_slice in self._caches.slices_of(key)]
        contents = [(endpoint_slice.ports, endpoint_slice.endpoints) for endpoint_slice in slices]
        return ServiceSnapshot(self._caches.cached_service(key), contents, self._samples.pods_read(key))

    def _endpoint_ips_on(self, nodes: AbstractSet[NodeName], services: Iterable[ServiceKey]) -> set[str]:
        addresses: set[str] = set()
        for key in services:
            for endpoint in endpoints_in(self._caches.slices_of(key)):
                if endpoint.node_name in nodes:
                    addresses.update(endpoint.addresses)
        return addresses
