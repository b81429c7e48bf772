"""Whole speakers on a simulated switch, in virtual time.

Each is a speaker.run.Speaker, as in production, and runs all tasks but those in LEFT_OUT. Only the edges are
replaced: memberlist's sockets (network.py), packet sockets, netlink, the host probe, kube-proxy and the API server's watches. Data
path probes and BGP sessions do not run; routes are what the BGP decision returns for each speaker's world.
"""

from __future__ import annotations

import asyncio
import dataclasses
import gc
import math
import random
from collections import Counter
from collections.abc import Callable
from contextvars import Context as Variables
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Address, ip_address, ip_interface
from itertools import count, permutations
from types import SimpleNamespace

import pytest

from config.model import NodeName
from kube import objects
from kube.auth import Access, Credentials
from kube.client import KubeClient
from kube.resources import resource_of
from memberlist import effects
from memberlist.effects import Endpoint, Failure, Liveness
from metallb_kernel.packets import arp, ndp
from metallb_kernel.packets.sockets import Protocol
from speaker import run, settings
from speaker.bgp.advertising import routes
from speaker.decide.election import elect
from speaker.decide.world import Link
from speaker.edges import linux_edges
from speaker.failover.host_probe import LATE_ROUNDS, ROUND_S, ROUNDS
from speaker.failover.host_watch import HostState
from speaker.health.kube_proxy import Result
from tests.simulation import network
from tests.simulation.network import Network, Power
from tests.unit.speaker.objects import advertisement, endpoints, node, pool, service, view
from tests.wires import Lines

NAMESPACE = "metallb-system"
PORT = 7946
SUBNETS = {"eth0": "192.0.2", "eth1": "198.51.100"}
"""memberlist uses eth0. Every node has one IP on each."""
SUBNETS6 = {"eth0": "2001:db8:1:", "eth1": "2001:db8:2:"}
LEFT_OUT = {
    *("events", "status", "bgp-status", "configuration-state", "configuration-state-watch", "fast-failover"),
    *("bgp", "bgp-routers", "bgp-sessions", "bgp-extras", "bfd"),
    *("links", "overheard", "pings", "bound-ips", "strict-arp", "return-paths", "data-path-probes", "telemetry"),
}
"""The tasks that need an API server, a router or the kernel."""
_HOST: ContextVar[Host] = ContextVar("host")
this_host = _HOST.get


@dataclass(eq=False)
class Host:
    """A node. `silent` drops its frames on eth0 with carrier up; `unplugged` names the interfaces without carrier."""

    name: NodeName
    number: int
    power: Power = Power.PROCESS_KILLED
    silent: bool = False
    unplugged: set[str] = field(default_factory=set)
    delay_s: float = 0.0
    gateways: tuple[str, ...] = ()
    speaker: Speaker | None = None
    transport: Transport | None = None
    pod: objects.Pod | None = None

    @property
    def ip(self) -> IPv4Address:
        return IPv4Address(f"{SUBNETS['eth0']}.{self.number}")

    @property
    def cable(self) -> bool:
        return "eth0" not in self.unplugged

    def reachable(self, interface: str = "eth0") -> bool:
        return self.power is not Power.HOST_GONE and interface not in self.unplugged and not self.silent


class Transport:
    """memberlist's sockets."""

    port = PORT

    def __init__(self, site: Site, report: Callable[[effects.Input], None]) -> None:
        self._site, self._host, self._variables = site, _HOST.get(), copy_context()
        self._report = report

    def report(self, event: effects.Input) -> None:
        if self._host.transport is self:
            asyncio.get_running_loop().call_soon(self._report, event, context=self._variables)

    def open(self, *_: object) -> None:
        self._host.transport, self._host.power = self, Power.ON

    def close(self) -> None:
        if self._host.transport is self:
            self._host.transport = None
            if self._host.power is Power.ON:
                self._host.power = Power.PROCESS_KILLED
            self._site.network.died(self._host)

    def read_waiting(self) -> None:
        """Nothing waits: packets are delivered at once."""

    def send(self, to: Endpoint, data: bytes) -> None:
        if self._host.reachable():
            self._site.network.send(self._host, self._site.at[to.address], data)

    def check_liveness(self, number: int, to: Endpoint, timeout_s: float) -> None:
        def answer(outcome: str) -> None:
            self.report(effects.LivenessChecked(number, Liveness(outcome)))

        self._site.network.knock(self._host, self._site.at[to.address], timeout_s, answer)

    def open_stream(self, number: int, to: Endpoint, data: bytes) -> None:
        self._site.network.connect(self._host, number, self._site.at[to.address], data)

    def write_stream(self, number: int, data: bytes) -> None:
        self._site.network.write(self._host, number, data)

    def close_stream(self, number: int) -> None:
        self._site.network.close(self._host, number)


