"""Finds out whether kube-proxy on this node serves a `Local` Service, for each IP family.

A speaker sees a new endpoint before kube-proxy has programmed it. kube-proxy then counts it on the Service's
healthCheckNodePort. After a change to `Cluster`, a node without an endpoint drops the traffic until kube-proxy has followed,
which closes that port. After a change to `Local`, a node that already had an endpoint need not wait: kube-proxy's old and new
rules both reach it.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice
from typing import Final
from weakref import WeakKeyDictionary

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide import sharing
from speaker.decide.sharing import Group
from speaker.decide.time_limits import READY_WAIT_S
from speaker.decide.world import Service, TrafficPolicy, World
from speaker.health.service_proxy import proxy_client
from speaker.health.service_proxy.kube_proxy import Result

AT_ONCE: Final = 64
POLLS_PER_SECOND: Final = 20
_SERVES: Final = re.compile(rb'"localEndpoints": *[1-9]')
"""Matches a health check response with local endpoints.

The count is enough, because kube-proxy also answers 503 while it lags in the other IP family.
"""


@dataclass
class _GroupWait:
    """The wait for kube-proxy of a group of Services that share IPs.

    It ends at the `latest` deadline. `has_unasked` says that polling has yet to start for one of the Services,
    and `asked` that ask_about_group() has started it for all.
    """

    latest: float = 0.0
    has_unasked: bool = False
    asked: bool = False


class ProxyGate:
    """Polls the local kube-proxy until it serves a Service, so that the announcement can wait for that.

    Keep run() running. `own_ips` returns the node's addresses. `has_proxy` returns whether the node has a kube-proxy:
    only then does a closed health port mean that kube-proxy has yet to program the Service.
    """

    def __init__(
        self,
        me: NodeName,
        own_ips: Callable[[], Iterable[IPAddress]],
        has_proxy: Callable[[], bool],
        on_ready: Callable[[IPAddress], None],
        proxy: proxy_client.ProxyClient,
    ) -> None:
        self._me = me
        self._own_ips = own_ips
        self._has_proxy = has_proxy
        self._on_ready = on_ready
        self._proxy = proxy
        self._now = asyncio.get_running_loop().time
        self._deadlines: dict[ServiceKey, dict[IPAddress, float]] = {}
        self._to_ask: dict[tuple[ServiceKey, IPAddress], Service] = {}
        self._presumed: set[ServiceKey] = set()
        """The Services that count as served only because the node seemed to have no kube-proxy."""
        self._served_as_cluster: set[ServiceKey] = set()
        """The Services that have had an endpoint here ever since their policy was Cluster."""
        self._wake = asyncio.Event()
        self._boot_deadline = 0.0
        self._waits: WeakKeyDictionary[Group, _GroupWait] = WeakKeyDictionary()
        """A cache of each group's wait, which each of its Services asks for. It is cleared whenever a deadline is set."""

    def deadline(self, service: Service, ip: IPAddress) -> float:
        """Return until when to wait for kube-proxy; 0 if it serves the Service."""
        if not service.proxy_port or self._me in service.terminating_nodes:  # Such endpoints serve, but are never counted.
            return 0.0
        if service.health_port and service.key in self._served_as_cluster:
            return 0.0
        return self._deadlines.get(service.key, {}).get(ip, self._now() + READY_WAIT_S)

    def ask(self, service: Service) -> bool:
        """Return whether the local kube-proxy is known to serve all IPs of a Service; if not, start polling it."""
        waiting = {ip: deadline for ip in service.addresses if (deadline := self.deadline(service, ip))}
        for ip, deadline in waiting.items():
            if ip not in self._deadlines.get(service.key, ()):
                self._set_deadline(service.key, ip, deadline)
            self._to_ask[service.key, ip] = service
            self._wake.set()
        return not waiting

    def group_deadline(self, service: Service, world: World) -> float:
        """Return the latest deadline of the wait for kube-proxy among all Services that share IPs with this one."""
        wait = self._wait_of(sharing.linked_group(service, world))
        return self._now() + READY_WAIT_S if wait.has_unasked else wait.latest

    def ask_about_group(self, service: Service, world: World) -> None:
        """Start polling kube-proxy for all Services that share IPs with this one."""
        group = sharing.linked_group(service, world)
        if self._wait_of(group).asked:
            return
        for sharer in self._proxy_dependents(group):
            self.ask(sharer)
        self._wait_of(group).asked = True

    def _wait_of(self, group: Group) -> _GroupWait:
        if group in self._waits:
            return self._waits[group]
        wait = _GroupWait()
        for sharer in self._proxy_dependents(group):
            known = self._deadlines.get(sharer.key, {})
            for ip in sharer.addresses:
                deadline = self.deadline(sharer, ip)
                wait.latest = max(wait.latest, deadline)
                if deadline and ip not in known:
                    wait.has_unasked = True
        if len(group.services) > 1:
            self._waits[group] = wait
        return wait

    def _proxy_dependents(self, group: Group) -> list[Service]:
        return [sharer for sharer in group.services if self._depends_on_proxy(sharer)]

    def _depends_on_proxy(self, service: Service) -> bool:
        has_local_endpoint = bool(service.health_port) and self._me in service.ready_nodes
        return has_local_endpoint or bool(service.former_health_port)

    def _set_deadline(self, key: ServiceKey, ip: IPAddress, deadline: float) -> None:
        self._deadlines.setdefault(key, {})[ip] = deadline
        self._waits.clear()

    def boot_deadline(self) -> float:
        """Return until when a speaker that has not joined memberlist waits; 0 if kube-proxy has answered.

        Only the other speakers can tell whether kube-proxy is late, or the cluster has none.
        """
        if self._has_proxy():
            return 0.0
        if not self._boot_deadline:
            self._boot_deadline = self._now() + READY_WAIT_S
        return self._boot_deadline

    def follow(self, key: ServiceKey, service: Service | None) -> None:
        """Forget outdated answers: this Service's if it has no lasting endpoint here, and all from before kube-proxy ran."""
        if self._presumed and self._has_proxy():
            for presumed in sorted(self._presumed):
                for ip in self._deadlines.get(presumed, ()):
                    self._on_ready(ip)  # Whoever needs the answer asks again.
                self._forget(presumed)
            self._waits.clear()
        if service is None or not self._depends_on_proxy(service) or self._me in service.terminating_nodes:
            self._forget(key)
        if service is None or self._me not in service.ready_nodes or self._me in service.terminating_nodes:
            self._served_as_cluster.discard(key)
        elif service.policy is TrafficPolicy.CLUSTER:
            self._served_as_cluster.add(key)

    def _forget(self, key: ServiceKey) -> None:
        self._presumed.discard(key)
        for ip in self._deadlines.pop(key, ()):
            self._to_ask.pop((key, ip), None)

    async def run(self) -> None:
        """Poll kube-proxy's healthCheckNodePort for each Service that waits for its rules, until cancelled."""
        while await self._wake.wait():
            asked = list(islice(self._to_ask.items(), AT_ONCE))
            done = await asyncio.gather(*(self._poll(service, ip) for (_, ip), service in asked))
            if not self._to_ask:
                self._wake.clear()
            await asyncio.sleep(0 if any(done) else 1 / POLLS_PER_SECOND)

    async def _poll(self, service: Service, ip: IPAddress) -> bool:
        """Poll kube-proxy once for a Service's IP; return whether the wait is over."""
        key = service.key
        serves = await self._serves(service, ip.version)
        if self._to_ask.pop((key, ip), None) is None:
            return True
        if not serves and self._now() < self._deadlines[key][ip]:
            self._to_ask[key, ip] = service  # At the end, so that the others get their turn.
            return False
        self._set_deadline(key, ip, 0.0)
        self._on_ready(ip)
        return True

    async def _serves(self, service: Service, version: int) -> bool:
        """Return whether kube-proxy serves a Service in one IP family, according to its healthCheckNodePort.

        The port is open only in the Service's family, and --nodeport-addresses may restrict it to any of the node's addresses.
        """
        own_ips = dict.fromkeys(own for own in self._own_ips() if own.version == version)
        for own in own_ips:
            response = await self._proxy.get_service_health(own, service.proxy_port)
            if not isinstance(response, Result):
                return response.status == 200 or bool(_SERVES.search(response.body))
            if response is Result.FILTERED:
                return True
            if response is Result.TIMEOUT and service.former_health_port:
                return False
        if service.former_health_port or not own_ips:
            return True
        if self._has_proxy():
            return False
        self._presumed.add(service.key)
        return True
