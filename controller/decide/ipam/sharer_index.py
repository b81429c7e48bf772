"""An index for the ledger: which of an IP's many users could conflict with another Service. Pure."""

from __future__ import annotations

from itertools import islice
from typing import Final

import msgspec

from config.model import ServiceKey
from controller.decide.sharing import Port, Sharing

_EXAMPLES: Final = 3
"""One example is enough, but the caller may ignore two Services: the one that asks, and the source of a transfer."""


class SharerIndex(msgspec.Struct):
    """The users of one IP that have a sharing key.

    They can all share with each other. So they have the same key, and the same backend unless all of them allow different Pods.
    """

    users: dict[ServiceKey, None] = {}
    by_port: dict[Port, ServiceKey] = {}
    by_backend: dict[str, dict[ServiceKey, None]] = {}
    same_pods: dict[ServiceKey, None] = {}
    """The users that do not allow different Pods."""

    def add(self, service: ServiceKey, sharing: Sharing) -> None:
        """Add a user."""
        self.users[service] = None
        self.by_port.update(dict.fromkeys(sharing.ports, service))
        self.by_backend.setdefault(sharing.backend, {})[service] = None
        if not sharing.different_pods:
            self.same_pods[service] = None

    def remove(self, service: ServiceKey, sharing: Sharing) -> None:
        """Remove a user."""
        del self.users[service]
        for port in sharing.ports:
            del self.by_port[port]
        del self.by_backend[sharing.backend][service]
        if not self.by_backend[sharing.backend]:
            del self.by_backend[sharing.backend]
        self.same_pods.pop(service, None)

    def rivals(self, sharing: Sharing) -> set[ServiceKey]:
        """Return the users of these ports, and examples of the others. A Service that can share with them can with all."""
        rivals = {self.by_port[port] for port in sharing.ports if port in self.by_port}
        rivals.update(islice(self.same_pods, _EXAMPLES))
        # Take one backend more, because one of them may be that of `sharing`, which does not conflict.
        for same_backend in islice(self.by_backend.values(), _EXAMPLES + 1):
            rivals.update(islice(same_backend, _EXAMPLES))
        return rivals
