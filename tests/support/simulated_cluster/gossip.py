"""Connects the speakers' memberlist agents with the model of UDP and TCP in tests/support/memberlist/network.py."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from itertools import permutations
from typing import Final

from memberlist import effects
from memberlist.config import PORT
from memberlist.effects import Endpoint, Failure
from tests.support.memberlist.network import Link, Network, Power
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.switch import Switch, loss_between
from tests.support.simulated_cluster.world import Process, World

_FAILURES: Final = {"ended": None, "refused": Failure.REFUSED, "unreachable": Failure.UNREACHABLE, "broken": Failure.BROKEN}


@dataclass(eq=False)
class _Port:
    """Port 7946 of a node, as a Host of the network model."""

    node: Node
    number: int
    endpoint: Endpoint
    sockets: GossipSockets | None = None

    @property
    def cable(self) -> bool:
        return FIRST not in self.node.without_carrier

    @property
    def power(self) -> Power:
        if not self.node.powered:
            return Power.HOST_GONE
        return Power.PROCESS_KILLED if self.sockets is None else Power.ON


class Gossip:
    """A firewall drops memberlist's packets between the pairs in `blocked`. Call Switch.changed() after changing it."""

    def __init__(self, world: World, switch: Switch, nodes: Collection[Node]) -> None:
        seed = world.chance("gossip").getrandbits(32)
        self.network = Network(world, seed=seed, link=Link(), packet=_receive_packet, stream=_receive_from_stream)
        self.blocked: list[set[Node]] = []
        self.dropped: dict[Node, float] = {}
        """The share of the datagrams to and from a node that a firewall drops."""
        self.ports = {}
        for node in nodes:
            endpoint = Endpoint(FIRST.address(node.name, 4), PORT)
            self.ports[endpoint.address] = _Port(node, node.number, endpoint)
        self._switch = switch
        self._world = world
        switch.listeners.append(self._follow_switch)

    def drops(self, sender: Node, to: Node) -> bool:
        share = max(self.dropped.get(sender, 0), self.dropped.get(to, 0))
        return share > 0 and self._world.chance("firewall").random() < share

    def _follow_switch(self) -> None:
        for sender, to in permutations(self.ports.values(), 2):
            passes = self._switch.passes(sender.node, to.node) and {sender.node, to.node} not in self.blocked
            delay_s = self.network.link.delay_s + max(sender.node.delay_s, to.node.delay_s)
            self.network.set_link(sender, to, cut=not passes, delay_s=delay_s, loss=loss_between(sender.node, to.node))


class GossipSockets:
    """memberlist's Sockets. What arrives waits in the kernel until the process runs."""

    port = PORT

    def __init__(self, gossip: Gossip, node: Node, process: Process, report: Callable[[effects.Input], None]) -> None:
        self._gossip = gossip
        self._network = gossip.network
        self._ports = gossip.ports
        self._own = gossip.ports[FIRST.address(node.name, 4)]
        self._process = process
        self._report = report
        self._arrived: deque[effects.Input] = deque()
        process.at_exit.append(self.close)

    def arrive(self, event: effects.Input) -> None:
        self._arrived.append(event)
        if len(self._arrived) == 1:
            self._process.soon(self.read_waiting)

    def read_waiting(self) -> None:
        while self._arrived:
            self._report(self._arrived.popleft())

    def open(self, *_: object) -> None:
        self._own.sockets = self

    def close(self) -> None:
        if self._own.sockets is self:
            self._own.sockets = None
            self._network.died(self._own)

    def send(self, to: Endpoint, data: bytes) -> None:
        port = self._ports[to.address]
        if not self._gossip.drops(self._own.node, port.node):
            self._network.send(self._own, port, data)

    def check_liveness(self, number: int, to: Endpoint, timeout_s: float) -> None:
        def answer(outcome: str) -> None:
            self.arrive(effects.LivenessChecked(number, effects.Liveness(outcome)))

        self._network.knock(self._own, self._ports[to.address], timeout_s, answer)

    def open_stream(self, number: int, to: Endpoint, data: bytes) -> None:
        self._network.connect(self._own, number, self._ports[to.address], data)

    def write_stream(self, number: int, data: bytes) -> None:
        self._network.write(self._own, number, data)

    def close_stream(self, number: int) -> None:
        self._network.close(self._own, number)


def _receive_packet(to: _Port, sender: _Port, data: bytes) -> None:
    if to.sockets is not None:
        to.sockets.arrive(effects.PacketReceived(sender.endpoint, data))


def _receive_from_stream(port: _Port, what: str, number: int, data: bytes, peer: _Port | None) -> None:
    if port.sockets is None:
        return
    match what:
        case "received":
            event = effects.StreamReceived(number, data)
        case "accepted":
            event = effects.StreamAccepted(number, peer.endpoint)
        case "connected":
            event = effects.StreamConnected(number)
        case _:
            event = effects.StreamEnded(number, _FAILURES[what])
    port.sockets.arrive(event)
