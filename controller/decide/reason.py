"""Reasons why a Service has or lacks an IP. /status and `lbctl explain` show the values.

The message for a specific case is the `detail` of a Decision or Refusal.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Literal

import msgspec


class Reason(StrEnum):
    """The reason for a decision about a Service."""

    ASSIGNED = "ASSIGNED"
    """An IP was just assigned; the status write may still be in flight."""
    HOLDS_ADDRESS = "HOLDS_ADDRESS"
    """The Service keeps the IP in its status."""
    HOLDS_FROM_BROKEN_POOL = "HOLDS_FROM_BROKEN_POOL"
    """The Service keeps its IP although the pool is invalid."""
    AWAITS_POOL = "AWAITS_POOL"
    """The Service's IP is in no pool, but its pool may yet be created."""
    AWAITS_EDITS = "AWAITS_EDITS"
    """The Service gets no other IP for a few seconds, because an edit may take several writes."""
    HANDS_OVER = "HANDS_OVER"
    """The Service is the source of an IP transfer."""
    TAKES_OVER = "TAKES_OVER"
    """The Service is the target of an IP transfer, and already has the IP."""
    NOT_LOAD_BALANCER = "NOT_LOAD_BALANCER"
    DELETED = "DELETED"
    """The Service was deleted, and only finalizers keep its object."""
    OTHER_CLASS = "OTHER_CLASS"
    """Its loadBalancerClass belongs to another controller, so it is ignored."""
    NO_POOLS = "NO_POOLS"
    NO_CLUSTER_IP = "NO_CLUSTER_IP"
    NOT_ENOUGH_CLUSTER_IPS = "NOT_ENOUGH_CLUSTER_IPS"
    UNKNOWN_FAMILY = "UNKNOWN_FAMILY"
    """The IP family cannot be determined from its cluster IPs."""
    BAD_REQUEST = "BAD_REQUEST"
    """The requested IP or pool cannot be parsed, or its annotation is misspelled."""
    WRONG_FAMILY = "WRONG_FAMILY"
    """The requested IP is not in the family of the cluster IP."""
    NOT_IN_A_POOL = "NOT_IN_A_POOL"
    """No pool can assign the requested IP."""
    ADDRESS_IN_USE = "ADDRESS_IN_USE"
    ADDRESS_KEPT = "ADDRESS_KEPT"
    """The requested IP is retained for a deleted Service in another namespace."""
    ADDRESS_OF_NODE = "ADDRESS_OF_NODE"
    """The requested IP belongs to a Node."""
    ADDRESS_OF_GATEWAY = "ADDRESS_OF_GATEWAY"
    """The IP is a node's default gateway, and assigned only on request."""
    ADDRESS_OF_API_SERVER = "ADDRESS_OF_API_SERVER"
    """`metallb-py api-ip` holds the IP. A Service that has it loses it."""
    NETWORK_ADDRESS = "NETWORK_ADDRESS"
    BROADCAST_ADDRESS = "BROADCAST_ADDRESS"
    """Clients cannot reach the requested IP over layer 2."""
    ADDRESS_TAKEN = "ADDRESS_TAKEN"
    """Conflict detection found that a host outside the cluster uses the IP."""
    OUTSIDE_NETWORKS = "OUTSIDE_NETWORKS"
    """The IP is outside the nodes' subnets, so only a router with an on-link route reaches it."""
    EXTERNAL_IP_CONFLICT = "EXTERNAL_IP_CONFLICT"
    """Another Service lists the IP in spec.externalIPs."""
    UNKNOWN_POOL = "UNKNOWN_POOL"
    POOL_BROKEN = "POOL_BROKEN"
    POOL_NOT_FOR_SERVICE = "POOL_NOT_FOR_SERVICE"
    """The pool is restricted to other namespaces or Services."""
    POOL_MISMATCH = "POOL_MISMATCH"
    """The requested IP is not in the requested pool."""
    POOL_EXHAUSTED = "POOL_EXHAUSTED"
    NAMESPACE_QUOTA = "NAMESPACE_QUOTA"
    """The namespace has reached its IP quota."""
    NO_SUITABLE_POOL = "NO_SUITABLE_POOL"
    """No pool that it may use auto-assigns IPs of its family."""

    FAILED = "FAILED"
    """Internal error: the Service is left unchanged, and the log has the cause."""


class ServiceEvent(msgspec.Struct, frozen=True):
    """A Kubernetes Event to emit on a Service."""

    type: Literal["Normal", "Warning"]
    reason: str
    note: str
