"""Predicts which of a lost node's Pods fast failover would set not ready ("mark"). Pure.

Redirects of cluster IPs and Pod IPs avoid only such *covered* Pods, so that users need only one setting for both features.
A Deployment's Pod is covered if its Services have a ready Pod on another node. A database with a volume claim is not.

Fast failover itself reads each Pod from the API server. This prediction uses only what is cached (workloads.py), because the
last API server may have died with the node.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from msgspec.structs import replace

from config.model import NodeName, ServiceKey
from metallb_py.kube.objects import EndpointConditions, EndpointSlice
from speaker.decide.failover_scope import Scope
from speaker.decide.world import World
from speaker.lost_pods import Candidate, PodSelection
from speaker.steering.avoidance.endpoint_slices import Caches
from speaker.steering.avoidance.replaceable.workloads import Workloads

_READY: Final = EndpointConditions(ready=True)


class FailoverCoverage:
    """Applies fast failover's rules for choosing Pods (speaker/lost_pods.py) to the cached Services and workloads."""

    def __init__(self, caches: Caches, scope: Scope, lb_class: str) -> None:
        self.workloads = Workloads(caches, scope)
        self._caches = caches
        self._scope = scope
        self._lb_class = lb_class

    def candidates(
        self, node: NodeName, unusable: AbstractSet[NodeName], slices: Sequence[EndpointSlice], world: World
    ) -> Iterator[Candidate]:
        """Yield the Pods of `node` that fast failover considers. Pods on `unusable` nodes do not count as their replacements.

        That includes the Pods already marked, because a client or a kube-proxy whose watch hangs has missed the mark.
        """
        cached = (self._caches.cached_service(ServiceKey(endpoint_slice.service_key)) for endpoint_slice in slices)
        services = {service.key: service for service in cached if service is not None}
        unmarked_slices = [without_marks(endpoint_slice, {node}) for endpoint_slice in slices]
        selection = PodSelection(node, unusable, services, world, self._lb_class)
        return selection.candidates(unmarked_slices, self._scope)

    def covers(
        self, pod: str, node: NodeName, lost: AbstractSet[NodeName], slices: Sequence[EndpointSlice], world: World
    ) -> bool:
        """Return whether fast failover would set a Pod not ready, given the EndpointSlices of all its Services."""
        for candidate in self.candidates(node, lost, slices, world):
            if candidate.name == pod and not candidate.objection:
                services = sorted(map(ServiceKey, candidate.services))
                return candidate.opted_in or self.workloads.samples.find_in_any(services, pod).is_stateless
        return False


def without_marks(endpoint_slice: EndpointSlice, nodes: AbstractSet[NodeName]) -> EndpointSlice:
    """Return a copy of an EndpointSlice in which the endpoints on `nodes` are ready, as before fast failover marked them."""
    endpoints = list(endpoint_slice.endpoints or ())
    for index, endpoint in enumerate(endpoints):
        if endpoint.node_name in nodes:
            endpoints[index] = replace(endpoint, conditions=_READY)
    return replace(endpoint_slice, endpoints=tuple(endpoints))
