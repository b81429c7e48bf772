"""Classifies workloads as stateless or stateful, by reading one Pod of each. Pure.

An EndpointSlice does not show whether a Pod has state, and no API server may be left when its node dies. So Pods are read beforehand.
The Pods of a Deployment or DaemonSet have one template, and names that differ only after the last dash. One of them speaks for all.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple

from config.model import ServiceKey
from metallb_py.kube.objects import Endpoint, Pod
from speaker import lost_pods
from speaker.decide.failover_scope import Scope
from speaker.decide.world import World
from speaker.steering.avoidance.endpoints import endpoints_in
from speaker.steering.avoidance.redirect_table import Caches


class Nature(Enum):
    """Whether a Pod is stateless according to its spec, or why another Pod cannot replace it."""

    UNKNOWN = auto()
    STATELESS = auto()
    HAS_CLAIM = auto()
    IN_STATEFUL_SET = auto()
    ON_HOST_NETWORK = auto()


class _Sample(NamedTuple):
    """The classification of a Pod that was read. It applies to the whole workload only if the Pod has an owner."""

    nature: Nature
    has_owner: bool
    is_stateless: bool = False
    """Whether it has no state, on whatever network."""


_UNKNOWN: Final = _Sample(Nature.UNKNOWN, has_owner=False)


class Unread(NamedTuple):
    """A Pod that has yet to be fetched from the API server, by its name in the namespace of its Service."""

    service: ServiceKey
    pod: str


def pod_name(endpoint: Endpoint) -> str:
    """Return the name of an endpoint's Pod; empty if it is no Pod."""
    reference = endpoint.target_ref
    return reference.name if reference is not None and reference.kind == "Pod" else ""


class Workloads:
    """A cache of which workloads are stateless, filled by reading one Pod of each.

    Read the Pod that next_unread() returns and record() it, until there is none. Ask again after changed().
    """

    def __init__(self, caches: Caches, scope: Scope) -> None:
        self._caches = caches
        self._scope = scope
        self._changed: set[ServiceKey] = set()
        self._unchecked: OrderedDict[ServiceKey, None] = OrderedDict()
        """The Services that may have a workload of which no Pod has been read."""
        self._samples: dict[ServiceKey, dict[str, _Sample]] = {}
        """The Pods that were read, by Service and name, for as long as they are endpoints."""

    def changed(self, services: Iterable[ServiceKey]) -> None:
        """Queue these Services, of any type, for a check for new workloads, because they or their slices changed."""
        self._changed.update(services)

    def next_unread(self, world: World) -> Unread | None:
        """Return a Pod to fetch from a workload that is not classified yet; None if all are."""
        for key in sorted(self._changed):
            self._follow(key, world)
        self._changed = set()
        while self._unchecked:
            key = next(iter(self._unchecked))
            for name in self._replaceable_pods(key):
                if self._sample_for(key, name) is None:
                    return Unread(key, name)
            del self._unchecked[key]
        return None

    def record(self, unread: Unread, pod: Pod | None) -> None:
        """Store the classification of a Pod that was read. `pod` is None if it is gone or unreadable."""
        sample = _UNKNOWN
        if pod is not None:
            has_state = lost_pods.in_stateful_set(pod) or lost_pods.has_claim(pod)
            sample = _Sample(_nature_of(pod), has_owner=bool(pod.metadata.owner_references), is_stateless=not has_state)
        self._samples.setdefault(unread.service, {})[unread.pod] = sample

    def pods_read(self, service: ServiceKey) -> frozenset[str]:
        """Return the names of the Pods that were read as samples of a Service's workloads."""
        return frozenset(self._samples.get(service, ()))

    def nature(self, services: Iterable[ServiceKey], pod: str) -> Nature:
        """Return whether a Pod of these Services is stateless, or why not, according to its workload's sample."""
        return self._first_sample(services, pod).nature

    def is_stateless(self, services: Iterable[ServiceKey], pod: str) -> bool:
        """Return whether a Pod of these Services is known to have no state."""
        return self._first_sample(services, pod).is_stateless

    def _first_sample(self, services: Iterable[ServiceKey], pod: str) -> _Sample:
        for key in services:
            sample = self._sample_for(key, pod)
            if sample is not None:
                return sample
        return _UNKNOWN

    def _follow(self, key: ServiceKey, world: World) -> None:
        self._unchecked.pop(key, None)
        samples = self._samples.pop(key, {})
        service = self._caches.cached_service(key)
        if service is None:
            return
        if key in world.services or self._scope is Scope.ALL:
            self._unchecked[key] = None
            is_dns = any(port.port == lost_pods.DNS_PORT for port in service.spec.ports or ())
            if is_dns:  # Everything depends on it, and reading a large cluster takes minutes.
                self._unchecked.move_to_end(key, last=False)
        if samples:
            names = set(map(pod_name, endpoints_in(self._caches.slices_of(key))))
            self._samples[key] = {name: sample for name, sample in samples.items() if name in names}

    def _replaceable_pods(self, key: ServiceKey) -> list[str]:
        """Return the Pods of a Service, unless all are on one node or clients address them one by one."""
        service = self._caches.cached_service(key)
        if service is None or service.is_headless:
            return []
        pods = [endpoint for endpoint in endpoints_in(self._caches.slices_of(key)) if pod_name(endpoint)]
        nodes = {endpoint.node_name for endpoint in pods}
        return list(map(pod_name, pods)) if len(nodes) > 1 else []

    def _sample_for(self, key: ServiceKey, pod: str) -> _Sample | None:
        samples = self._samples.get(key, {})
        if pod in samples:
            return samples[pod]
        for name, sample in samples.items():
            if sample.has_owner and workload_of(name) == workload_of(pod):
                return sample
        return None


def workload_of(pod: str) -> str:
    """Return the part of a Pod's name that it shares with the other Pods of its template."""
    stem, _, _ = pod.rpartition("-")
    return stem or pod


def _nature_of(pod: Pod) -> Nature:
    if pod.spec.host_network:
        return Nature.ON_HOST_NETWORK
    if lost_pods.in_stateful_set(pod):
        return Nature.IN_STATEFUL_SET
    return Nature.HAS_CLAIM if lost_pods.has_claim(pod) else Nature.STATELESS
