"""Remembers the endpoints of a node that goes down, because clients use their IPs after the node is back. Pure.

A boot gives a node's Pods new IPs. kube-proxy and ingress controllers learn of that late if the API server was down too. So
the planners see the EndpointSlices through this module, which shows each old IP on a made-up *former node* that they avoid:

    what happens to node c                    the slices list      the planners see
    it is silent                              10.0.3.7 on c        the same; c is avoided
    its host answers, and it may have booted  10.0.3.7 on c        10.0.3.7 on c/former
    its kubelet reports the Pod's new IP      10.0.3.9 on c        the same, and 10.0.3.7 on c/former, not ready
    the redirect expires                      10.0.3.9 on c        the same

If c's speaker returns without a boot, and the slices list 10.0.3.7 as ready, the Pod has never stopped and is on c again.
So is one that becomes ready with its old IP, as on the host network.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from msgspec.structs import replace

from config.model import NodeName, ServiceKey
from metallb_py.kube.objects import Endpoint, EndpointConditions, EndpointSlice
from speaker.steering.avoidance.ending.redirect_expiry import Expired
from speaker.steering.avoidance.endpoint_slices import Caches, endpoints_in

_FORMER: Final = "/former"
"""No Node's name has a slash."""
_GONE: Final = EndpointConditions(ready=False, serving=False)


def former(node: NodeName) -> NodeName:
    """Return the name under which a node's old endpoints are shown."""
    return NodeName(node + _FORMER)


def is_former(node: str) -> bool:
    """Return whether a name is that of a former node."""
    return node.endswith(_FORMER)


def real_node(node: str) -> NodeName:
    """Return the Node that a name stands for, whether it is a former node or not."""
    return NodeName(node.removesuffix(_FORMER))


class Absences(NamedTuple):
    """The nodes whose Pods may have stopped."""

    down: AbstractSet[NodeName] = frozenset()
    """Those that are silent or shut down. Their endpoints are remembered."""
    missing: AbstractSet[NodeName] = frozenset()
    """Those of which it is not known yet whether they will return with a boot."""
    booted: AbstractSet[NodeName] = frozenset()
    """Those that are back, and have booted or may have."""
    api_server: bool = False
    """Whether the API server is away, or was until lately. The slices may then list Pods as ready that have stopped."""


class _Lost(NamedTuple):
    node: NodeName
    endpoint: Endpoint
    """As it was last listed."""
    endpoint_slice: EndpointSlice
    """The slice that has listed it, for its IP family and ports."""


