"""Decides which Pods to read, so that it is known of every workload whether it is stateless. Pure.

Only a stateless Pod can be replaced by another. An EndpointSlice does not show if a Pod has state, and no API server may be
left when its node dies. So one Pod of each workload, its *sample*, is read beforehand. A Service passes two queues for that:

    1. changed()       The Service `web` gets the endpoint web-6d4f8-x7k2p. It joins the queue of changed Services.
    2. catch_up()      No sample applies to that Pod, so `web` moves to the queue of unread Services.
    3. next_unread()   returns web-6d4f8-x7k2p, which workload_reader.py fetches from the API server.
    4. record()        stores it in workload_samples.py. `web` counts as changed again, since it may have another workload.

From then on, `samples` answers for every Pod named web-6d4f8-*.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable
from itertools import islice
from typing import Final, NamedTuple

from config.model import ServiceKey
from metallb_py.kube.objects import Pod
from speaker import lost_pods
from speaker.decide.failover_scope import Scope
from speaker.decide.world import World
from speaker.gossip.messages import SharedSamples
from speaker.steering.avoidance.endpoint_slices import Caches, endpoints_in, pod_name
from speaker.steering.avoidance.replaceable.workload_samples import Samples

SERVICES_PER_STEP: Final = 200
"""The size of a batch of changed Services."""


class Unread(NamedTuple):
    """A Pod that has yet to be fetched from the API server, by its name in the namespace of its Service."""

    service: ServiceKey
    pod: str


class Workloads:
    """The two queues, and the samples that they lead to.

    `scope` is fast failover's setting: with Scope.ALL, every Service counts, and otherwise only our LoadBalancer Services.
    """

    def __init__(self, caches: Caches, scope: Scope) -> None:
        self._caches = caches
        self._scope = scope
        self._changed: dict[ServiceKey, None] = {}
        """The queue of Services to check for new workloads."""
        self._unread: OrderedDict[ServiceKey, None] = OrderedDict()
        """The queue of Services that have a workload without a sample."""
        self.samples = Samples()

    @property
    def unread(self) -> Collection[ServiceKey]:
        """The Services that have a workload without a sample, in the order in which their Pods will be read."""
        return self._unread.keys()

    # The four steps.

    def changed(self, services: Iterable[ServiceKey]) -> None:
        """Queue these Services, of any type, for a check for new workloads, because they or their slices changed."""
        self._changed |= dict.fromkeys(sorted(services))

    def catch_up(self, world: World) -> bool:
        """Check one batch of changed Services for new workloads, and return whether none is left."""
        for key in list(islice(self._changed, SERVICES_PER_STEP)):
            del self._changed[key]
            self._check_service(key, world)
        return not self._changed

    def next_unread(self, world: World) -> Unread | None:
        """Finish catching up, and return a Pod to fetch from a workload without a sample; None if there is none."""
        while self._changed:
            self.catch_up(world)
        while self._unread:
            key = next(iter(self._unread))
            if name := self._unread_pod(key):
                return Unread(key, name)
            del self._unread[key]  # It needs no more samples.
        return None

    def record(self, unread: Unread, pod: Pod | None) -> None:
        """Store a Pod that was read as a sample. `pod` is None if it is gone or unreadable."""
        self.samples.record(unread.service, unread.pod, pod)
        self.changed([unread.service])

    def _check_service(self, key: ServiceKey, world: World) -> None:
        """Queue a changed Service if it has a workload without a sample. A Service that is queued already keeps its place."""
        self._forget_former_pods(key)
        service = self._caches.cached_service(key)
        is_in_scope = key in world.services or self._scope is Scope.ALL
        if service is None or not is_in_scope or not self._unread_pod(key):
            self._unread.pop(key, None)
            return
        self._unread[key] = None
        is_dns = any(port.port == lost_pods.DNS_PORT for port in service.spec.ports or ())
        if is_dns:  # Everything depends on DNS, so it is read first.
            self._unread.move_to_end(key, last=False)

    def _forget_former_pods(self, key: ServiceKey) -> None:
        """Drop the samples that are no longer the Service's endpoints. A DaemonSet's new Pods may have another template."""
        current_pods: set[str] = set()
        if self.samples.pods_read(key) and self._caches.cached_service(key) is not None:
            current_pods = set(map(pod_name, endpoints_in(self._caches.slices_of(key))))
        self.samples.keep_only(key, current_pods)

    def _unread_pod(self, key: ServiceKey) -> str:
        """Return the name of a Service's Pod to which no sample applies; empty if there is none."""
        unknown = (name for name in self._pods_worth_reading(key) if self.samples.find(key, name) is None)
        return next(unknown, "")

    def _pods_worth_reading(self, key: ServiceKey) -> list[str]:
        """Return the Pods of a Service that may replace each other, or be an ingress controller. Only those are read."""
        service = self._caches.cached_service(key)
        if service is None or service.is_headless:
            return []
        pods = [endpoint for endpoint in endpoints_in(self._caches.slices_of(key)) if pod_name(endpoint)]
        nodes = {endpoint.node_name for endpoint in pods}
        return list(map(pod_name, pods)) if len(nodes) > 1 or service.spec.type == "LoadBalancer" else []

    def adopt(self, exported: SharedSamples) -> list[ServiceKey]:
        """Store another speaker's samples of the `unread` Services, which saves steps 3 and 4. Return those Services."""
        adopted = [key for key in exported if key in self._unread]
        for key in adopted:
            self.samples.adopt(key, exported[key])
        self.changed(adopted)
        return adopted
