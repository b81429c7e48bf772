"""Speakers with traffic steering, on kernels that only remember their rules and connections; and a client that follows the rules.

tests/interop/test_steering_rules.py shows that the real rules do what `SteeredSite.deliver` does here.
"""

from __future__ import annotations

import asyncio
import dataclasses
import random
from collections import Counter, defaultdict
from contextvars import copy_context
from functools import partial
from ipaddress import IPv4Address
from itertools import count
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from config.model import EXCLUDE_LABEL
from metallb_kernel.netfilter import ruleset
from metallb_kernel.netfilter.flows import Flow
from metallb_kernel.netlink.routing import ReturnRoute
from speaker.decide.shares import DIRECT_RETURN
from speaker.inputs.stores import node_fingerprint
from speaker.steering.forwarding.forward_rules import ROUND_THE_RING, TO_HOLDER
from speaker.steering.forwarding.moves import RING_MAX
from speaker.steering.probe import frames
from tests.simulation.network import Power
from tests.simulation.speakers import Host, Site, this_host
from tests.unit.speaker.objects import node

CLIENT = IPv4Address("203.0.113.1")


class Table:
    """nft, which takes a while."""

    def __init__(self, site: SteeredSite, kind: ruleset.Kind) -> None:
        self._site, self._kind, self._host = site, kind, this_host()
        self.loaded = False

    async def check(self, _rules) -> None:
        if self._host.name in self._site.without_nft:
            raise OSError("cannot run nft")

    async def load(self, rules: ruleset.Ruleset, *, partial: bool = False) -> None:
        await asyncio.sleep(self._site.chance.uniform(0.005, 0.04))
        await self.check(rules)
        if self._kind.family == "netdev" and (rules.chains or self._host in self._site.tables):
            self._site.commits[self._host.name] += 1
            self._site.tables[self._host] = ruleset.script(self._kind, ruleset.Outline(), rules)
            if not rules.chains:
                del self._site.tables[self._host]
        self.loaded = bool(rules.chains) or (partial and self.loaded)

    def renew(self) -> bool:
        return True

    async def listing(self) -> str:
        hears = self._host.reachable() and self._site.gets_traffic(self._host)
        return self._site.tables.get(self._host, "").replace(" counter", f" counter packets {hears:d}")

    def contains(self, name: str, numbers) -> set[int]:
        return set(numbers) if self._host in self._site.tables else set()

    async def add(self, _name, _elements) -> None:
        await asyncio.sleep(0.005)

    discard = add

    def close(self) -> None:
        self.loaded = False


class Port:
    """The packet sockets of steering probes, and the switch port behind them."""

    def __init__(self, site: SteeredSite, link, _version, receive, _bridge_ports) -> None:
        self._site, self._host, self._link, self._receive = site, this_host(), link, partial(copy_context().run, receive)
        site.ports.append(self)

    def send(self, data: bytes) -> None:
        site, place, kind = self._site, (self._host.name, self._link.name), frames.decode(data).kind
        site.sent[kind] += 1
        if self._host.reachable(self._link.name) and kind not in site.dropped.get(place, ()):
            for port in site.ports:
                if port is not self and port._link.name == self._link.name and data[:6] in {frames.BROADCAST, port._link.mac}:
                    site.loop.call_later(0.0002, port._deliver, data)

    def _deliver(self, data: bytes) -> None:
        lost = self._site.loss and self._site.chance.random() < self._site.loss
        if self in self._site.ports and self._host.reachable(self._link.name) and not lost:
            self._receive(data)

    def close(self) -> None:
        self._site.ports.remove(self)


