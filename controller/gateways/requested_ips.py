"""Applies each Gateway's requested IPs to one of its Services, in memory.

controller/reconcile.py passes in changes, and reads every Service through this module. The planner sees a Gateway's request
as if the Service had made it. Nothing is written to the Service's spec, so there is nothing to undo and no conflict with the
Gateway's controller, which owns it. A request on the Service itself takes precedence. Pure.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

import msgspec

from config.lb_class import serves
from config.model import AddressRange, Config, IPAddress, ServiceKey
from controller.decide.world import Service
from controller.gateways.gateway import Gateway
from controller.gateways.ownership import SERVICE_NAMESPACES
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.store import Store

RETENTION_S: Final = 60.0
"""The retention period after the Service is deleted. It is renewed while the Gateway requests the IPs.

It is short, because a Gateway that moves to another namespace waits for its end.
"""

Request = tuple[ServiceKey, tuple[IPAddress, ...]]
"""A Service, and the IPs that it requests on behalf of its Gateway."""
NO_REQUEST: Final[Request] = (ServiceKey(""), ())


class GatewayRequests:
    """Gateways, their Services and their requested IPs. Without --gateway-addresses, `store` stays empty."""

    def __init__(self, lb_class: str = "", service_namespaces: str = SERVICE_NAMESPACES, *, enabled: bool = False) -> None:
        self.store: Store[Gateway] = Store()
        self.enabled = enabled
        """Whether Gateways are watched, so that allocation must wait for their initial list."""
        self.lb_class = lb_class
        self.gateway_ips: frozenset[IPAddress] = frozenset()
        """All IPs that Gateways request."""
        self._allowed_namespaces = frozenset(name.strip() for name in service_namespaces.split(","))
        self._services: dict[ServiceKey, Service] = {}
        self._by_gateway: defaultdict[str, set[ServiceKey]] = defaultdict(set)
        self._requests: dict[str, Request] = {}
        self._touched: set[str] = set()

    def update(self, services: Mapping[ServiceKey, Service | None], *, resync: bool = False) -> frozenset[ServiceKey]:
        """Apply changed Services (None: deleted) and Gateways; return the Services whose request may have changed."""
        touched: set[str] = {*self.store.take_changed()}
        if resync:
            touched |= self.store.snapshot().keys()
        if touched:
            live = [view for view in self.store.snapshot().values() if not view.deleting]
            self.gateway_ips = frozenset(address for view in live for address in view.wanted)
        for key, service in services.items():
            before = self._services.pop(key, None)
            if before is not None:
                self._by_gateway[before.gateway].discard(key)
                touched.add(before.gateway)
            if service is not None and service.gateway:
                self._services[key] = service
                self._by_gateway[service.gateway].add(key)
                touched.add(service.gateway)
        self._touched |= touched
        return frozenset(key for gateway in touched for key in self._choose(gateway))

    def with_request(self, service: Service) -> Service:
        """Return the Service with its Gateway's request applied, unless it requests other IPs itself."""
        requester, wanted = self._requests.get(service.gateway, NO_REQUEST)
        if requester != service.key or not wanted:
            return service
        requests_other_ips = service.wanted_addresses not in {(), wanted}
        if requests_other_ips or service.request_problem:
            return service
        has_own_period = service.keep_for_s is not None or service.retention_problem
        keep_for_s = service.keep_for_s if has_own_period else RETENTION_S
        requested_by = "" if service.wanted_addresses else service.gateway
        return replace(service, wanted_addresses=wanted, keep_for_s=keep_for_s, requested_by=requested_by)

    def services_of(self, gateway: str) -> list[Service]:
        """Return the load balancers of a Gateway, the one that requests its addresses first.

        A Service outside the Gateway's namespace counts only in a namespace that the administrator allows. If the Gateway has
        no other, one that already holds its IPs counts too. That Service gains no IP by it, but its IPs are retained
        if it is deleted.
        """
        requester, _ = self._requests.get(gateway, NO_REQUEST)
        view = self.store.get(ObjectKey(gateway))
        namespaces = self._namespaces(gateway)
        labelled = [self._services[key] for key in self._by_gateway.get(gateway, ())]
        load_balancers = [service for service in labelled if service.wants_ip]
        trusted = [service for service in load_balancers if service.namespace in namespaces]
        if not trusted and view is not None and view.wanted:
            trusted = [service for service in load_balancers if set(view.wanted) == set(service.recorded.addresses)]
        return sorted(trusted, key=lambda service: (service.key != requester, service.age))

    def with_reservations(self, config: Config, quotas: Mapping[str, int]) -> Config:
        """Return the configuration with the IPs that Gateways name reserved, so that they are not auto-assigned.

        A tenant's Gateways reserve no more IPs than its quota, and none in a pool that could not serve their Services.
        """
        pools = dict(config.pools)
        ips_per_namespace = Counter[str]()
        for key, view in sorted(self.store.snapshot().items()):
            if view.deleting or not view.wanted:
                continue
            pool = config.pool_of(view.wanted)
            if pool is None:
                continue
            serves_its_services = pool.namespaces is None or not pool.namespaces.isdisjoint(self._namespaces(key))
            if not serves_its_services:
                continue
            namespace, _, _ = key.partition("/")
            ips_per_namespace[namespace] += len(view.wanted)
            if namespace not in quotas or ips_per_namespace[namespace] <= quotas[namespace]:
                ranges = tuple(AddressRange(address, address) for address in view.wanted)
                pools[pool.name] = replace(pool, reserved=(*pools[pool.name].reserved, *ranges))
        if not ips_per_namespace:
            return config
        return msgspec.structs.replace(config, pools=pools)

    def _namespaces(self, gateway: str) -> frozenset[str]:
        """Return the namespaces in which a Gateway's Service may be."""
        return self._allowed_namespaces | {gateway.partition("/")[0]}

    def take_touched(self) -> frozenset[str]:
        """Return the Gateways whose condition may have to change since the last call."""
        touched = frozenset(self._touched)
        self._touched.clear()
        return touched

    def _choose(self, gateway: str) -> Iterator[ServiceKey]:
        """Pick the requesting Service: the one that has the IPs, else the oldest. Yield the Services whose request changed."""
        before = self._requests.pop(gateway, NO_REQUEST)
        wanted = self._wanted_by(gateway)
        ours = [service for service in self.services_of(gateway) if serves(self.lb_class, service.load_balancer_class)]
        if ours:
            users = [service for service in ours if set(wanted) <= set(service.recorded.addresses)]
            candidates = users or ours
            oldest = min(candidates, key=lambda service: service.age)
            self._requests[gateway] = (oldest.key, wanted)
        if not self._by_gateway.get(gateway):
            self._by_gateway.pop(gateway, None)
        after = self._requests.get(gateway, NO_REQUEST)
        if after != before:
            old_requester, _ = before
            new_requester, _ = after
            yield from (key for key in {old_requester, new_requester} if key)

    def _wanted_by(self, gateway: str) -> tuple[IPAddress, ...]:
        view = self.store.get(ObjectKey(gateway))
        if view is None or view.deleting or view.problem:
            return ()
        return view.wanted
