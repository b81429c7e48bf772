"""Answers ARP and NDP for another node's IPs with that node's MAC addresses, while its speaker restarts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address

from msgspec.structs import replace

from config.model import InterfaceName, IPAddress, NodeName, ServiceKey
from metallb_kernel.packets.sockets import FrameSocket, OpenSocket, Protocol
from speaker.decide import interfaces
from speaker.decide.admission import Facts, ProbeState, admit, apply_verdicts
from speaker.decide.health import parse_network
from speaker.decide.plan import Decision, Plan, decide
from speaker.decide.world import Link, World
from speaker.health.messages import Interface, StandInRequest
from speaker.layer2.responder.engine import Counters, Engine
from telemetry.log_protocol import Logger


class CannotAnswerError(Exception):
    """This node is not on the network of one of the IPs."""


class _OwnSource:
    """Sends with this node's Ethernet source address; otherwise switches would move the other node's MAC to this port."""

    def __init__(self, socket: FrameSocket, mac: bytes) -> None:
        self._socket = socket
        self._mac = mac

    def fileno(self) -> int:
        return self._socket.fileno()

    def set_targets(self, targets: Sequence[bytes], *, coarse: bool = False) -> None:
        self._socket.set_targets(targets, coarse=coarse)

    def frames(self) -> Iterator[bytes]:
        return self._socket.frames()

    def send(self, frame: bytes) -> None:
        self._socket.send(frame[:6] + self._mac + frame[12:])

    def close(self) -> None:
        self._socket.close()


def _same_segment(theirs: Interface, links: Sequence[Link]) -> Link | None:
    """Return the local interface in the same subnet; for one without an address, the one of the same name."""
    for link in links:
        same = any(str(one) in theirs.subnets for one in link.subnets) if theirs.subnets else link.name == theirs.name
        if same and link.carrier and interfaces.unusable_reason(link) is None:
            return link
    return None


class ProxyArp:
    """A second layer 2 engine, with the other node's interfaces and decisions."""

    def __init__(
        self,
        node: NodeName,
        request: StandInRequest,
        links: Sequence[Link],
        counters: Counters,
        log: Logger,
        open_socket: OpenSocket,
    ) -> None:
        self.node = node
        self._announced = request.services
        self._owned = self._withheld = self._in_use = frozenset[IPAddress]()
        self._plan = Plan()
        gateways = (*map(ip_address, request.gateways), *(one for link in links for one in link.gateways))
        local = {one.name: link for one in request.interfaces if (link := _same_segment(one, links))}
        self._subnets = [(parse_network(net), one.name in local) for one in request.interfaces for net in one.subnets]
        self._links = tuple(
            Link(
                index,
                one.name,
                one.mac,
                link_locals=local[one.name].link_locals,
                subnets=tuple(map(parse_network, one.subnets)),
                routed_elsewhere=tuple(map(parse_network, one.routed_elsewhere)),
                gateways=gateways,
            )
            for index, one in enumerate(request.interfaces, 1)
            if one.name in local
        )

        def open_on_local_link(name: InterfaceName, protocol: Protocol) -> FrameSocket:
            link = local[name]
            return _OwnSource(open_socket(link.name, protocol), link.mac)

        self._engine = Engine(counters, log, open_on_local_link, on_claim=lambda _: None)

    def start(self, decisions: Mapping[ServiceKey, Decision], world: World, in_use: Iterable[IPAddress]) -> None:
        """Begin to answer, without gratuitous ARP: nothing has moved. IPs `in_use` need no conflict detection. Raises CannotAnswerError."""
        self._owned = frozenset(ip for key, one in decisions.items() if key in self._announced for ip in one.addresses)
        won = frozenset(ip for one in decisions.values() if one.winner == self.node for ip in one.addresses)
        self._withheld, self._in_use = won - self._owned, self._owned.union(in_use)
        self.follow(decisions.items(), world)
        self._engine.stop_announcing(self._engine.owned())
        self._engine.set_links(self._links)

    def follow(self, changed: Iterable[tuple[ServiceKey, Decision | None]], world: World) -> None:
        """Answer for what the other node has won, and stop for what it has lost. Raises CannotAnswerError."""
        theirs = replace(world, me=self.node, links=self._links, owned_at_isolation=self._owned)
        touched: set[IPAddress] = set()
        for key, decision in changed:
            service = world.services.get(key)
            if service is None or decision is None or decision.winner != self.node:
                touched |= self._plan.forget(key)
                continue
            there = decide(service, theirs)
            expected = there.winner == self.node and self._withheld.isdisjoint(there.addresses)
            if expected and (there.announce is None or not all(map(self._reaches, there.addresses))):
                raise CannotAnswerError(f"no interface on the network of {key}")
            verdicts = {ip: admit(ip, [there], theirs, self._facts(ip, world), now=0) for ip in there.addresses}
            touched |= self._plan.adopt(apply_verdicts(there, verdicts, self._plan.decisions.get(key)))
        wanted: dict[IPAddress, frozenset[InterfaceName]] = {
            ip: self._plan.interfaces_of(ip) for ip in sorted(touched, key=int)
        }
        self._engine.own(wanted)

    def answers_for(self, service: ServiceKey) -> bool:
        """Return whether this node answers for a Service in the other's place."""
        decision = self._plan.decisions.get(service)
        return decision is not None and decision.announce is not None

    def _reaches(self, address: IPAddress) -> bool:
        """Return whether this node shares the other's longest prefix for an IP. Docker's or a VPN's subnet may contain it too."""
        return max(((net.prefixlen, shared) for net, shared in self._subnets if address in net), default=(0, True))[1]

    def _facts(self, address: IPAddress, world: World) -> Facts:
        """Only the node's own speaker can clear an IP that needs conflict detection, or one that it had won but did not announce."""
        pool = world.cluster.config.pool_of((address,))
        unchecked = address in self._withheld or (address not in self._in_use and (pool is None or pool.conflict_detection))
        return Facts(conflict_probe=ProbeState.PENDING if unchecked else ProbeState.FREE)

    def close(self) -> None:
        """Stop answering."""
        self._engine.close()
