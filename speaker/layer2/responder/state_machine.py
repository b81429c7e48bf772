"""The ARP and NDP responder: replies to requests for owned IPs, and announces IPs that this node takes over.

An announcement is a gratuitous ARP or an unsolicited Neighbor Advertisement. A new IP is announced
in a burst of several rounds, in case a frame is lost. An IP is in one of three states:

    state        after                      replies   announcements
    owned        own(), with interfaces     yes       a burst, and then optional repeats
    reply-only   stop_announcing()          yes       none, because another node is taking it over
    withdrawn    own(), without interfaces  no        none

This module does no I/O. engine.py passes in each change and the time, and carries out the effects that
it gets back: frames to send, and other hosts' claims of our IPs, for speaker/layer2/defense.py.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address
from itertools import count
from typing import assert_never

import msgspec

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import arp, ndp
from speaker.decide.world import Link

ANNOUNCE_GAP_S = 1.1
"""The time between rounds. Older Linux kernels ignore an update within 1 s of the last (arp(7))."""
ANNOUNCE_ROUNDS = 5
"""The rounds of a burst: as many as MetalLB sends within its window of 5 s."""
STEP_ADDRESSES = 128
"""How many IPs an interface announces at once: few enough for the event loop, the socket and a switch."""
STEP_GAP_S = 0.005
"""How long an interface pauses after announcing that many."""
_MULTICAST_BIT = 0x01
"""Set in the first byte of a multicast or broadcast MAC address."""


Message = arp.ArpRequest | arp.ArpReply | ndp.Solicitation | ndp.Advertisement


class FrameKind(StrEnum):
    """The kind of frame to send."""

    GRATUITOUS_REQUEST = "gratuitous request"
    GRATUITOUS_REPLY = "gratuitous reply"
    REPLY = "reply"
    UNSOLICITED_ADVERTISEMENT = "unsolicited advertisement"
    SOLICITED_ADVERTISEMENT = "solicited advertisement"
    PROBE_ANSWER = "answer to a probe for duplicates"


REPLY_KINDS = frozenset({FrameKind.REPLY, FrameKind.SOLICITED_ADVERTISEMENT, FrameKind.PROBE_ANSWER})
"""The kinds of frame that reply to a request."""


class SendFrame(msgspec.Struct, frozen=True):
    """Effect: send an Ethernet frame about `address` on an interface; `round` counts announcements from 0.

    `due` is when an announcement should have been sent; the limit of STEP_ADDRESSES may have delayed it.
    """

    interface: InterfaceName
    frame: bytes
    address: IPAddress
    kind: FrameKind
    round: int = 0
    due: float = 0.0

    @property
    def is_optional(self) -> bool:
        """Whether the ARP budget may drop this gratuitous ARP. Requests and replies take turns, as some hosts ignore one."""
        return self.kind is (FrameKind.GRATUITOUS_REQUEST if self.round % 2 else FrameKind.GRATUITOUS_REPLY)


class Claimed(msgspec.Struct, frozen=True):
    """Effect: a host with another MAC address (6 bytes) claims an owned IP.

    `to_all` is set for a broadcast or multicast. A unicast claim can be harmless: in a planned move,
    the previous owner replies to this node's first announcement.
    """

    interface: InterfaceName
    address: IPAddress
    mac: bytes
    to_all: bool = True


Effect = SendFrame | Claimed


@dataclass(frozen=True, slots=True, order=True)
class _ScheduledRound:
    """A scheduled announcement. They sort by time, and then in the order of their creation."""

    at: float
    sequence: int
    address: IPAddress = field(compare=False)
    round: int = field(compare=False)
    """Counts from 0. The rounds from ANNOUNCE_ROUNDS on are the periodic repeats after the burst."""


class _ResponderInterface(msgspec.Struct):
    """The responder's state for one interface."""

    link: Link

    answered_ips: dict[bytes, IPAddress] = msgspec.field(default_factory=dict)
    """The IPs that it replies for. The key is the packed address, as it appears in a request."""

    resolved_off_subnet: set[IPAddress] = msgspec.field(default_factory=set)
    """Those outside its subnets that a host has asked for, and so expects on this link."""

    queue: list[_ScheduledRound] = msgspec.field(default_factory=list)
    """A heap of announcements. A cancelled one stays in it, and is skipped when its time comes."""

    next_announcement: dict[IPAddress, _ScheduledRound] = msgspec.field(default_factory=dict)
    """The valid entry of `queue` for each IP. Removing or replacing it here cancels it."""

    resume_at: float = float("-inf")
    """The end of the pause that follows STEP_ADDRESSES announcements."""

    def is_in_burst(self, address: IPAddress) -> bool:
        """Return whether the IP's initial series of gratuitous announcements is still in progress."""
        upcoming = self.next_announcement.get(address)
        return upcoming is not None and upcoming.round < ANNOUNCE_ROUNDS

    def record_request(self, address: IPAddress) -> None:
        """Record that a host resolves an IP in order to send to it."""
        if not self.link.has_neighbor(address):
            self.resolved_off_subnet.add(address)

    def serves(self, address: IPAddress) -> bool:
        """Return whether the interface can announce an address of this family."""
        return isinstance(address, IPv4Address) or self.link.link_local is not None


