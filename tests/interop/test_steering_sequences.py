"""Random sequences of ordinary events, on real speakers and real nftables. See kernel_site.py.

A flow whose Pod and node live stays with that Pod. A TCP connection whose Pod is gone is reset when its client sends.
"""

from __future__ import annotations

import asyncio
import random
import select
import socket
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count

import pytest

from config.model import IPAddress
from tests.interop.kernel_site import CLIENTS, PROXY, App, KernelSite, RoutedKernelSite, client_address
from tests.interop.steered import nft, run
from tests.support.marks import long
from tests.support.simulated_cluster.scripts import controls as scripts

pytestmark = pytest.mark.needs("root", "nft", "conntrack")

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
TCP_REPAIR = 19
"""A socket with this option closes without a word."""
FLOWS_MAX = 48


@dataclass(eq=False)
class Flow:
    ip: IPAddress
    kind: int
    source: tuple[str, int]
    node: str = ""
    client: socket.socket | None = field(default=None, repr=False)
    server: socket.socket | None = field(default=None, repr=False)


def readable(sockets, flow: Flow) -> socket.socket:
    watch, by_number = select.poll(), {one.fileno(): one for one in sockets}
    for one in sockets:
        watch.register(one, select.POLLIN)
    ready = watch.poll(10_000)
    assert ready, f"no answer: {flow}"
    return by_number[ready[0][0]]


class Clients:
    def __init__(self, site: KernelSite) -> None:
        self.site, self.flows, self.closed = site, [], []

    def open(self, flow: Flow) -> None:
        self.flows.append(flow)
        flow.client = self.site.open("client", flow.ip.version, flow.kind)
        flow.client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        flow.client.bind(flow.source)
        flow.client.connect_ex((str(flow.ip), 80))
        if flow.kind == TCP:
            listener = readable(self.site.listeners, flow)
            flow.server, flow.node = listener.accept()[0], self.site.listeners[listener]
        else:
            flow.node = self.send(flow)
        self.site.note(f"opened {flow}")

    def send(self, flow: Flow) -> str:
        """Return the node that gets a packet, or "reset"."""
        flow.client.send(b"?")
        if flow.kind == UDP:
            (listener := readable(self.site.listeners, flow)).recv(1)
            return self.site.listeners[listener]
        try:
            if flow.server and readable([flow.client, flow.server], flow) is flow.server:
                flow.server.send(flow.server.recv(1))
            readable([flow.client], flow).recv(1)
        except ConnectionResetError:
            return "reset"
        flow.client.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)  # Nothing stays in flight.
        return flow.node

    def check(self) -> None:
        for flow in self.flows:
            assert self.send(flow) == flow.node, flow

    def close(self, flow: Flow) -> None:
        """The server closes first, so the client may use its port again at once."""
        self.flows.remove(flow)
        with flow.client:
            if flow.kind == TCP:
                flow.server.close()
                readable([flow.client], flow)
                self.closed.append(flow)

    def lose(self, app: App, node: str) -> list[Flow]:
        """Let a Pod vanish; return its flows."""
        lost = [one for one in self.flows if one.ip in app.ips and one.node == node]
        for flow in lost:
            self.flows.remove(flow)
            if flow.server:
                flow.server.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
                flow.server.close()
                flow.server = None
        return lost

    def check_lost(self, lost: list[Flow]) -> None:
        """A UDP flow finds another Pod."""
        for flow in lost:
            with flow.client:
                outcome = self.send(flow)
                assert outcome == "reset" if flow.kind == TCP else outcome != flow.node, flow
            self.closed += [flow] if flow.kind == TCP else []

    def stop(self) -> None:
        for flow in self.flows:
            for one in filter(None, (flow.client, flow.server)):
                one.close()


