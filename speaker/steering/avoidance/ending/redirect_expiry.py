"""Decides when a Service no longer needs to avoid a node's endpoints. A pure state machine.

A redirect ends when kube-proxy and the ingress controllers can have learnt that the endpoints are gone. Say a node dies
at 0 s, Kubernetes sets its Pod to not ready at 50 s, and the redirect expires at 110 s. So a Service has one of three states on
each *troubled* node, which is one that is missing, failed or unreliable, or a former node of lost_endpoints.py:

    state      meaning                                                                      its expiry time is
    in use     an endpoint there is ready, or serves while it terminates                    never
    dropped    no endpoint is, but kube-proxy's or an ingress controller's watch may hang   CATCH_UP_S after the drop
    expired    that time has passed, so the Service is left to kube-proxy                   in the past

Nobody learns anything without an API server, or in the backoff after its outage. Until that is over, nothing expires.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from config.model import NodeName, ServiceKey
from metallb_py.kube.objects import EndpointSlice, Service
from speaker.decide.time_limits import CATCH_UP_S
from speaker.steering.avoidance.endpoint_slices import endpoints_in, nodes_in_use

BATCH_S: Final = 5.0
"""Expiry times are rounded up to a multiple of this, because each change of the redirects loads all their rules."""
_NEVER: Final = math.inf

type Expired = AbstractSet[tuple[ServiceKey, NodeName]]
"""The Services that no longer need to avoid a node, each with that node."""


class RedirectExpiry:
    """The expiry time of each Service on each troubled node. Call observe() for the Services that change, and then expire()."""

    def __init__(self) -> None:
        self.expired: Expired = frozenset()
        """The result. It is replaced by a new object whenever it changes."""
        self.in_use: Counter[NodeName] = Counter()
        """The troubled nodes that have an endpoint which kube-proxy may use, each with the number of such Services."""
        self._expires_at: dict[ServiceKey, dict[NodeName, float]] = {}
        self._next_check_at = _NEVER

    @property
    def wake_at(self) -> float | None:
        """When expire() is due."""
        return self._next_check_at if self._next_check_at < _NEVER else None

    def observe(
        self,
        key: ServiceKey,
        service: Service | None,
        slices: Sequence[EndpointSlice],
        troubled: AbstractSet[NodeName],
        now: float,
    ) -> None:
        """Update the expiry times of a Service on the `troubled` nodes, and forget its times on other nodes."""
        before = self._expires_at.pop(key, {})
        listed_nodes = {endpoint.node_name for endpoint in endpoints_in(slices)}
        # A node whose endpoints have been removed still counts, because kube-proxy may not know of that yet.
        nodes_of_service = listed_nodes.union(before) if slices else set()
        nodes = [node for node in troubled if node in nodes_of_service]
        if not nodes and not before:
            return

        used_nodes = set() if _only_publishes_names(service, slices) else nodes_in_use(slices)
        after = {}
        for node in nodes:
            if node in used_nodes:
                after[node] = _NEVER
            else:  # A countdown that has begun goes on.
                after[node] = min(before.get(node, _NEVER), _expiry_time(now))
        if after:
            self._expires_at[key] = after

        self.in_use.subtract(_nodes_without_expiry(before))
        self.in_use.update(_nodes_without_expiry(after))
        self.in_use = +self.in_use  # The unary plus removes the nodes whose count is 0.

        for node in before.keys() | after.keys():
            expires_at = after.get(node, _NEVER)
            if (key, node) not in self.expired:
                self._next_check_at = min(self._next_check_at, expires_at)
            elif expires_at > now:  # It is in use again, or its node has recovered, so it must leave `expired`.
                self._next_check_at = now

    def expire(self, now: float, backoff_ends_at: float = -math.inf) -> None:
        """Bring `expired` up to date. Nothing is added before `backoff_ends_at`."""
        if now < self._next_check_at:
            return
        self._next_check_at = _NEVER
        expired = set()
        for key, by_node in self._expires_at.items():
            for node, expires_at in by_node.items():
                has_expired_before = (key, node) in self.expired
                due_at = expires_at if has_expired_before else max(expires_at, backoff_ends_at)
                if due_at <= now:
                    expired.add((key, node))
                else:
                    self._next_check_at = min(self._next_check_at, due_at)
        if expired != self.expired:
            self.expired = frozenset(expired)


def _only_publishes_names(service: Service | None, slices: Sequence[EndpointSlice]) -> bool:
    """Return whether a headless Service lists Pods as ready that do not serve, as a StatefulSet's Service often does for DNS.

    kube-proxy has no rules for such a Service, so it must not keep a dead node in use for good.
    """
    lists_unready_pods = any(endpoint.is_ready and not endpoint.is_presumed_to_serve for endpoint in endpoints_in(slices))
    return lists_unready_pods and service is not None and service.is_headless


def _expiry_time(dropped_at: float) -> float:
    return math.ceil((dropped_at + CATCH_UP_S) / BATCH_S) * BATCH_S


def _nodes_without_expiry(expires_at: dict[NodeName, float]) -> list[NodeName]:
    return [node for node, at in expires_at.items() if at == _NEVER]
