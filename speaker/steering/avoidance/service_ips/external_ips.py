"""Plans the redirects of external IPs: which nodes each LoadBalancer Service avoids. Pure.

Avoiding a node that still works can do more harm than good, so there are three degrees:

    failed     always avoided
    doubtful   avoided if the Service has a ready endpoint elsewhere; for example, a node with a lossy link
    booted     avoided if a third of the Service's ready endpoints remains, so that those are not overloaded

service_redirects.py then computes each Service's redirects. A failed node can affect thousands of Services, so only those that
changed are computed again, and in batches, between which the speaker can answer ARP requests.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from config.model import NodeName, ServiceKey
from metallb_py.kube.objects import EndpointSlice
from speaker.decide.election import pool_for
from speaker.decide.world import World
from speaker.steering.avoidance.ending.lost_endpoints import is_former
from speaker.steering.avoidance.ending.redirect_expiry import RedirectExpiry
from speaker.steering.avoidance.endpoint_slices import Caches, endpoints_in, has_ready_endpoint
from speaker.steering.avoidance.redirects import Redirects
from speaker.steering.avoidance.service_ips import service_redirects
from speaker.steering.avoidance.service_ips.service_redirects import ServiceRedirects

WORK_PER_STEP: Final = 5_000
"""The size of a batch, in pairs of a port and an endpoint. Each takes a few microseconds."""
_WORK_PER_SERVICE: Final = 10
"""What a Service adds to a batch even without endpoints."""
OVERLOAD_MAX: Final = 3
"""The factor by which avoiding booted nodes may multiply the new connections of the other Pods."""


class ExternalIpPlanner:
    """Keeps the redirects of each LoadBalancer Service up to date.

    Call observe(), then avoid(), and then work() until nothing is `pending`.
    """

    def __init__(self, caches: Caches) -> None:
        self.pending: dict[ServiceKey, None] = {}
        """The queue of Services whose redirects may be out of date."""
        self.expiry = RedirectExpiry()
        """A Service's redirect around a node *expires* when kube-proxy can have dropped its endpoints there."""
        self._caches = caches
        self._world = World(NodeName(""))
        self._troubled: AbstractSet[NodeName] = frozenset()
        # The arguments of the last avoid().
        self._failed: AbstractSet[NodeName] = frozenset()
        self._doubtful: Sequence[AbstractSet[NodeName]] = ()
        self._booted: Sequence[NodeName] = ()
        # The result.
        self._by_service: dict[ServiceKey, ServiceRedirects] = {}
        self._has_changed = False
        """Whether `_by_service` has changed since work() last returned it."""

    def observe(
        self,
        world: World,
        changed: AbstractSet[ServiceKey],
        troubled: AbstractSet[NodeName],
        now: float,
        backoff_ends_at: float,
    ) -> set[ServiceKey]:
        """Update `expiry` for the `troubled` nodes, and queue the Services that have `changed`.

        Also queue those whose redirect has just expired or is needed again, and return them.
        """
        before = self.expiry.expired
        self._update_expiry(changed, troubled, now)
        self.expiry.expire(now, backoff_ends_at)
        expired_or_revived: set[ServiceKey] = set()
        if self.expiry.expired is not before:
            expired_or_revived = {key for key, _node in self.expiry.expired ^ before}
        to_plan = sorted(changed | expired_or_revived)
        load_balancers = [key for key in to_plan if key in world.services or key in self._by_service]
        self.pending |= dict.fromkeys(load_balancers)
        if world.cluster.config is not self._world.cluster.config:  # Any Service may have gained or lost its pool.
            self.pending |= dict.fromkeys(world.services)
        self._world = world
        return expired_or_revived

    def _update_expiry(self, changed: AbstractSet[ServiceKey], troubled: AbstractSet[NodeName], now: float) -> None:
        if troubled != self._troubled:  # Any Service may have an endpoint on a new node.
            self._troubled = troubled
            changed = {*changed, *self._caches.services_with_slices()}
        for key in changed:
            self.expiry.observe(key, self._caches.cached_service(key), self._caches.slices_of(key), troubled, now)

    def avoid(
        self, failed: AbstractSet[NodeName], doubtful: Sequence[AbstractSet[NodeName]] = (), booted: Sequence[NodeName] = ()
    ) -> None:
        """Set the nodes to avoid. A Service tries to do without each group of `doubtful`, then each of `booted`, in order.

        With doubtful=({b}, {c}), a Service with Pods on a, b and c avoids b and c. One with Pods only on b and c avoids only b.
        """
        avoids_nothing = not failed and not any(doubtful) and not booted
        if avoids_nothing:
            self.pending.clear()
            self._has_changed |= bool(self._by_service)
            self._by_service.clear()
        elif failed != self._failed or doubtful != self._doubtful or booted != self._booted:
            self.pending |= dict.fromkeys(self._world.services)
        self._failed = failed
        self._doubtful = doubtful
        self._booted = booted

    def work(self) -> Redirects | None:
        """Recompute one batch of pending Services. After the last batch, return all redirects if any has changed."""
        work_done = 0
        while self.pending and work_done < WORK_PER_STEP:
            key = next(iter(self.pending))
            del self.pending[key]
            before = self._by_service.get(key)
            after = self._redirects_of(key, before)
            if after is None:
                self._by_service.pop(key, None)
            else:
                self._by_service[key] = after
                work_done += after.size
            work_done += _WORK_PER_SERVICE
            self._has_changed |= after != before
        if self.pending or not self._has_changed:
            return None
        self._has_changed = False
        return service_redirects.combine(self._by_service)

    def _redirects_of(self, key: ServiceKey, before: ServiceRedirects | None) -> ServiceRedirects | None:
        load_balancer = self._world.services.get(key)
        service = self._caches.cached_service(key)
        if load_balancer is None or service is None:
            return None
        is_in_our_pool = isinstance(pool_for(load_balancer, self._world.cluster), str)
        if not is_in_our_pool:
            return None

        slices = self._caches.slices_of(key)
        avoided = self._failed_and_doubtful_nodes(key, slices)
        booted: set[NodeName] = set()
        if self._booted:
            booted = _dispensable_nodes(self._booted, slices, avoided)

        result = service_redirects.redirects_of(service, load_balancer.addresses, slices, avoided | booted, before)
        if result is None:
            return None
        # `avoided` lacks the booted nodes, but may have a "former" node: a made-up one with a booted node's old Pod IPs.
        nodes_with_endpoints = avoided.intersection(result.redirects.flows.values())
        avoids_only_booted_nodes = all(map(is_former, nodes_with_endpoints))
        if avoids_only_booted_nodes:  # Such a node probably works, so these rules end sooner if the speaker hangs.
            result.redirects.precautionary.update(result.redirects.backends)
        return result

    def _failed_and_doubtful_nodes(self, key: ServiceKey, slices: Sequence[EndpointSlice]) -> set[NodeName]:
        """Return the nodes of the first two degrees that a Service avoids."""
        avoided = self._failed
        for nodes in self._doubtful:
            if nodes and has_ready_endpoint(slices, outside=avoided | nodes):
                avoided = avoided | nodes
        return {node for node in avoided if (key, node) not in self.expiry.expired}


def _dispensable_nodes(
    booted: Sequence[NodeName], slices: Sequence[EndpointSlice], avoided: AbstractSet[NodeName]
) -> set[NodeName]:
    """Return the `booted` nodes that a Service can do without, in addition to the `avoided` nodes, within OVERLOAD_MAX.

    A Service has 1 ready Pod on node a, 2 on b and 3 on c, so 6 / 3 = 2 must remain. With booted=[c, b], it can do without c,
    which leaves 3. It keeps b, because only 1 would be left.
    """
    ready = (endpoint for endpoint in endpoints_in(slices) if endpoint.is_ready)
    ready_per_node = Counter(endpoint.node_name for endpoint in ready if endpoint.node_name not in avoided)
    remaining = ready_per_node.total()
    needed = max(1, remaining / OVERLOAD_MAX)
    dispensable = set()
    for node in booted:
        if remaining - ready_per_node[node] >= needed:
            remaining -= ready_per_node[node]
            dispensable.add(node)
    return dispensable
