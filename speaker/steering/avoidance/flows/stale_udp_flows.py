"""Decides which UDP flows to delete because an outdated redirect has pinned them to a Pod that is gone. Pure.

1. A redirect sends a Service's UDP port to the Pods a and b.
2. Pod b is deleted. kube-proxy deletes the conntrack entries that lead to b, but only this once.
3. Our redirect lags behind, so the client's next datagram makes a new entry that leads to b.
4. The client keeps sending, so that entry never times out, and the client never gets a reply again.

So we repeat the deletion. For that, the flows to each backend pass three states:

    state     meaning                                       it ends
    current   a loaded redirect leads to the backend        when the redirects drop the backend
    former    none does, but the backend may still serve    when its EndpointSlice shows that it does not, or after REMEMBER_S
    due       it does not serve, so the flows are stale     when they have been deleted

A former backend that serves for all of REMEMBER_S keeps its flows. That is the usual case when a redirect simply ends.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address
from typing import Final

from config.model import IPAddress, ServiceKey
from metallb_py.kernel.netfilter.flows import Frontend
from speaker.steering.avoidance.endpoint_slices import Caches, endpoints_in
from speaker.steering.avoidance.redirects import Redirects

REMEMBER_S: Final = 120.0
"""How long a former backend is remembered while it seems to serve. By then, a watch that hung has been replaced."""

type UdpFlows = tuple[Frontend, IPAddress]
"""The flows from a UDP port of a Service's IP to the backend with this IP."""


class StaleUdpFlows:
    """The state of the flows to each backend of a redirected UDP port.

    Call step() while it `has_work`, and at `wake_at`. Delete the flows that it returns, and report that with deleted().
    """

    def __init__(self, caches: Caches) -> None:
        self._caches = caches
        self._loaded = Redirects()
        # The three states.
        self._current: dict[UdpFlows, ServiceKey] = {}
        self._former: dict[ServiceKey, dict[UdpFlows, float]] = {}
        """Each Service's flows to former backends, with the time at which they are forgotten."""
        self._due: set[UdpFlows] = set()
        # What step() has to look at.
        self._services_to_check: set[ServiceKey] = set()
        """The Services in which a former backend may have stopped serving."""
        self._next_forget_at = math.inf
        """The earliest time in `_former`."""

    @property
    def has_work(self) -> bool:
        """Whether step() may return flows."""
        return bool(self._services_to_check or self._due)

    @property
    def wake_at(self) -> float | None:
        """When to call step() even without work, so that old backends are forgotten."""
        return self._next_forget_at if self._next_forget_at < math.inf else None

    # From current to former.

    def follow(self, loaded: Redirects, now: float) -> None:
        """Record the redirects that the kernel has now. Each backend that has left them becomes a former one."""
        if loaded is self._loaded:
            return
        self._loaded = loaded
        before = self._current
        self._current = dict(_udp_flows_of(loaded))
        dropped = {flows: key for flows, key in before.items() if flows not in self._current}
        self.add_former(dropped, now)

    def add_former(self, service_by_flows: Mapping[UdpFlows, ServiceKey], now: float) -> None:
        """Remember these flows as leading to former backends."""
        forget_at = now + REMEMBER_S
        for flows, key in service_by_flows.items():
            self._former.setdefault(key, {})[flows] = forget_at
            self._services_to_check.add(key)
            self._next_forget_at = min(self._next_forget_at, forget_at)

    # From former to due.

    def changed(self, services: Iterable[ServiceKey]) -> None:
        """Queue these Services for step(), because they or their EndpointSlices have changed."""
        if self._former:
            self._services_to_check.update(key for key in services if key in self._former)

    def step(self, now: float) -> set[UdpFlows]:
        """Check the former backends of the queued Services, and return all flows that are due."""
        for key in self._services_to_check:
            self._check_former_backends(key)
        self._services_to_check = set()
        self._due -= self._current.keys()  # A redirect leads there again.
        if now >= self._next_forget_at:
            self._forget_old_backends(now)
        return set(self._due)

    def _check_former_backends(self, key: ServiceKey) -> None:
        """Make the flows to a Service's former backends due, if those backends no longer serve."""
        former = self._former.get(key, {})
        serving = set(self._serving_ips(key))
        for frontend, backend in list(former):
            if backend not in serving:
                del former[frontend, backend]
                self._due.add((frontend, backend))

    def _serving_ips(self, key: ServiceKey) -> Iterator[IPAddress]:
        for endpoint in endpoints_in(self._caches.slices_of(key)):
            if not endpoint.is_usable:
                continue
            try:
                yield ip_address(endpoint.addresses[0])
            except IndexError, ValueError:  # The API server accepts invalid IPs, such as those with leading zeros.
                continue

    # The two ways out.

    def deleted(self, flows: Iterable[UdpFlows]) -> None:
        """Record that these due flows were deleted from conntrack."""
        self._due.difference_update(flows)

    def _forget_old_backends(self, now: float) -> None:
        """Drop the former backends that have kept serving for REMEMBER_S."""
        self._next_forget_at = math.inf
        for key, former in list(self._former.items()):
            recent = {flows: forget_at for flows, forget_at in former.items() if forget_at > now}
            if recent:
                self._former[key] = recent
                self._next_forget_at = min(self._next_forget_at, *recent.values())
            else:
                del self._former[key]


def _udp_flows_of(redirects: Redirects) -> Iterator[tuple[UdpFlows, ServiceKey]]:
    """Yield the UDP flows that the redirects of external IPs and cluster IPs can create, each with its Service."""
    for part in (redirects, redirects.cluster_ips):  # The outer object itself has those of external IPs.
        for frontend, key in part.udp_services.items():
            for backend, _ in part.backends[frontend]:
                yield (frontend, backend), key
