"""Decides whether Services may share an IP.

The ledger checks every claim here. Two Services may share if they have the same sharing key, send traffic to the same
backends (or both to any node, or both allow different Pods), and use different ports.
Namespaces do not matter. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from config.model import IPAddress, ServiceKey
from config.rules import DIFFERENT_PODS
from config.text import join_limited

Port = tuple[str, int]
"""Protocol and number: TCP 53 and UDP 53 are different ports."""

NAMED_MAX: Final = 20
"""The most users that a message names."""


class Sharing(msgspec.Struct, frozen=True, weakref=True):
    """The properties of a Service that determine who can share its IP.

    `key` is the sharing key; without one, the other fields are empty. `backend` is empty if traffic may enter on any node.
    With externalTrafficPolicy Local it is the selector as text, because all Services on the IP then need their endpoints on
    the same nodes. With `different_pods`, the user of a Local Service takes care of that.
    """

    key: str = ""
    backend: str = ""
    ports: frozenset[Port] = frozenset()
    different_pods: bool = False

    def allows(self, other: Sharing) -> bool:
        """Return whether two Services can share an IP."""
        return self.ports.isdisjoint(other.ports) and not _incompatibility(self, other)


NOT_SHARED = Sharing()
"""The value for a Service without a sharing key."""


class Conflict(msgspec.Struct, frozen=True):
    """Why a Service cannot share an IP with its users; `port` is set for a port conflict."""

    address: IPAddress
    service: ServiceKey
    users: tuple[ServiceKey, ...]
    cause: str
    port: Port | None = None

    def __str__(self) -> str:
        users = join_limited(self.users, NAMED_MAX)
        if self.port is not None:
            protocol, number = self.port
            return f'port {protocol}/{number} is already in use on "{self.address}" by {users}'
        return f'can\'t change sharing key for "{self.service}", address also in use by {users} ({self.address}: {self.cause})'


def conflict(
    service: ServiceKey, sharing: Sharing, address: IPAddress, users: Iterable[tuple[ServiceKey, Sharing]]
) -> Conflict | None:
    """Return why the Service cannot share an IP with its users; None if it can."""
    other_users = sorted((user, theirs) for user, theirs in users if user != service)
    for _, theirs in other_users:
        cause = _incompatibility(sharing, theirs)
        if cause:
            return Conflict(address, service, tuple(user for user, _ in other_users), cause)
    for user, theirs in other_users:
        shared = sharing.ports & theirs.ports
        if shared:
            return Conflict(address, service, (user,), "the port is in use", min(shared))
    return None


def _incompatibility(sharing: Sharing, theirs: Sharing) -> str:
    """Return why two Services cannot share, regardless of ports; empty if they can."""
    if not sharing.key or not theirs.key:
        lacking = "the other Service" if sharing.key else "the Service"
        return f"{lacking} has no sharing key"
    if sharing.key != theirs.key:
        return "the sharing keys differ"  # Do not reveal the other key: it would let anyone share the IP.
    both_allow_different_pods = sharing.different_pods and theirs.different_pods
    if sharing.backend != theirs.backend and not both_allow_different_pods:
        return (
            "Services that share an IP must have the same externalTrafficPolicy, and with Local the same selector, "
            f'or each the annotation {DIFFERENT_PODS}: "true"'
        )
    return ""
