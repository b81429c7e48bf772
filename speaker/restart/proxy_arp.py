"""Answers ARP and NDP for another node's IPs with that node's MAC addresses, while its speaker restarts.

It applies election results as that speaker would: it answers only for IPs that pass the checks before an announcement, and for
an IP that moves away, until the new owner announces it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address

from msgspec.structs import replace

from config.model import InterfaceName, IPAddress, NodeName, ServiceKey
from metallb_py.kernel.packets.sockets import FrameSocket, OpenSocket, Protocol
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide import interfaces
from speaker.decide.admission import Facts, ProbeState, admit, apply_verdicts
from speaker.decide.health import parse_network
from speaker.decide.plan import Decision, Plan, decide
from speaker.decide.serving import Via, serves
from speaker.decide.world import Link, World
from speaker.health.messages import Interface, StandInRequest
from speaker.layer2.handover import AnnouncementReceived, Begin, Cancel, Handover, Release
from speaker.layer2.responder.engine import FrameCounters, ResponderEngine
from speaker.layer2.responder.state_machine import Claimed


class CannotAnswerError(Exception):
    """This node is not on the network of an IP that another node could take over."""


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
        if not link.carrier or interfaces.unusable_reason(link) is not None:
            continue
        shares_subnet = any(str(subnet) in theirs.subnets for subnet in link.subnets)
        has_same_name = not theirs.subnets and link.name == theirs.name
        if shares_subnet or has_same_name:
            return link
    return None


def _their_links(request: StandInRequest, local: Mapping[InterfaceName, Link], links: Sequence[Link]) -> tuple[Link, ...]:
    """Return those of the other node's interfaces that have a `local` one in their segment."""
    gateways = list(map(ip_address, request.gateways))
    for link in links:
        gateways += link.gateways
    return tuple(
        Link(
            index,
            interface.name,
            interface.mac,
            link_locals=local[interface.name].link_locals,
            subnets=tuple(map(parse_network, interface.subnets)),
            routed_elsewhere=tuple(map(parse_network, interface.routed_elsewhere)),
            gateways=tuple(gateways),
        )
        for index, interface in enumerate(request.interfaces, 1)
        if interface.name in local
    )


def _addresses(decisions: Iterable[Decision]) -> frozenset[IPAddress]:
    return frozenset(address for decision in decisions for address in decision.addresses)


def _could_move(election: Decision, world: World) -> bool:
    """Return whether another node in the election could serve the IPs.

    If none can, ending proxy ARP would only harm the restarting node's other IPs.
    """
    runners_up = election.ranking[1:]
    return any(serves(node, election.addresses[0], world, Via.LAYER2) for node in runners_up)


