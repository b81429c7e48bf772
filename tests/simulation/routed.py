"""Speakers with traffic steering behind a BGP router. No session runs: the router reads the routes that each has decided on."""

from __future__ import annotations

import asyncio
import gc

from msgspec.structs import replace

from kube.resources import resource_of
from speaker.decide.shares import DIRECT_RETURN
from tests.simulation.network import Power
from tests.simulation.speakers import NAMESPACE, Host, Site
from tests.simulation.steered import SteeredSite

SPECS = {"BGPAdvertisement": {}, "BGPPeer": {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.99"}}


def with_bgp(objects: list, stores) -> list:
    """Replace the L2Advertisements among a site's objects with a BGPAdvertisement and a BGPPeer."""
    kept = [(store, views) for store, views in objects if store is not stores.advertisements]
    for kind, store in stores.bgp.items():
        resource = resource_of(kind)
        if resource.kind in SPECS:
            document = {"apiVersion": f"metallb.io/{resource.version}", "kind": resource.kind, "spec": SPECS[resource.kind]}
            document["metadata"] = {"name": "all", "namespace": NAMESPACE}
            kept.append((store, [resource.from_mapping(document)]))
    return kept


class Router:
    """It keeps the routes of a speaker that restarts, and drops those of a host that is off."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._routes: dict[Host, set] = {}

    def next_hops(self, ip) -> list[Host]:
        return [host for host in self._site.hosts.values() if ip in self._routes_of(host)]

    def _routes_of(self, host: Host) -> set:
        if host.power is Power.HOST_GONE:
            self._routes[host] = set()
        elif host.speaker is not None and host.reachable():
            announcer = host.speaker.bgp.announcer
            offers = (offer for decision in announcer.table.decisions.values() for offer in decision.offers)
            stale = set() if announcer._complete else self._routes.get(host, set())
            self._routes[host] = stale | {offer.prefix.network_address for offer in offers}
        return self._routes.get(host, set())


class RoutedSite(SteeredSite):
    """One Cluster Service. With `sprays`, the router chooses a node for every packet, and otherwise by the client's port."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.home = dict([next(iter(self.home.items()))])
        self.annotated = self.sprays = True
        self.router = Router(self)

    def objects(self, stores) -> list:
        objects = with_bgp(super().objects(stores), stores)
        (services,) = (views for store, views in objects if store is stores.services)
        if self.annotated:
            services[0] = replace(services[0], metadata=replace(services[0].metadata, annotations={DIRECT_RETURN: "true"}))
        return objects

    def annotate(self, *, on: bool) -> None:
        """The speakers learn of it at different times."""

        def deliver(speaker) -> None:
            for store, views in self.objects(speaker.api.stores):
                if store is speaker.api.stores.services:
                    store.replace(views, repr)
            speaker.context.dirty.set()

        self.annotated = on
        self.note(f"annotated: {on}")
        for host in self.hosts.values():
            self.loop.call_later(self.chance.uniform(0, 0.3), deliver, host.speaker)

    async def up(self) -> None:
        for host in self.hosts.values():
            self.start(host)
        await asyncio.sleep(20)
        gc.unfreeze()

    def first_hop(self, flow) -> Host:
        next_hops = self.router.next_hops(flow.address) or list(self.hosts.values())
        if self.sprays:
            return self.chance.choice(next_hops)
        return next_hops[flow.bucket(by_client=False) % len(next_hops)]

    def gets_traffic(self, host: Host) -> bool:
        return any(host in self.router.next_hops(ip) for ip in self.home)