class Sequence:
    """Each event takes an app and a node, and returns False if it does not apply to them now."""

    def __init__(self, site: KernelSite, clients: Clients, seed: int) -> None:
        self.site, self.clients, self.chance = site, clients, random.Random(seed)  # noqa: S311
        self._ports, self._names = count(1024, 7), count()

    async def play(self, steps: int) -> None:
        site, done = self.site, 0
        weights = {
            self.connect: 12,
            self.disconnect: 8,
            self.reuse_ports: 10,
            self.maintain: 8,
            self.scale: 5,
            self.delete_pod: 4,
            self.annotate: 3,
            self.share_ip: 3,
            self.reject_updates: 3,
            self.rest: 1,
            self.recreate: 0.5,
            self.restart_speaker: 1,
            self.cut_power: 0.5,
        }
        for app in site.apps:
            self._create(app, local=True)
        site.publish()
        await site.controls.wait_for_pods()
        await asyncio.sleep(12)
        self.check()
        while done < steps:
            (event,) = self.chance.choices(list(weights), list(weights.values()))
            app, node = self.chance.choice(site.apps), self.chance.choice(list(site.nodes))
            site.note(f"STEP {done}: {event.__name__} {node} {app}, in maintenance {sorted(site.maintenance)}")
            done += await event(app, node) is not False
            self.check()

    def check(self) -> None:
        self.clients.check()

    async def _watch(self, seconds: float) -> None:
        """Publish the changes, and use the flows while the speakers follow."""
        self.site.publish()
        for part in (0.05, 0.05, 0.1, 0.2, 0.6):
            await asyncio.sleep(seconds * part)
            self.check()

    def _create(self, app: App, *, local: bool) -> None:
        app.services, app.local, app.direct = [f"s{next(self._names)}"], local, local and self.chance.random() < 0.5
        for node in self.site.nodes:
            self.site.set_pods(app, node, 1)

    def _can_spare(self, node: str, *apps: App) -> bool:
        return all(set(+app.pods) - self.site.maintenance - {node} for app in apps)

    async def connect(self, app, _node):
        for ip in app.ips:
            for kind in (TCP, TCP, UDP):
                self.clients.open(
                    Flow(ip, kind, (str(client_address(ip.version, self.chance.choice(CLIENTS))), next(self._ports)))
                )
        while len(self.clients.flows) > FLOWS_MAX:
            self.clients.close(self.chance.choice(self.clients.flows))

    async def disconnect(self, app, node):
        flows = [one for one in self.clients.flows if one.ip in app.ips and one.node == node and self.chance.random() < 0.7]
        for flow in flows:
            self.clients.close(flow)
        return bool(flows)

    async def reuse_ports(self, _app, _node):
        flows, self.clients.closed = self.clients.closed[-8:], []
        for flow in flows:
            self.clients.open(Flow(flow.ip, TCP, flow.source))
        return bool(flows)

    async def maintain(self, _app, node):
        if applies := self._can_spare(node, *self.site.apps):
            self.site.maintenance ^= {node}
            await self._watch(1.5)
        return applies

    async def scale(self, app, node):
        self.site.set_pods(app, node, app.pods[node] % 2 + 1)
        await self._watch(1.5)

    async def delete_pod(self, app, node):
        if applies := bool(app.local and app.pods[node] and self._can_spare(node, app)):
            lost = self.clients.lose(app, node)
            self.site.set_pods(app, node, 0)
            await self._watch(2)
            self.clients.check_lost(lost)
        return applies

    async def annotate(self, app, _node):
        app.direct = not app.direct
        await self._watch(1.5)

    async def share_ip(self, app, _node):
        """Add a second Service, or delete one of the two."""
        app.services = [self.chance.choice(app.services)] if app.services[1:] else [*app.services, f"s{next(self._names)}"]
        await self._watch(0.5)

    async def recreate(self, app, _node):
        for flow in [one for one in self.clients.flows if one.ip in app.ips]:
            self.clients.close(flow)
        app.services = []
        await self._watch(1)
        self._create(app, local=self.chance.random() < 0.6)
        await self._watch(3)

    async def reject_updates(self, _app, node):
        self.site.rejections[node] = self.chance.randint(1, 3)

    async def rest(self, _app, _node):
        await self._watch(7)

    async def restart_speaker(self, _app, node):
        site = self.site
        controls = site.controls
        if node in site.maintenance:  # The others then take its host to be shutting down, and move its UDP flows.
            for flow in [flow for flow in self.clients.flows if flow.node == node and flow.kind == UDP]:
                self.clients.close(flow)
        stop = self.chance.choice((controls.kill_speaker, controls.delete_speaker))
        await stop(site.nodes[node])
        await asyncio.sleep(self.chance.uniform(0.5, 2))
        self.check()
        site.rejections[node] = 0
        await controls.start_speaker(site.nodes[node])
        await self._watch(5)

    async def cut_power(self, _app, node):
        site = self.site
        if applies := self._can_spare(node, *site.apps):
            lost = [flow for app in site.apps for flow in self.clients.lose(app, node)]
            run("client", f"ip link set {node} nomaster")
            site.controls.cluster.power_off(site.nodes[node])
            await asyncio.sleep(site.reset_after_s)
            self.check()
            self.clients.check_lost(lost)
            nft(node, PROXY)
            run(node, "conntrack --flush")
            for app in site.apps:
                site.set_pods(app, node, 1)
            run("client", f"ip link set {node} master eth0")
            site.rejections[node] = 0
            await site.controls.start_speaker(site.nodes[node])
            await self._watch(8)
        return applies