class Wire:
    """A packet socket for ARP or NDP."""

    _descriptors = count(1 << 20)

    def __init__(self, site: Site, name: str, protocol: Protocol) -> None:
        self.name, self.protocol, self.host = name, protocol, _HOST.get()
        self.targets = ()
        self._site, self._descriptor, self._incoming = site, next(self._descriptors), []
        site.wires.append(self)

    def fileno(self) -> int:
        return self._descriptor

    def set_targets(self, targets, *, coarse: bool = False) -> None:
        self.targets = tuple(targets)

    def frames(self) -> list[bytes]:
        taken, self._incoming = self._incoming, []
        return taken

    def receive(self, frame: bytes) -> None:
        self._incoming.append(frame)
        self._site.loop.readable(self._descriptor)

    def send(self, frame: bytes) -> None:
        ip, mac = _subject(frame, self.protocol)
        if self.host.reachable(self.name) and self._site.interface_of(ip) == self.name:
            if mac is not None:
                self._site.claims(ip, self._site.hosts[f"n{mac[-1]}"])
            self._site.transmit(frame, ip, self.host)

    def close(self) -> None:
        self._site.wires.remove(self)


def _subject(frame: bytes, protocol: Protocol) -> tuple:
    """Return the IP that a frame is about, and the MAC address that claims it; None in a request."""
    match (arp if protocol is Protocol.ARP else ndp).read(frame):
        case arp.ArpReply(sender_ip=ip, sender_mac=mac) | ndp.Advertisement(target=ip, mac=mac):
            return ip_address(ip), mac
        case arp.ArpRequest(sender_ip=ip, sender_mac=mac, target=target) if ip == target:
            return ip_address(ip), mac
        case request:
            return ip_address(request.target), None


class Speaker(run.Speaker):
    """One process."""

    def __init__(self, site: Site, host: Host) -> None:
        flags = [f"--node-name={host.name}", f"--pod-name={host.name}", f"--ml-bindaddr={host.ip}", "--ml-labels=a=b"]
        chosen = settings.read([*flags, *site.flags], {})
        super().__init__(chosen, site.edges(linux_edges(chosen, site.client)), NAMESPACE)
        self._site, self.ownership = site, self.layer2.ownership
        self.api.read_own_node = self.membership.memberlist._partition._read = partial(site.read_node, host)
        self.api.state.is_published = True
        stores = self.api.stores
        for store in (*(getattr(stores, name) for name in stores.__slots__ if name != "bgp"), *stores.bgp.values()):
            store.replace([], id)
        for store, views in site.objects(stores):
            store.replace(views, id)
        self.set_links(host)
        self.set_pods(site)
        left_out = LEFT_OUT | self.reflectors().keys()
        self._running = [asyncio.create_task(task()) for name, task in self._tasks().items() if name not in left_out]

    def set_links(self, host: Host) -> None:
        watch = self.context.links
        watch._bare = {
            index: Link(index, name, bytes([2, 0, 0, 0, index, host.number]), carrier=name not in host.unplugged)
            for index, name in enumerate(SUBNETS, 1)
        }
        watch._addresses = {index: (ip_interface(f"{net}.{host.number}/24"),) for index, net in enumerate(SUBNETS.values(), 1)}
        for index, net in enumerate(SUBNETS6.values(), 1) if self._site.dual_stack else ():
            watch._addresses[index] += tuple(ip_interface(f"{one}:{host.number:x}/64") for one in (net, "fe80:"))
        watch.set_gateways(frozenset((1, ip_address(one)) for one in host.gateways))

    def set_pods(self, site: Site) -> None:
        self.membership._pods.replace([one.pod for one in site.hosts.values() if one.pod is not None], id)
        self.membership._pods_changed.set()

    async def end(self) -> None:
        """Stop at once, as by SIGKILL; raise what a task has raised."""
        self.layer2.close()
        await self.membership.stop()
        for task in self._running:
            task.cancel()
        for result in await asyncio.gather(*self._running, return_exceptions=True):
            if isinstance(result, Exception):
                raise result
        await self.steering.stop(replaced=True)
        assert self.context.failures.total == 0, self.context.failures.report()


