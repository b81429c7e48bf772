"""Decides when a Service no longer needs to avoid a node's endpoints. A pure state machine.

A redirect ends when kube-proxy and the ingress controllers can have learnt that the endpoints are gone. Say a node dies
at 0 s, Kubernetes sets its Pod to not ready at 50 s, and the redirect expires at 110 s. So a Service has a state on each
*troubled* node, which is one that is missing, failed or unreliable, or a former node of lost_endpoints.py:

    state      event                          next state
    any        an endpoint there is in use    IN_USE
    IN_USE     none is any more               DROPPED
    DROPPED    CATCH_UP_S pass                EXPIRED

Nobody learns anything without an API server, or in the backoff after its outage. Until that is over, nothing expires.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from typing import Final, NamedTuple

from config.model import NodeName, ServiceKey
from metallb_py.kube.objects import EndpointSlice, Service
from speaker.decide.time_limits import CATCH_UP_S
from speaker.steering.avoidance.endpoint_slices import endpoints_in, nodes_in_use

BATCH_S: Final = 5.0
"""Expiry times are rounded up to a multiple of this, because each change of the redirects loads all their rules."""
_NEVER: Final = math.inf

type Expired = AbstractSet[tuple[ServiceKey, NodeName]]
"""The Services that no longer need to avoid a node, each with that node."""


class _Use(Enum):
    """The state of a Service on a troubled node."""

    IN_USE = auto()
    """An endpoint there is ready, or serves while it terminates."""
    DROPPED = auto()
    """No endpoint is, but kube-proxy's or an ingress controller's watch may hang."""
    EXPIRED = auto()
    """The Service is left to kube-proxy."""


class _Standing(NamedTuple):
    state: _Use
    expires_at: float = _NEVER
    """When DROPPED ends."""


_IN_USE: Final = _Standing(_Use.IN_USE)
_EXPIRED: Final = _Standing(_Use.EXPIRED)


class RedirectExpiry:
    """The state of each Service on each troubled node. Call observe() for the Services that change, and then expire()."""

    def __init__(self) -> None:
        self.expired: Expired = frozenset()
        """The result. It is replaced by a new object whenever it changes."""
        self.in_use: Counter[NodeName] = Counter()
        """The troubled nodes that have an endpoint which kube-proxy may use, each with the number of such Services."""
        self._entries: dict[ServiceKey, dict[NodeName, _Standing]] = {}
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
        """Update the states of a Service on the `troubled` nodes, and forget those on other nodes."""
        before = self._entries.pop(key, {})
        listed_nodes = {endpoint.node_name for endpoint in endpoints_in(slices)}
        # A node whose endpoints have been removed still counts, because kube-proxy may not know of that yet.
        nodes_of_service = listed_nodes.union(before) if slices else set()
        nodes = [node for node in troubled if node in nodes_of_service]
        if not nodes and not before:
            return

        used_nodes = set() if _only_publishes_names(service, slices) else nodes_in_use(slices)
        after = {node: _next_entry(before.get(node, _IN_USE), now, is_used=node in used_nodes) for node in nodes}
        if after:
            self._entries[key] = after

        self.in_use.subtract(_nodes_in(_Use.IN_USE, before))
        self.in_use.update(_nodes_in(_Use.IN_USE, after))
        self.in_use = +self.in_use  # The unary plus removes the nodes whose count is 0.

        for entry in after.values():
            self._next_check_at = min(self._next_check_at, entry.expires_at)
        if _nodes_in(_Use.EXPIRED, before) != _nodes_in(_Use.EXPIRED, after):  # One must leave `expired`.
            self._next_check_at = now

    def expire(self, now: float, backoff_ends_at: float = -math.inf) -> None:
        """Bring `expired` up to date. Nothing is added before `backoff_ends_at`."""
        if now < self._next_check_at:
            return
        self._next_check_at = _NEVER
        expired = set()
        for key, by_node in self._entries.items():
            for node, entry in by_node.items():
                due_at = max(entry.expires_at, backoff_ends_at)
                if entry.state is _Use.EXPIRED or due_at <= now:
                    by_node[node] = _EXPIRED
                    expired.add((key, node))
                else:
                    self._next_check_at = min(self._next_check_at, due_at)
        if expired != self.expired:
            self.expired = frozenset(expired)


def _next_entry(entry: _Standing, now: float, *, is_used: bool) -> _Standing:
    if is_used:
        return _IN_USE
    if entry.state is _Use.IN_USE:
        return _Standing(_Use.DROPPED, math.ceil((now + CATCH_UP_S) / BATCH_S) * BATCH_S)
    return entry


def _nodes_in(state: _Use, entries: dict[NodeName, _Standing]) -> set[NodeName]:
    return {node for node, entry in entries.items() if entry.state is state}


def _only_publishes_names(service: Service | None, slices: Sequence[EndpointSlice]) -> bool:
    """Return whether a headless Service lists Pods as ready that do not serve, as a StatefulSet's Service often does for DNS.

    kube-proxy has no rules for such a Service, so it must not keep a dead node in use for good.
    """
    lists_unready_pods = any(endpoint.is_ready and not endpoint.is_presumed_to_serve for endpoint in endpoints_in(slices))
    return lists_unready_pods and service is not None and service.is_headless