class Responder:
    """The state machine of ARP and NDP replies and announcements. Call tick() at wake_at().

    Each change of IPs or interfaces returns the announcements that are due at once. Times are seconds on a monotonic clock.
    After its burst, each IP is announced again every `repeat_s`; 0 disables that.
    """

    def __init__(self, repeat_s: float = 0) -> None:
        self._repeat_s = repeat_s
        self._owned: dict[IPAddress, frozenset[InterfaceName]] = {}
        """What is wanted: the interfaces of each IP, including missing interfaces and reply-only IPs."""
        self._ports: dict[InterfaceName, _ResponderInterface] = {}
        """What is in effect: the interfaces that exist, each with the wanted IPs that it can serve."""
        self._own_macs: frozenset[bytes] = frozenset()
        self._reply_only: set[IPAddress] = set()  # The IPs that are being handed over.
        self._sequence = count()

    def owned(self) -> Mapping[IPAddress, frozenset[InterfaceName]]:
        """The interfaces of each owned address, whether those exist now or not."""
        return self._owned

    def answering(self, interface: InterfaceName) -> Iterable[bytes]:
        """Return the packed addresses that an interface answers for."""
        port = self._ports.get(interface)
        return () if port is None else port.answered_ips.keys()

    def resolved_off_subnet(self) -> set[IPAddress]:
        """Return the owned IPs that a host has asked for, although they are outside the subnets of its link."""
        return {address for port in self._ports.values() for address in port.resolved_off_subnet}

    def tick(self, now: float) -> list[SendFrame]:
        """Send the announcements that are due, up to STEP_ADDRESSES per interface."""
        frames: list[SendFrame] = []
        for port in self._ports.values():
            if now >= port.resume_at:
                frames += self._send_due_rounds(port, now)
        return frames

    def wake_at(self) -> float | None:
        """When tick() is due next; None if nothing is to be announced."""
        busy_ports = [port for port in self._ports.values() if port.queue]
        times = [max(port.queue[0].at, port.resume_at) for port in busy_ports]
        return min(times, default=None)

    def check_invariants(self) -> None:
        """Assert that replies and announcements exist exactly for owned addresses."""
        for name, port in self._ports.items():
            answered = set(port.answered_ips.values())
            wanted = {address for address in self._owned_on(name) if port.serves(address)}
            announced = port.next_announcement.keys()
            assert answered == wanted, f"{name} answers {answered}"
            assert announced <= answered, f"{name} announces addresses it does not answer for"
            assert self._reply_only.isdisjoint(announced), f"{name} announces an IP that is being handed over"
        assert self._reply_only <= self._owned.keys(), "an address that is not owned is reply-only"
        assert all(self._owned.values()), "an address is owned on no interface"

    def _owned_on(self, name: InterfaceName) -> list[IPAddress]:
        return [address for address, interfaces in self._owned.items() if name in interfaces]

    def receive(self, name: InterfaceName, message: Message) -> list[Effect]:
        """Process a message that arrived on an interface; return other hosts' claims and the reply, in order."""
        port = self._ports.get(name)
        if port is None:
            return []
        match message:
            case arp.ArpRequest() as request:
                if request.sender_mac in self._own_macs and request.sender_ip == request.target:
                    return []  # Our own announcement, from another interface in this segment.
                # A request also states its sender's IP and MAC address, so it can be a claim too.
                claims = self._detect_claim(port, request.sender_ip, request.sender_mac, request.destination)
                return claims + _reply_to_arp(port, request)
            case arp.ArpReply() as reply:
                return self._detect_claim(port, reply.sender_ip, reply.sender_mac, reply.destination)
            case ndp.Solicitation() as solicitation:
                return _reply_to_ndp(port, solicitation)
            case ndp.Advertisement() as advertisement:
                if advertisement.source_mac in self._own_macs:
                    return []
                return self._detect_claim(port, advertisement.target, advertisement.mac, advertisement.destination_mac)
            case _:
                assert_never(message)

    def _detect_claim(self, port: _ResponderInterface, ip: bytes, mac: bytes, destination_mac: bytes) -> list[Effect]:
        """Check a message that says "`ip` is at `mac`". Report it if the IP is ours and the MAC is not."""
        address = port.answered_ips.get(ip)
        if address is None or mac in self._own_macs:
            return []
        to_all = bool(destination_mac[0] & _MULTICAST_BIT)
        return [Claimed(port.link.name, address, mac, to_all)]

    def own(self, changes: Mapping[IPAddress, frozenset[InterfaceName]], now: float) -> list[SendFrame]:
        """Set the interfaces of these IPs; an IP with none is withdrawn. Other IPs are unchanged."""
        for address, interfaces in changes.items():
            self._reply_only.discard(address)
            before = self._owned.get(address, frozenset())
            if interfaces:
                self._owned[address] = interfaces
            else:
                self._owned.pop(address, None)
            for name in sorted(before - interfaces):
                self._withdraw(name, address)
            for name in sorted(interfaces - before):
                self._take(name, address, now)
        return self.tick(now)

    def announce(self, addresses: frozenset[IPAddress], now: float, *, once: bool = False) -> list[SendFrame]:
        """Restart the announcements of these IPs if they are owned, with all rounds or just one."""
        # A single announcement is a burst that starts at its last round.
        first_round = ANNOUNCE_ROUNDS - 1 if once else 0
        for port in self._ports.values():
            for address in port.answered_ips.values():
                if address not in addresses:
                    continue
                if once and port.is_in_burst(address):
                    continue  # It is announced soon anyway, and its burst must not be cut short.
                self._start_burst(port, address, now, first_round)
        return self.tick(now)

    def stop_announcing(self, addresses: frozenset[IPAddress], now: float) -> list[SendFrame]:
        """Stop announcing these IPs but keep replying for them, because they are being handed over."""
        self._reply_only |= addresses & self._owned.keys()
        for port in self._ports.values():
            for address in addresses:
                port.next_announcement.pop(address, None)
        return self.tick(now)

    def set_interfaces(self, links: Iterable[Link], now: float) -> list[SendFrame]:
        """Replace the set of interfaces that may announce."""
        by_name = {link.name: link for link in links}
        self._own_macs = frozenset(link.mac for link in by_name.values())
        for name in sorted(self._ports.keys() - by_name.keys()):
            del self._ports[name]
        for name, link in sorted(by_name.items()):
            port = self._ports.get(name)
            if port is not None and port.link.mac == link.mac:
                self._update_port(port, link, now)
            else:
                # The interface or its MAC address is new, so neighbors must learn all its IPs.
                self._ports[name] = _ResponderInterface(link)
                for address in self._owned_on(name):
                    self._take(name, address, now)
        return self.tick(now)

    def _update_port(self, port: _ResponderInterface, link: Link, now: float) -> None:
        regained_carrier = link.carrier and not port.link.carrier
        link_local_changed = link.link_local != port.link.link_local
        port.link = link
        if link_local_changed:
            self._follow_link_local(link.name, port, now)
        if regained_carrier:
            for address in port.answered_ips.values():
                self._start_burst(port, address, now)

    def _follow_link_local(self, name: InterfaceName, port: _ResponderInterface, now: float) -> None:
        """Start or stop serving IPv6 on an interface. NDP messages need a link-local source address."""
        for address in self._owned_on(name):
            if not isinstance(address, IPv6Address):
                continue
            if port.link.link_local is None:
                self._withdraw(name, address)
            elif address.packed not in port.answered_ips:
                self._take(name, address, now)

    def _take(self, name: InterfaceName, address: IPAddress, now: float) -> None:
        """Start to reply for an IP on an interface, and announce it there."""
        port = self._ports.get(name)
        if port is None or not port.serves(address):
            return  # Announced later, when the interface or its link-local address appears.
        port.answered_ips[address.packed] = address
        self._start_burst(port, address, now)

    def _withdraw(self, name: InterfaceName, address: IPAddress) -> None:
        port = self._ports.get(name)
        if port is not None:
            port.answered_ips.pop(address.packed, None)
            port.resolved_off_subnet.discard(address)
            port.next_announcement.pop(address, None)

    def _start_burst(self, port: _ResponderInterface, address: IPAddress, now: float, first_round: int = 0) -> None:
        """Start or restart the announcements of an IP on an interface, unless it is being handed over."""
        if address not in self._reply_only:
            self._schedule(port, address, now, first_round)

    def _schedule(self, port: _ResponderInterface, address: IPAddress, at: float, round_number: int) -> None:
        due = _ScheduledRound(at, next(self._sequence), address, round_number)
        heapq.heappush(port.queue, due)
        port.next_announcement[address] = due

    def _send_due_rounds(self, port: _ResponderInterface, now: float) -> list[SendFrame]:
        frames: list[SendFrame] = []
        announced_count = 0
        while port.queue and port.queue[0].at <= now:
            if announced_count == STEP_ADDRESSES:
                port.resume_at = now + STEP_GAP_S
                break
            due = heapq.heappop(port.queue)
            if port.next_announcement.get(due.address) is not due:
                continue  # The IP was withdrawn, or its burst was restarted.
            announced_count += 1
            for kind, frame in _announcements(port, due.address):
                frames.append(SendFrame(port.link.name, frame, due.address, kind, due.round, due.at))

            next_round = due.round + 1
            if next_round < ANNOUNCE_ROUNDS:
                self._schedule(port, due.address, now + ANNOUNCE_GAP_S, next_round)
            elif self._repeat_s:
                self._schedule(port, due.address, now + self._repeat_s, next_round)
            else:
                del port.next_announcement[due.address]
        return frames