class SteeredSite(Site):
    """With `shared`, all Services are Local and have direct server return."""

    def __init__(self, size: int, seed: int, patch: pytest.MonkeyPatch, *, shared: bool = False) -> None:
        super().__init__(size, seed, patch, ("--fast-failover", "--traffic-steering"))
        self.shared, self.chance = shared, random.Random(seed)  # noqa: S311
        self.without_nft: set[str] = set()
        self.ports: list[Port] = []
        self.dropped: dict[tuple[str, str], set[frames.Kind]] = {}
        """The frames that the switch drops, by node and interface."""
        self.loss, self.sent = 0.0, Counter()
        self.routes = defaultdict(lambda: ReturnRoute.USABLE)
        self.tables: dict[Host, str] = {}
        self.flows: dict[Host, set[Flow]] = defaultdict(set)
        self.dump_s = 0.02
        self.commits, self.dumps = Counter(), Counter()
        self._policies: dict[Host, dict] = {}
        self._ports = count(1024, 7)
        patch.setattr("speaker.health.proxy_client.ProxyClient.is_kube_proxy", partial(asyncio.sleep, 0, result=True))
        patch.setattr("speaker.steering.reporter.get_logger", self._logger)

    def edges(self, real):
        kernel = dataclasses.replace(
            self.netfilter(real.kernel),
            routing=SimpleNamespace(return_route=lambda _, **__: asyncio.sleep(0, self.routes[this_host().name])),
            # Only eth0 answers ARP for other interfaces, so eth1 forwards by MAC address.
            read_sysctl=lambda setting: int("forwarding" in setting.name or "eth1" in setting.parts),
        )
        return dataclasses.replace(super().edges(real), kernel=kernel, steering_probes=partial(Port, self))

    def netfilter(self, kernel):
        conntrack = SimpleNamespace(
            flows_to=self._dump, delete_closed=partial(asyncio.sleep, 0), check=partial(asyncio.sleep, 0)
        )
        return dataclasses.replace(kernel, open_table=partial(Table, self), conntrack=conntrack)

    def objects(self, stores) -> list:
        def annotated(view):
            metadata = replace(view.metadata, annotations={DIRECT_RETURN: "true"})
            return replace(view, metadata=metadata, spec=replace(view.spec, external_traffic_policy="Local"))

        found = super().objects(stores)
        return [
            (store, list(map(annotated, views)) if self.shared and store is stores.services else views)
            for store, views in found
        ]

    def claims(self, ip: IPv4Address, host: Host) -> None:
        if host.speaker is None or not host.speaker.layer2.admission.is_delayed(ip):
            super().claims(ip, host)

    def exclude(self, *hosts: Host) -> None:
        """Put just these nodes into maintenance. The speakers learn of it at different times."""
        views = [
            replace(one := node(name), metadata=replace(one.metadata, labels={EXCLUDE_LABEL: ""} if host in hosts else {}))
            for name, host in self.hosts.items()
        ]

        def deliver(speaker) -> None:
            speaker.api.stores.nodes.replace(views, node_fingerprint)
            speaker.context.dirty.set()

        self.note(f"in maintenance: {[one.name for one in hosts]}")
        for host in self.hosts.values():
            self.loop.call_later(self.chance.uniform(0, 0.3), deliver, host.speaker)

    async def kill(self, host: Host, power: Power = Power.PROCESS_KILLED) -> None:
        self.policies(host)
        await super().kill(host, power)
        if power is Power.HOST_GONE:
            for known in (self.tables, self.flows, self._policies):
                known.pop(host, None)

    async def _dump(self, addresses):
        self.dumps[this_host().name] += 1
        await asyncio.sleep(self.dump_s)
        yield [flow for flow in self.flows[this_host()] if flow.address in addresses]

    def policies(self, host: Host) -> dict:
        """Return what the host's rules say. Those of a speaker stay until the next one has loaded its own."""
        if host.speaker:
            steering = host.speaker.steering.steering
            forwarder = steering._forwarder
            if forwarder.loaded or (steering.kernel._forwarding.loaded and not forwarder.inherited):
                self._policies[host] = forwarder.loaded
        return self._policies.get(host, {}) if host in self.tables else {}

    def connect(self, ip: IPv4Address) -> tuple[Flow, Host]:
        flow = Flow("tcp", "ESTABLISHED", CLIENT, next(self._ports), ip, 80)
        host = self.deliver(flow, syn=True)
        self.flows[host].add(flow)
        return flow, host

    def first_hop(self, flow: Flow) -> Host:
        return self.owner[flow.address]

    def gets_traffic(self, host: Host) -> bool:
        return host in self.owner.values()

    def deliver(self, flow: Flow, *, syn: bool = False) -> Host | None:
        """Return the host whose stack gets a packet; None if it is lost."""
        host, ttl, bucket = self.first_hop(flow), 64, flow.bucket(by_client=False)
        while host.reachable(self.interface_of(flow.address)):
            policy = self.policies(host).get(flow.address)
            route = policy and next((one for _, routes in policy.routes for one in routes if one.buckets >> bucket & 1), None)
            if not route or (policy.tracks and flow in self.flows[host]):
                return host
            if syn and route.size and not (policy.shared and route.holder and ttl >= TO_HOLDER - 1):
                return host
            if route.holder and ttl >= TO_HOLDER - 1:
                to, ttl = route.holder, min(ttl, TO_HOLDER) - 1
            elif route.next and ttl > ROUND_THE_RING - RING_MAX:
                to, ttl = route.next, min(ttl, ROUND_THE_RING) - 1
            elif route.holder and ttl >= ROUND_THE_RING - RING_MAX:
                to, ttl = route.holder, min(ttl, ROUND_THE_RING) - 1
            else:
                return host
            host = self.hosts[f"n{(to if isinstance(to, bytes) else to.packed)[-1]}"]
        return None


class Clients:
    """Open connections to one IP of each node, which send a packet every 40 ms. `reset` has those that reached a host without them."""

    def __init__(self, site: SteeredSite) -> None:
        self.site = site
        self.open: dict[Flow, Host] = {}
        self.reset: list[tuple[float, str, str]] = []
        self._task = asyncio.create_task(self._send())

    def connect(self, each: int = 4) -> None:
        self.open |= (self.site.connect(ip) for ip in list(self.site.home)[: len(self.site.hosts)] for _ in range(each))

    def close(self, *hosts: Host) -> None:
        self.open = {flow: host for flow, host in self.open.items() if host not in hosts}
        for host in hosts:
            self.site.flows[host].clear()

    def stop(self) -> None:
        self._task.cancel()

    async def _send(self) -> None:
        while True:
            await asyncio.sleep(0.04)
            for flow, host in list(self.open.items()):
                if (reached := self.site.deliver(flow)) is not None and flow not in self.site.flows[reached]:
                    self.site.note(f"{reached.name} resets a connection to {flow.address} on {host.name}")
                    self.reset.append((self.site.loop.time(), str(flow.address), host.name))
                    self.site.flows[host].discard(flow)
                    del self.open[flow]
