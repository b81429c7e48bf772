"""Direct server return: keeps each IP's shares up to date as Services and nodes change, and reports them.

Normally all of an IP's connections go through the one node that announces it. With direct server return, the node that
receives a packet passes it on unchanged to a node with one of the Service's Pods. That node's replies *return directly* to the
client, and not by way of the first node. So several nodes serve one IP, and the Pods see the client's address.

A node's *share* is its part of the new connections: with two Pods on node a and one on b, about 2/3 and 1/3.

Shares are computed for a Service, but apply to an IP, which several Services may have. So a change takes three steps:

    1. sync()        picks the Services to recompute, a batch at a time, so that a large cluster does not block the speaker
    2. _update()     recomputes one Service (service_shares.py), files the result under its IPs, and reports what has changed
    3. _merge_ips()  combines the Services of each affected IP into `shares`, which the lap's rules follow
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec.structs import replace
from prometheus_client import Gauge

from config.model import IPAddress, NodeName, ServiceKey
from metallb_py.status.steering import DirectReturnStatus
from speaker.decide.backlog import batch_size
from speaker.decide.direct_return import NO_RETURN_ROUTE, Shares, interned
from speaker.decide.plan import NAMED_MAX, Plan
from speaker.decide.sharing import is_shared
from speaker.decide.world import Service, TrafficPolicy, World
from speaker.steering.forwarding.service_shares import NO_SHARES, ServiceShares, shares_of

BULK_FACTOR: Final = 5
"""How many Services that share one computation cost as much as one that needs its own."""


class _ServicesOnIp(msgspec.Struct):
    """The shares of each Service on one IP, and which of those Services are `waiting` for this node's kube-proxy."""

    by_service: dict[ServiceKey, Shares] = {}
    waiting: set[ServiceKey] = set()

    def merged(self) -> Shares:
        """Return the IP's shares.

        Services on one IP normally have equal shares, so the first by name stands for all.
        While any of them waits, this node leaves its own share with the node that served it before (lap/ips.py).
        """
        first = self.by_service[min(self.by_service)]
        return interned(replace(first, waiting=True)) if self.waiting else first


def _affects_all_services(before: World, after: World) -> bool:
    """Return whether two snapshots differ in the cluster, this node's interfaces, or its wait to join memberlist."""
    return after.cluster is not before.cluster or after.links is not before.links or after.join_wait != before.join_wait