def _announcements(port: _ResponderInterface, address: IPAddress) -> list[tuple[FrameKind, bytes]]:
    """Return the frames that announce an IP once: both forms of gratuitous ARP, or one Neighbor Advertisement."""
    if isinstance(address, IPv4Address):
        return [
            (FrameKind.GRATUITOUS_REQUEST, arp.announcement(port.link.mac, address, arp.REQUEST)),
            (FrameKind.GRATUITOUS_REPLY, arp.announcement(port.link.mac, address, arp.REPLY)),
        ]
    assert port.link.link_local is not None
    return [(FrameKind.UNSOLICITED_ADVERTISEMENT, ndp.announcement(port.link.mac, port.link.link_local, address))]


def _reply_to_arp(port: _ResponderInterface, request: arp.ArpRequest) -> list[Effect]:
    own_mac = port.link.mac
    address = port.answered_ips.get(request.target)
    if address is None or request.sender_mac == own_mac:
        return []
    if request.destination not in {arp.BROADCAST, own_mac}:
        return []  # It was sent to another host.
    is_probe = not any(request.sender_ip)
    if not is_probe and request.sender_ip != request.target:
        port.record_request(address)
    reply = arp.reply_to(request, own_mac)
    return [SendFrame(port.link.name, reply, address, FrameKind.REPLY)]


def _reply_to_ndp(port: _ResponderInterface, solicitation: ndp.Solicitation) -> list[Effect]:
    own_mac = port.link.mac
    address = port.answered_ips.get(solicitation.target)
    if address is None or solicitation.sender_mac == own_mac:
        return []
    is_multicast = solicitation.destination_mac[0] & _MULTICAST_BIT
    if not is_multicast and solicitation.destination_mac != own_mac:
        return []  # It was sent to another host.
    assert port.link.link_local is not None
    if solicitation.is_probe:
        # The sender of a DAD probe has no address yet, so reply by multicast (RFC 4861 section 7.2.4).
        assert isinstance(address, IPv6Address)
        reply = ndp.announcement(own_mac, port.link.link_local, address)
        return [SendFrame(port.link.name, reply, address, FrameKind.PROBE_ANSWER)]
    port.record_request(address)
    reply = ndp.reply_to(solicitation, own_mac, port.link.link_local)
    return [SendFrame(port.link.name, reply, address, FrameKind.SOLICITED_ADVERTISEMENT)]
