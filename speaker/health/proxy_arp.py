"""Answers ARP and NDP for another node's IPs with that node's MAC addresses, while its speaker restarts."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from config.model import InterfaceName, IPAddress, NodeName, ServiceKey
from speaker.decide import interfaces
from speaker.decide.health import parse_network
from speaker.decide.plan import Decision, Plan, decide
from speaker.decide.world import Link, World
from speaker.health.messages import Interface, StandInRequest
from speaker.layer2.packets.sockets import PacketSocket, Protocol
from speaker.layer2.responder.engine import Counters, Engine
from telemetry.log_protocol import Logger


class CannotAnswerError(Exception):
    """This node is not on the network of one of the IPs."""


class _OwnSource(PacketSocket):
    """Sends with this node's Ethernet source address; otherwise switches would move the other node's MAC to this port."""

    def __init__(self, link: Link, protocol: Protocol) -> None:
        super().__init__(link.name, protocol)
        self._mac = link.mac

    def send(self, frame: bytes) -> None:
        super().send(frame[:6] + self._mac + frame[12:])


def _same_segment(theirs: Interface, links: Sequence[Link]) -> Link | None:
    """Return the local interface in the same subnet; for one without an address, the one of the same name."""
    for link in links:
        same = any(str(one) in theirs.subnets for one in link.subnets) if theirs.subnets else link.name == theirs.name
        if same and link.carrier and interfaces.unusable_reason(link) is None:
            return link
    return None


class ProxyArp:
    """A second layer 2 engine, with the other node's interfaces and decisions."""

    def __init__(self, node: NodeName, request: StandInRequest, links: Sequence[Link], counters: Counters, log: Logger) -> None:
        self.node = node
        self._announced = request.services
        self._plan = Plan()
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
            )
            for index, one in enumerate(request.interfaces, 1)
            if one.name in local
        )
        self._engine = Engine(counters, log, lambda name, protocol: _OwnSource(local[name], protocol), on_claim=lambda _: None)

    def start(self, decisions: Mapping[ServiceKey, Decision], world: World) -> None:
        """Begin to answer, without gratuitous ARP: nothing has moved. Raises CannotAnswerError."""
        self.follow(decisions.items(), world)
        self._engine.stop_announcing(self._engine.owned())
        self._engine.set_links(self._links)

    def follow(self, changed: Iterable[tuple[ServiceKey, Decision | None]], world: World) -> None:
        """Answer for what the other node has won, and stop for what it has lost. Raises CannotAnswerError."""
        theirs = replace(world, me=self.node, links=self._links)
        touched: set[IPAddress] = set()
        for key, decision in changed:
            service = world.services.get(key)
            if service is None or decision is None or decision.winner != self.node or not self._is_safe(decision, world):
                touched |= self._plan.forget(key)
                continue
            there = decide(service, theirs)
            if there.winner == self.node and (there.announce is None or not all(map(self._reaches, there.addresses))):
                raise CannotAnswerError(f"no interface on the network of {key}")
            touched |= self._plan.adopt(there)
        wanted: dict[IPAddress, frozenset[InterfaceName]] = {one: self._plan.interfaces_of(one) for one in touched}
        self._engine.own(wanted)

    def _reaches(self, address: IPAddress) -> bool:
        """Return whether this node shares the other's longest prefix for an IP. Docker's or a VPN's subnet may contain it too."""
        return max(((net.prefixlen, shared) for net, shared in self._subnets if address in net), default=(0, True))[1]

    def _is_safe(self, decision: Decision, world: World) -> bool:
        """An IP that still needs conflict detection waits for the node's own speaker."""
        pool = world.cluster.config.pool_of(decision.addresses)
        return decision.service in self._announced or (pool is not None and not pool.conflict_detection)

    def close(self) -> None:
        """Stop answering."""
        self._engine.close()