class Site:
    """Nodes n1 to nN. `moves` records when a client would have sent an IP's traffic to another node than its usual one."""

    dual_stack = False

    def __init__(self, size: int, seed: int, patch: pytest.MonkeyPatch, flags: tuple[str, ...] = ()) -> None:
        self.flags = flags
        self.hosts = {(name := NodeName(f"n{number}")): Host(name, number) for number in range(1, size + 1)}
        self.at = {host.ip: host for host in self.hosts.values()}
        self.home = {self._an_ip_of(host, net): host for net in SUBNETS.values() for host in self.hosts.values()}
        self.owner: dict[IPv4Address, Host] = {}
        self.moves: list[tuple[float, str, str, str]] = []
        self.in_flight: Counter[IPv4Address] = Counter()
        """The announcements that the other speakers have not received yet."""
        self.wires: list[Wire] = []
        self.withdrawals: list[tuple[float, str, str]] = []
        self.log: list[str] = []
        self._watching: list[asyncio.Task[None]] = []
        self.loop = loop = asyncio.get_running_loop()
        self.client = KubeClient(None, None, Credentials(lambda: Access("https://api")))
        clock = SimpleNamespace(at=loop.call_at, after=loop.call_later)
        self._clock = type("Clock", (), {"now": property(lambda _: loop.time()), **vars(clock)})()
        self.network = Network(self._clock, seed=seed, link=network.Link(), packet=self._packet, stream=self._stream)
        seeds = count(seed * 1000)
        seeded = SimpleNamespace(Random=lambda: random.Random(next(seeds)))  # noqa: S311
        for name, value in {
            "memberlist.agent.random": seeded,
            "speaker.gossip.joiner.random": seeded,
            "speaker.health.proxy_client.ProxyClient.get_healthz": self._healthz,
            "speaker.failover.host_probe.HostProber.probe": self._probe_host,
            "speaker.failover.host_probe.HostProber.measure": self._measure,
            "speaker.layer2.probe.prober.random": random.Random(seed),  # noqa: S311
            **{
                f"speaker.{one}.get_logger": self._logger
                for one in ("subsystems.context", "health.restart", "health.monitor", "failover.hosts")
            },
        }.items():
            patch.setattr(name, value)

    def edges(self, real):
        return dataclasses.replace(real, gossip=partial(Transport, self), packet_socket=partial(Wire, self))

    def _an_ip_of(self, host: Host, net: str) -> IPv4Address:
        ips = (IPv4Address(f"{net}.{number}") for number in range(100, 255))
        return next(ip for ip in ips if elect(ip, self.hosts, {})[0] == host.name)

    def interface_of(self, ip: IPv4Address) -> str:
        return next(name for name, net in (SUBNETS if ip.version == 4 else SUBNETS6).items() if str(ip).startswith(net))

    def objects(self, stores) -> list:
        """Return the cluster's objects by store."""
        names = {f"s{number}": str(ip) for number, ip in enumerate(self.home)}
        kind, advertisements = next(one for one in stores.bgp.items() if resource_of(one[0]).kind == "BGPAdvertisement")
        routed = {"apiVersion": "metallb.io/v1beta1", "kind": "BGPAdvertisement", "spec": {}}
        return [
            (stores.nodes, [node(name) for name in self.hosts]),
            (stores.pools, [pool(name, f"{net}.100-{net}.254") for name, net in SUBNETS.items()]),
            (stores.advertisements, [advertisement("all")]),
            (advertisements, [resource_of(kind).from_mapping(routed | {"metadata": {"name": "all", "namespace": NAMESPACE}})]),
            (stores.services, [service(name, ip) for name, ip in names.items()]),
            (stores.slices, [endpoints(*self.hosts, name=name, of=name) for name in names]),
        ]

    # What happens to the nodes.

    def start(self, host: Host) -> None:
        """Start the speaker."""
        self.set_pod(host, running=True)
        variables = Variables()
        variables.run(_HOST.set, host)
        host.speaker = variables.run(Speaker, self, host)

    async def kill(self, host: Host, power: Power = Power.PROCESS_KILLED) -> None:
        """Kill the speaker, or the host with it."""
        speaker, host.speaker, host.power = host.speaker, None, power
        if speaker is not None:
            await speaker.end()

    async def delete_pod(self, host: Host) -> None:
        """Stop the speaker as a rollout does."""
        self.set_pod(host, running=True, deleted=True)
        await host.speaker.membership.leave(host.speaker.reconciler.hand_over_all)
        await self.kill(host)
        self.set_pod(host, running=False)

    def set_pod(self, host: Host, *, running: bool, deleted: bool = False) -> None:
        metadata = {"name": host.name, "namespace": NAMESPACE} | (
            {"deletionTimestamp": "2026-01-01T00:00:00Z"} if deleted else {}
        )
        status = {"phase": "Running" if running else "Pending", "podIP": str(host.ip)}
        host.pod = view(objects.Pod, metadata=metadata, spec={"nodeName": host.name}, status=status)
        for one in self.hosts.values():
            if one.speaker is not None:
                one.speaker.set_pods(self)

    def change(self, host: Host, **state: object) -> None:
        """Set a host's `silent`, `unplugged` or `delay_s`."""
        self.note(f"{host.name} {state}")
        vars(host).update(state)
        for a, b in permutations(self.hosts.values(), 2):
            self.network.set_link(a, b, cut=a.silent or b.silent, delay_s=0.0002 + max(a.delay_s, b.delay_s))
        if host.speaker is not None:
            host.speaker.set_links(host)

    async def up(self) -> None:
        """Start all speakers, and watch from when every IP is on its usual node."""
        for host in self.hosts.values():
            self.start(host)
        await asyncio.sleep(10)
        gc.unfreeze()
        assert self.owner == self.home
        self.moves.clear()
        self._watching.append(asyncio.create_task(self._watch()))

    async def down(self) -> None:
        for task in self._watching:
            task.cancel()
        for host in self.hosts.values():
            await self.kill(host)

    # What clients and routers see.

    def claims(self, ip: IPv4Address, host: Host) -> None:
        if self.owner.get(ip) is not host and host is not self.home[ip]:
            self.moves.append((round(self.loop.time(), 2), str(ip), self.home[ip].name, host.name))
        self.owner[ip] = host

    def answering(self, ip: IPv4Address) -> list[Host]:
        """Return the hosts whose own speaker would answer a client's ARP request."""
        running = (one for one in self.hosts.values() if one.speaker is not None and one.reachable(self.interface_of(ip)))
        return [one for one in running if ip in one.speaker.ownership.owned()]

    async def _watch(self) -> None:
        seen = {}
        while True:
            await asyncio.sleep(0.1)
            for host in self.hosts.values():
                if host.speaker is None or host.speaker.reconciler.plan_pending():
                    continue
                for ip in host.speaker.ownership.owned():
                    if host is not self.home[ip] and host.reachable(self.interface_of(ip)) and not self.in_flight[ip]:
                        self.claims(ip, host)
                world = host.speaker.reconciler.world
                if seen.get(host) is not world and host.reachable():
                    seen[host] = world
                    withdrawn = (
                        one for one in world.services.values() if not routes.decide(one, world.cluster, host.name).offers
                    )
                    self.withdrawals += [(round(self.loop.time(), 2), str(one.addresses[0]), host.name) for one in withdrawn]

    def note(self, text: str) -> None:
        self.log.append(f"{self.loop.time():8.3f} {text}")

    # The edges.

    def transmit(self, frame: bytes, ip, sender: Host | None) -> None:
        """Pass a frame to the other hosts' sockets that listen for its IP."""

        def deliver() -> None:
            self.in_flight[ip] -= 1
            for wire in self.listening(ip):
                if wire.host is not sender:
                    wire.receive(frame)

        self.in_flight[ip] += 1
        self.loop.call_later(0.0003, deliver)

    def listening(self, ip) -> list[Wire]:
        name, packed = self.interface_of(ip), ip.packed
        return [one for one in self.wires if one.name == name and packed in one.targets and one.host.reachable(name)]

    def _logger(self, _: str) -> Lines:
        host, log = _HOST.get(), Lines()
        log.lines = SimpleNamespace(append=lambda line: self.note(f"{host.name} {line[0]} {line[1]}"))
        return log

    async def read_node(self, host: Host) -> str:
        await asyncio.sleep(0.005 + 2 * host.delay_s)
        return "" if host.reachable() else "no route to host"

    async def _healthz(self) -> Result:
        return Result.SYNCED

    async def _measure(self, _node, addresses) -> bool:
        return await self._replies(addresses, lambda: LATE_ROUNDS)

    async def _probe_host(self, target, control, _port, patience) -> HostState:
        alive, *passes = await asyncio.gather(*(self._replies(one, patience) for one in (target, control) if one))
        return HostState.ALIVE if alive else HostState.SILENT if any(passes) else HostState.UNKNOWN

    async def _replies(self, target, patience) -> bool:
        host, probed = _HOST.get(), self.hosts[f"n{target[0].packed[-1]}"]
        interface, reply_at = self.interface_of(target[0]), math.inf
        for number in range(patience()):
            if number < ROUNDS and host.reachable(interface) and probed.reachable(interface):
                reply_at = min(reply_at, self.loop.time() + 2 * max(host.delay_s, probed.delay_s))
            await asyncio.sleep(ROUND_S)
            if self.loop.time() >= reply_at:
                return True
        return False

    def _packet(self, to: Host, sender: Host, data: bytes) -> None:
        if to.transport is not None:
            to.transport.report(effects.PacketReceived(Endpoint(sender.ip, PORT), data))

    def _stream(self, host: Host, what: str, number: int, data: bytes, peer: Host | None) -> None:
        events = {
            "received": lambda: effects.StreamReceived(number, data),
            "accepted": lambda: effects.StreamAccepted(number, Endpoint(peer.ip, PORT)),
            "connected": lambda: effects.StreamConnected(number),
            "ended": lambda: effects.StreamEnded(number, None),
            "refused": lambda: effects.StreamEnded(number, Failure.REFUSED),
        }
        if host.transport is not None:
            host.transport.report(events.get(what, lambda: effects.StreamEnded(number, Failure.BROKEN))())