class RoutedSequence(Sequence):
    """The router chooses another node before every check. Services begin with direct server return."""

    def check(self) -> None:
        self.site.rehash()
        super().check()

    def _create(self, app: App, *, local: bool) -> None:
        super()._create(app, local=local and app is self.site.apps[0])
        app.direct = True


class PlainRoutedSequence(RoutedSequence):
    """No Service ever has an annotation."""

    def _create(self, app: App, *, local: bool) -> None:
        super()._create(app, local=local)
        app.direct = False

    async def annotate(self, _app, _node):
        return False


SET_UPS = {
    "layer2": (KernelSite, Sequence),
    "bgp": (RoutedKernelSite, RoutedSequence),
    "plain bgp": (RoutedKernelSite, PlainRoutedSequence),
}


@pytest.mark.parametrize(
    ("mode", "seed", "steps"),
    [
        ("layer2", 0, 200),
        ("bgp", 0, 80),
        ("plain bgp", 0, 80),
        *(pytest.param("layer2", seed, 200, marks=long) for seed in range(1, 10)),
        *(pytest.param(mode, seed, 200, marks=long) for mode in ("bgp", "plain bgp") for seed in range(1, 5)),
    ],
)
def test_flows_stay_with_their_pods_through_any_sequence_of_events(mode, seed, steps, monkeypatch):
    make_site, make_sequence = SET_UPS[mode]

    async def script(controls):
        site = make_site(controls, monkeypatch, stack)
        clients = Clients(site)
        stack.callback(clients.stop)
        await make_sequence(site, clients, seed).play(steps)

    with ExitStack() as stack:
        scripts.run(make_site.layout(3 + seed % 2), script, seed=seed)


@pytest.mark.parametrize("state", ["SYN_SENT", "SYN_RECV"])
def test_a_failed_attempt_on_the_next_owner_does_not_hide_a_later_connection_with_its_ports(state, monkeypatch):
    async def script(controls):
        site = KernelSite(controls, monkeypatch, stack)
        clients = Clients(site)
        stack.callback(clients.stop)
        app = site.apps[0]
        app.services = ["web"]
        for node in site.nodes:
            site.set_pods(app, node, 1)
        site.publish()
        await controls.wait_for_pods()
        await asyncio.sleep(12)

        for ip in app.ips:
            client = client_address(ip.version, CLIENTS[0])
            flow = Flow(ip, TCP, (str(client), 40_000))
            clients.open(flow)
            attempt = f"--proto=tcp --src={client} --dst={ip} --sport=40000 --dport=80 --state={state} --timeout=120"
            for node in site.nodes.keys() - {flow.node}:
                run(node, f"conntrack --create {attempt}")

        site.maintenance = {flow.node for flow in clients.flows}
        site.publish()
        await asyncio.sleep(5)
        clients.check()
        for ip in app.ips:
            new = Flow(ip, TCP, (str(client_address(ip.version, CLIENTS[0])), 40_001))
            clients.open(new)
            assert new.node not in site.maintenance

    with ExitStack() as stack:
        scripts.run(KernelSite.layout(3), script, seed=0)