class LostEndpoints:
    """The `caches` of Services and EndpointSlices, with the old endpoints on former nodes. Call observe() after each change."""

    def __init__(self, caches: Caches) -> None:
        self.former_nodes: AbstractSet[NodeName] = frozenset()
        """The former nodes that have an endpoint."""
        self.old_ips: AbstractSet[str] = frozenset()
        """The IPs of those endpoints."""
        # With slices_of(), these two make it the Caches that the planners see.
        self.cached_service = caches.cached_service
        self.services_with_slices = caches.services_with_slices
        self._caches = caches
        self._absences = Absences()
        self._lost: dict[ServiceKey, dict[str, _Lost]] = {}
        """Each Service's remembered endpoints, by their IP."""
        self._former_nodes_of: dict[ServiceKey, dict[str, NodeName]] = {}

    @property
    def is_empty(self) -> bool:
        """Whether no endpoint is remembered."""
        return not self._lost

    def slices_of(self, key: ServiceKey) -> Sequence[EndpointSlice]:
        """Return a Service's EndpointSlices, and after them some with its removed endpoints."""
        slices = self._caches.slices_of(key)
        lost = self._lost.get(key)
        if not lost or not slices:
            return slices
        listed = _by_ip(slices)
        removed = [entry for ip, entry in lost.items() if ip not in listed]
        stopped = {ip for ip, entry in lost.items() if self._has_stopped(entry.node, listed.get(ip))}
        if stopped:
            slices = [_with_former_nodes(endpoint_slice, stopped) for endpoint_slice in slices]
        return [*slices, *_slices_of_removed(removed)]

    # What is remembered.

    def observe(self, changed: AbstractSet[ServiceKey], absences: Absences, expired: Expired) -> set[ServiceKey]:
        """Remember and forget endpoints. Return the Services that may look different because of that."""
        before = self._absences
        self._absences = absences
        to_check = set(changed)
        if absences != before:
            to_check.update(self._lost)
        if absences.down - before.down:
            to_check.update(self._caches.services_with_slices())

        different = set()
        for key in to_check:
            had_former_nodes = key in self._former_nodes_of
            self._update(key, expired)
            if had_former_nodes or key in self._former_nodes_of:
                different.add(key)
        if to_check:
            self.former_nodes = {node for by_ip in self._former_nodes_of.values() for node in by_ip.values()}
            self.old_ips = frozenset().union(*self._former_nodes_of.values())
        return different

    def reset(self) -> None:
        """Forget all endpoints."""
        self.former_nodes = frozenset()
        self.old_ips = frozenset()
        self._absences = Absences()
        self._lost = {}
        self._former_nodes_of = {}

    def _update(self, key: ServiceKey, expired: Expired) -> None:
        """Update the remembered endpoints of a Service."""
        slices = self._caches.slices_of(key)
        known = self._lost.pop(key, {}) | _endpoints_on(self._absences.down, slices)
        self._former_nodes_of.pop(key, None)
        if not known or not slices:
            return

        listed = _by_ip(slices)
        for ip, entry in known.items():
            endpoint = listed.get(ip)
            if endpoint is not None and self._has_new_owner(entry, endpoint):
                continue
            has_stopped = self._has_stopped(entry.node, endpoint)
            may_have_stopped = has_stopped or self._is_away(entry.node) or self._absences.api_server
            shown_on = former(entry.node) if has_stopped else entry.node
            if not may_have_stopped or (key, shown_on) in expired:
                continue
            self._lost.setdefault(key, {})[ip] = entry if endpoint is None else entry._replace(endpoint=endpoint)
            if has_stopped:
                self._former_nodes_of.setdefault(key, {})[ip] = shown_on

    def _has_new_owner(self, entry: _Lost, listed: Endpoint) -> bool:
        """Return whether a Pod of the same Service has a remembered IP now: on another node, or since the node's return."""
        is_ready_again = listed.is_ready and not entry.endpoint.is_ready
        return is_ready_again or listed.node_name != entry.node

    def _has_stopped(self, node: NodeName, listed: Endpoint | None) -> bool:
        """Return whether a remembered endpoint belongs on the former node, given how the slices list its IP now."""
        if listed is None or node in self._absences.booted:
            return True
        return not listed.is_usable_by_proxy and not self._is_away(node)

    def _is_away(self, node: NodeName) -> bool:
        return node in self._absences.down or node in self._absences.missing


def _by_ip(slices: Iterable[EndpointSlice]) -> dict[str, Endpoint]:
    return {endpoint.addresses[0]: endpoint for endpoint in endpoints_in(slices) if endpoint.addresses}


def _endpoints_on(nodes: AbstractSet[NodeName], slices: Iterable[EndpointSlice]) -> dict[str, _Lost]:
    by_ip = {}
    for endpoint_slice in slices:
        for endpoint in endpoint_slice.endpoints or ():
            node = NodeName(endpoint.node_name or "")
            if node in nodes and endpoint.addresses:
                by_ip[endpoint.addresses[0]] = _Lost(node, endpoint, endpoint_slice)
    return by_ip


def _with_former_nodes(endpoint_slice: EndpointSlice, ips: AbstractSet[str]) -> EndpointSlice:
    """Return a copy of a slice in which the endpoints with these IPs are on their former nodes."""
    endpoints = list(endpoint_slice.endpoints or ())
    for index, endpoint in enumerate(endpoints):
        if endpoint.node_name and not ips.isdisjoint(endpoint.addresses):
            endpoints[index] = replace(endpoint, node_name=former(NodeName(endpoint.node_name)))
    return replace(endpoint_slice, endpoints=tuple(endpoints))


def _slices_of_removed(removed: Iterable[_Lost]) -> list[EndpointSlice]:
    """Return slices that list removed endpoints as not ready on their former nodes, one for each IP family and set of ports."""
    by_kind: dict[object, list[_Lost]] = defaultdict(list)
    for entry in removed:
        by_kind[entry.endpoint_slice.address_type, entry.endpoint_slice.ports].append(entry)
    slices = []
    for entries in by_kind.values():
        endpoints = tuple(replace(entry.endpoint, node_name=former(entry.node), conditions=_GONE) for entry in entries)
        slices.append(replace(entries[0].endpoint_slice, endpoints=endpoints))
    return slices