class DirectReturn:
    """Computes and reports each node's share, or fraction of new connections, of the Services with direct server return.

    The reconcile loop calls sync() until nothing is `pending`, and passes `shares` to the lap.

    `is_ready` says whether the local kube-proxy serves a Service, and `warn` writes an Event.
    The labels of `gauge` are a Service, an IP and a node.
    """

    def __init__(
        self,
        plan: Plan,
        is_ready: Callable[[Service], bool],
        warn: Callable[[ServiceKey, str, str], None],
        gauge: Gauge,
    ) -> None:
        self.shares: dict[IPAddress, Shares] = {}
        """The shares of each IP. Equal ones are one object."""
        self.pending: dict[ServiceKey, None] = {}
        """The Services whose shares may be out of date, as an ordered set."""
        self._plan = plan
        self._is_ready = is_ready
        self.warn = warn
        self._gauge = gauge
        self._world = World(NodeName(""))
        self._by_service: dict[ServiceKey, ServiceShares] = {}
        """Each Service's last result: the shares of its IPs, or the `obstacle` that says why it has none."""
        self._by_ip: dict[IPAddress, _ServicesOnIp] = {}
        """The same shares, filed by IP."""
        self._touched_ips: list[IPAddress] = []
        """The IPs whose entry in `_by_ip` may be newer than `shares`."""

    def sync(self, world: World, decided: Collection[ServiceKey] | None = None) -> list[IPAddress]:
        """Recompute the shares of the Services whose election was just `decided`, and of one batch of pending Services.

        Without `decided`, any Service may have changed. Return the IPs whose shares have.
        """
        before = self._world
        self._world = world
        if decided is None or _affects_all_services(before, world):
            annotated = [key for key, service in world.services.items() if service.direct_return]
            self.pending |= dict.fromkeys((*self._by_service, *annotated))
        just_decided = dict.fromkeys(filter(self._is_relevant, decided or ()))
        self.pending |= just_decided  # If one Service raises an exception below, the rest remain pending.
        size = batch_size(len(world.cluster.nodes))
        oldest_pending = dict.fromkeys(self._next_batch(size))
        for key in just_decided | oldest_pending:
            del self.pending[key]
            self._update(key)
        return self._merge_ips()

    def _next_batch(self, size: int) -> Iterator[ServiceKey]:
        """Yield the oldest pending Services: `size` of them, or more if they share one computation."""
        room = size * BULK_FACTOR
        for key in self.pending:
            if room <= 0:
                return
            yield key
            service = self._world.services.get(key)
            is_divided_alike = service and service.policy is TrafficPolicy.CLUSTER and not is_shared(service, self._world)
            room -= 1 if is_divided_alike else BULK_FACTOR

    def _is_relevant(self, key: ServiceKey) -> bool:
        """Return whether a Service asks for direct server return, or did at its last update."""
        service = self._world.services.get(key)
        return key in self._by_service or (service is not None and bool(service.direct_return))

    def _update(self, key: ServiceKey) -> None:
        """Recompute one Service's shares, update the index by IP, and report a change."""
        service = self._world.services.get(key)
        after = NO_SHARES if service is None else shares_of(service, self._plan, self._world)
        before = self._by_service.pop(key, NO_SHARES)
        if after is not NO_SHARES:
            self._by_service[key] = after
        self._file_by_ip(key, service, before, after)
        has_report = before.reported_here or after.reported_here or after.warning
        if has_report and after != before:
            self._report(key, before, after)

    def _file_by_ip(self, key: ServiceKey, service: Service | None, before: ServiceShares, after: ServiceShares) -> None:
        """Replace a Service's entries in `_by_ip`. `service` is None if it has been deleted."""
        for ip in before.by_ip:
            on_ip = self._by_ip[ip]
            del on_ip.by_service[key]
            on_ip.waiting.discard(key)
        waits = service is not None and bool(after.by_ip) and self._waits_for_proxy(service)
        for ip, shares in after.by_ip.items():
            on_ip = self._by_ip.setdefault(ip, _ServicesOnIp())
            on_ip.by_service[key] = shares
            if waits:
                on_ip.waiting.add(key)
        self._touched_ips += before.by_ip | after.by_ip

    def _merge_ips(self) -> list[IPAddress]:
        """Update `shares` for the touched IPs, and return those that have changed."""
        touched = self._touched_ips
        self._touched_ips = []
        changed = []
        for ip in touched:
            on_ip = self._by_ip.get(ip)
            merged = on_ip.merged() if on_ip is not None and on_ip.by_service else None
            if merged is None:
                self._by_ip.pop(ip, None)
            if merged is self.shares.get(ip):
                continue
            changed.append(ip)
            if merged is None:
                del self.shares[ip]
            else:
                self.shares[ip] = merged
        return changed

    def _waits_for_proxy(self, service: Service) -> bool:
        """Return whether this node's kube-proxy has yet to catch up with a Service, so that connections could fail here."""
        has_local_pod = self._world.me in service.weights  # kube-proxy may not have seen the Pod yet.
        # Or it may not have seen that externalTrafficPolicy has changed from Local, which has a health check port, to Cluster.
        has_left_policy_local = bool(service.former_health_port)
        return (has_local_pod or has_left_policy_local) and not self._is_ready(service)

    def _report(self, key: ServiceKey, before: ServiceShares, after: ServiceShares) -> None:
        """Write an Event for each new problem, and update the metric."""
        if after.warning and after.warning != before.warning:
            self.warn(key, "DirectServerReturnUnavailable", after.warning)
        for ip, node in after.without_return_route() - before.without_return_route():
            self.warn(key, "NoReturnRoute", f"{node} takes no share of {ip}: {NO_RETURN_ROUTE}")
        ratios = after.ratios()
        for ip, node in before.ratios().keys() - ratios.keys():
            with suppress(KeyError):
                self._gauge.remove(key, str(ip), node)
        for (ip, node), ratio in ratios.items():
            self._gauge.labels(key, str(ip), node).set(ratio)

    def status(self) -> DirectReturnStatus:
        """Return, for /status, each node's fraction of each IP's connections, and why annotated Services are not divided."""
        obstacles: dict[str, str] = {key: result.obstacle for key, result in self._by_service.items() if result.obstacle}
        ratios: dict[str, Mapping[Any, float]] = {}
        left_out: dict[str, Mapping[str, str]] = {}  # The nodes that get no share, each with the reason.
        without_return_route: set[tuple[str, int]] = set()
        for ip, shares in self.shares.items():
            text = str(ip)
            ratios[text] = shares.ratios
            left_out[text] = dict(islice(shares.left_out.items(), NAMED_MAX))
            without_return_route.update((node, ip.version) for node, why in shares.left_out.items() if why == NO_RETURN_ROUTE)
        return DirectReturnStatus(
            obstacles=obstacles, no_return_route=sorted(without_return_route), shares=ratios, left_out=left_out
        )
