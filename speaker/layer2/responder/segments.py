"""Finds this node's interfaces that share a layer 2 segment, and picks the one that replies there.

If two interfaces reply in one segment ("ARP flux"), a client may pick the one on which rp_filter drops its packets. So only
one replies in each segment. No I/O; engine.py feeds this module, and drops the frames of the interfaces on standby.

No extra frames are sent to find the segments. Two interfaces are a "pair" in one segment if:

    stacked        one is a macvlan or ipvlan of the other, or both are of one parent
    announcement   one receives the other's announcement
    request        both receive the same broadcast request

The last two kinds are learned. They are forgotten when an interface loses its carrier, or keeps receiving requests alone.
A segment is all the interfaces that pairs connect.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import arp, ndp
from speaker.decide.world import Link
from speaker.layer2.responder.state_machine import Message

DUPLICATE_WITHIN_S: Final = 0.25
"""Equal requests this close together are copies of one broadcast; clients retry after a second."""
REQUESTS_MAX: Final = 1024


class _RecentRequests:
    """Finds the copies of one broadcast request, which different interfaces have received."""

    def __init__(self) -> None:
        self._last_seen: dict[Message, tuple[InterfaceName, float]] = {}
        """Where and when each request arrived last; the oldest comes first."""

    def other_receiver(self, name: InterfaceName, request: Message, now: float) -> InterfaceName | None:
        """Record a request, and return the other interface that has just received the same."""
        before = self._last_seen.pop(request, None)
        self._last_seen[request] = (name, now)
        if len(self._last_seen) > REQUESTS_MAX:
            oldest = next(iter(self._last_seen))
            del self._last_seen[oldest]
        if before is None:
            return None
        receiver, received_at = before
        is_copy = receiver != name and now - received_at <= DUPLICATE_WITHIN_S
        return receiver if is_copy else None


class Segments:
    """Which interfaces share a segment. Times are seconds of any monotonic clock."""

    def __init__(self) -> None:
        self._links: Mapping[InterfaceName, Link] = {}
        self._links_by_mac: dict[bytes, list[Link]] = {}
        self._learned_pairs: set[frozenset[InterfaceName]] = set()
        self._segment: dict[InterfaceName, frozenset[InterfaceName]] = {}
        """The segment of each interface that shares one. _regroup() derives it from the links and the learned pairs."""
        self._requests = _RecentRequests()
        self._alone_since: dict[InterfaceName, float] = {}
        """Since when an interface in a shared segment has received requests that no other one did."""

    def update(self, links: Mapping[InterfaceName, Link]) -> None:
        """Set the node's interfaces, and forget the segment of each without carrier: it may be plugged in elsewhere next."""
        self._links = links
        self._links_by_mac = {}
        for link in links.values():
            self._links_by_mac.setdefault(link.mac, []).append(link)
        with_carrier = {name for name, link in links.items() if link.carrier}
        self._learned_pairs = {pair for pair in self._learned_pairs if pair <= with_carrier}
        self._regroup()

    def shared_with(self, name: InterfaceName) -> frozenset[InterfaceName]:
        """Return all interfaces in the segment of this one; empty if it is alone there."""
        return self._segment.get(name, frozenset())

    def active(self, name: InterfaceName, address: IPAddress, allowed: Collection[InterfaceName]) -> Link:
        """Return the interface, among those `allowed`, that answers for an IP in the segment of `name`."""
        if name not in self._segment:
            return self._links[name]
        candidates = [self._links[other] for other in self._segment[name] if other in allowed or other == name]
        return max(candidates, key=lambda link: preference(link, address))

    def observe(self, name: InterfaceName, message: Message, now: float) -> bool:
        """Check whether a received ARP or NDP message shows two local interfaces to be in one segment.

        Return whether that is new.
        """
        if len(self._links) < 2 or is_unicast(message):
            return False
        other = self._partner(name, message, now)
        if other is None or other in self.shared_with(name):
            return False
        self._learned_pairs.add(frozenset({name, other}))
        self._regroup()
        return True

    def _partner(self, name: InterfaceName, message: Message, now: float) -> InterfaceName | None:
        """Return the interface that a broadcast or multicast shows to be in the segment of its receiver."""
        if isinstance(message, arp.ArpReply):
            return self._announcer(self._links[name], message.sender_mac)
        if isinstance(message, ndp.Advertisement):
            return self._announcer(self._links[name], message.source_mac)
        if isinstance(message, arp.ArpRequest) and message.sender_ip == message.target:
            return self._announcer(self._links[name], message.sender_mac)
        if not self._is_evidence(name, message):
            return None
        other = self._requests.other_receiver(name, message, now)
        if other is None:
            self._received_alone(name, now)
        else:
            self._alone_since.pop(name, None)
            self._alone_since.pop(other, None)
        return other

    def _announcer(self, receiver: Link, mac: bytes) -> InterfaceName | None:
        """Return our interface that sent an announcement.

        VLANs inherit their parent's MAC address, so the VLAN ID breaks ties.
        """
        if mac == receiver.mac:
            return None
        senders = self._links_by_mac.get(mac, [])
        if len(senders) > 1:
            senders = [link for link in senders if link.vlan == receiver.vlan and not link.parent]
        return senders[0].name if len(senders) == 1 else None

    def _is_evidence(self, name: InterfaceName, request: arp.ArpRequest | ndp.Solicitation) -> bool:
        """Return whether a request reaches all interfaces in the receiver's segment, and no others.

        Hosts send identical probes into all of their VLANs.
        """
        if isinstance(request, arp.ArpRequest):
            is_probe = not any(request.sender_ip)
            return not is_probe
        if request.is_probe:
            return False
        # An interface without IPv6 receives no solicitation, so the others would seem to be alone.
        return all(self._links[other].link_local for other in self.shared_with(name))

    def _received_alone(self, name: InterfaceName, now: float) -> None:
        """Record that only this interface has received a broadcast, and remove it from its segment if that persists."""
        if name not in self._segment:
            return
        alone_since = self._alone_since.setdefault(name, now)
        if now - alone_since > DUPLICATE_WITHIN_S:
            self._learned_pairs = {pair for pair in self._learned_pairs if name not in pair}
            self._regroup()

    def _regroup(self) -> None:
        stacked: defaultdict[int, frozenset[InterfaceName]] = defaultdict(frozenset)
        for link in self._links.values():
            lowest_index = link.parent or link.index
            stacked[lowest_index] |= {link.name}
        self._segment = {}
        self._alone_since = {}
        for group in (*stacked.values(), *self._learned_pairs):
            if len(group) > 1:
                known_segments = [self.shared_with(name) for name in group]
                merged = group.union(*known_segments)
                self._segment |= dict.fromkeys(merged, merged)


def is_unicast(message: Message) -> bool:
    """Return whether a message was sent to a single MAC address."""
    destination = message.destination if isinstance(message, arp.ArpRequest | arp.ArpReply) else message.destination_mac
    return not destination[0] & 1  # This bit is set in multicast and broadcast addresses.


def preference(link: Link, address: IPAddress) -> tuple[int, ...]:
    """Return a sort key by which the best interface to answer for an IP is the greatest.

    Strict rp_filter needs the route back to the client on that interface, and loose rp_filter needs any IPv4 address on it.
    """
    subnets = link.subnets_of(address.version)
    routed = [subnet for subnet in subnets if subnet not in link.routed_elsewhere]
    return (
        address.version == 4 or link.link_local is not None,
        link.carrier,
        any(address in subnet for subnet in routed),
        bool(routed),
        bool(subnets),
        -link.index,
    )