class ProxyArp:
    """An ARP and NDP responder that answers for another node's IPs, with its MAC addresses, while its speaker restarts."""

    def __init__(
        self,
        node: NodeName,
        request: StandInRequest,
        links: Sequence[Link],
        counters: FrameCounters,
        log: Logger,
        open_socket: OpenSocket,
        on_announced: Callable[[IPAddress], None] = lambda _: None,
    ) -> None:
        self.node = node
        self._request = request
        self._now = asyncio.get_running_loop().time
        self._owned = frozenset[IPAddress]()
        """The IPs that the node announced when it asked."""
        self._withheld = frozenset[IPAddress]()
        """Those that it had won but did not announce."""
        self._in_use = frozenset[IPAddress]()
        self._plan = Plan()
        self._handover = Handover()
        self._local: dict[InterfaceName, Link] = {}
        """This node's interface in the segment of each of the other node's."""
        for interface in request.interfaces:
            if link := _same_segment(interface, links):
                self._local[interface.name] = link
        self._links = _their_links(request, self._local, links)

        def open_on_local_link(name: InterfaceName, protocol: Protocol) -> FrameSocket:
            link = self._local[name]
            return _OwnSource(open_socket(link.name, protocol), link.mac)

        self.engine = ResponderEngine(counters, log, open_on_local_link, on_claim=self._on_claim, on_announced=on_announced)

    def start(self, decisions: Mapping[ServiceKey, Decision], world: World, in_use: Iterable[IPAddress]) -> None:
        """Start answering ARP and NDP for the other node's IPs, without gratuitous ARP, since nothing has moved.

        IPs `in_use` need no conflict detection. Raises CannotAnswerError if this node is not on the network of an IP that
        could move.
        """
        self._owned = _addresses(decision for key, decision in decisions.items() if key in self._request.services)
        won = _addresses(decision for decision in decisions.values() if decision.winner == self.node)
        self._withheld = won - self._owned
        self._in_use = self._owned.union(in_use)
        self.follow(decisions.items(), world)
        self.engine.stop_announcing(self.engine.owned())
        self.engine.set_links(self._links)

    def add_announced(self, announced: Mapping[ServiceKey, Decision]) -> list[tuple[ServiceKey, Decision]]:
        """Add Services that the restarting node has begun to announce, and return those with IPs not yet known as its own.

        Their IPs are already in use there, so proxy ARP may answer for them without conflict detection.
        """
        new = [(key, decision) for key, decision in announced.items() if not self._owned.issuperset(decision.addresses)]
        addresses = _addresses(decision for _, decision in new)
        self._owned |= addresses
        self._in_use |= addresses
        self._withheld -= addresses
        return new

    def follow(self, changed: Iterable[tuple[ServiceKey, Decision | None]], world: World) -> None:
        """Answer ARP and NDP for the IPs that the restarting node wins, and hand over those that it loses.

        `changed` has this node's own election results. Raises CannotAnswerError if this node is not on the network of an IP
        that could move.
        """
        theirs = replace(world, me=self.node, links=self._links, owned_at_isolation=self._owned)
        touched: set[IPAddress] = set()
        successors: dict[IPAddress, NodeName] = {}
        for key, decision in changed:
            if key not in world.services or decision is None:
                touched |= self._plan.forget(key)
            elif decision.winner == self.node:
                touched |= self._plan.adopt(self._decide(key, theirs))
            else:
                touched |= self._plan.forget(key)
                touched.update(address for address in decision.addresses if address in self._handover)
                successors |= self._successors(decision, world)
        self._apply(touched, successors)

    def _decide(self, key: ServiceKey, theirs: World) -> Decision:
        election = decide(theirs.services[key], theirs)
        is_expected = election.winner == self.node and self._withheld.isdisjoint(election.addresses)
        is_reachable = election.announce is not None and all(map(self._reaches, election.addresses))
        if is_expected and not is_reachable and _could_move(election, theirs):
            raise CannotAnswerError(f"no interface on the network of {key}")
        verdicts = {ip: admit(ip, [election], theirs, self._facts(ip, theirs), now=0) for ip in election.addresses}
        return apply_verdicts(election, verdicts, self._plan.decisions.get(key))

    def _successors(self, decision: Decision, world: World) -> dict[IPAddress, NodeName]:
        """Return the new owner of each IP that moves away from the restarting node, if that node can serve it meanwhile."""
        if decision.winner is None:
            return {}
        answered = [address for address in decision.addresses if address in self.engine.owned()]
        return {address: decision.winner for address in answered if serves(self.node, address, world)}

    def _apply(self, touched: Iterable[IPAddress], successors: Mapping[IPAddress, NodeName]) -> None:
        changes: dict[IPAddress, frozenset[InterfaceName]] = {}
        handovers: dict[IPAddress, NodeName] = {}
        for address in sorted(touched, key=int):
            names = self._plan.interfaces_of(address)
            if not names and address in successors:
                handovers[address] = successors[address]
            else:
                changes[address] = names
        self._handover.handle(Cancel(frozenset(changes)), self._now())
        self.engine.own(changes)
        self.engine.stop_announcing(handovers)
        self._release(self._handover.handle(Begin(handovers, patient=handovers.keys()), self._now()))

    def _on_claim(self, claimed: Claimed) -> None:
        if claimed.to_all:
            self.announced_elsewhere(claimed.address)

    def announced_elsewhere(self, address: IPAddress) -> None:
        """Stop answering for an IP that is being handed over, because its new owner has announced it."""
        if address in self.engine.owned():
            self._release(self._handover.handle(AnnouncementReceived(address), self._now()))

    def end_overdue_handovers(self) -> None:
        """Stop answering for the IPs that have moved away, if their new owner has not announced them in time.

        Call it regularly.
        """
        self._release(self._handover.tick(self._now()))

    def _release(self, released: Sequence[Release]) -> None:
        if released:
            self.engine.own({release.address: frozenset() for release in released})

    def answers_for(self, service: ServiceKey) -> bool:
        """Return whether this node answers ARP and NDP for a Service on behalf of the restarting node."""
        decision = self._plan.decisions.get(service)
        return decision is not None and decision.announce is not None

    def _reaches(self, address: IPAddress) -> bool:
        """Return whether this node is attached to the other node's most specific subnet for an IP.

        A wider subnet, such as Docker's or a VPN's, may contain the IP too.
        """
        matches = []
        for interface in self._request.interfaces:
            subnets = map(parse_network, interface.subnets)
            matches += [(subnet.prefixlen, interface.name in self._local) for subnet in subnets if address in subnet]
        _, is_shared = max(matches, default=(0, True))
        return is_shared

    def _facts(self, address: IPAddress, world: World) -> Facts:
        """Return the admission facts for an IP of the other node: whether its conflict probe is still pending.

        Only the node's own speaker can clear an IP that needs conflict detection, or one that it had won but did not announce.
        """
        pool = world.cluster.config.pool_of((address,))
        needs_probe = pool is None or pool.conflict_detection
        is_unchecked = address in self._withheld or (needs_probe and address not in self._in_use)
        return Facts(conflict_probe=ProbeState.PENDING if is_unchecked else ProbeState.FREE)

    def close(self) -> None:
        """Stop answering ARP and NDP for the restarting node."""
        self.engine.close()
