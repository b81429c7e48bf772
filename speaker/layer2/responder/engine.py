"""Runs the responder state machine on packet sockets and the event loop's clock.

ownership.py sets the links and the owned IPs; replies and repeated announcements then need no further calls. The engine's own
state is the sockets. segments.py picks the interface that replies when several share a segment.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, assert_never
from typing import Protocol as Interface

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import arp, ndp
from metallb_py.kernel.packets.sockets import Key, Listeners, OpenSocket, PacketSocket, Protocol
from metallb_py.kernel.timer import Timer
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide import interfaces
from speaker.decide.world import Link
from speaker.layer2 import arp_budget
from speaker.layer2.responder.segments import Segments, is_unicast
from speaker.layer2.responder.state_machine import (
    REPLY_KINDS,
    Claimed,
    Effect,
    FrameKind,
    Message,
    Responder,
    SendFrame,
)

PRECISE_FILTER_MAX = 64
"""Up to this many addresses a filter compiles within a fifth of a millisecond, so every change gets a precise one."""
PRECISE_AFTER_S = 0.1
"""How long a larger set must stay unchanged before its precise filter is compiled."""
MAX_INTERFACES: Final = 200
"""The most interfaces to announce on. Each link needs a socket or two, and a process may have only 1,024 of them."""
TOO_MANY: Final = f"only the {MAX_INTERFACES} oldest usable interfaces of a node announce"
LISTEN_FIRST_S: Final = 0.02
"""How long an interface outside an IP's subnet waits before it announces the IP.

If it shares a segment with the interface inside the subnet, it hears that one's announcement meanwhile, and stays silent.
It must not attract the IP's traffic, because it has no steering rules for it.
"""
RETRY_S: Final = 10.0
"""How long to wait before opening a socket again on a link where it failed: most causes pass."""


class FrameCounters(Interface):
    """Counts frames by address."""

    def request_received(self, address: IPAddress) -> None:
        """Count a request that gets a reply."""

    def response_sent(self, address: IPAddress) -> None:
        """Count a reply."""

    def gratuitous_sent(self, address: IPAddress) -> None:
        """Count an announcement frame."""

    def first_announced(self, address: IPAddress, took_s: float) -> None:
        """Record the delay between taking an IP over and its first announcement."""


class ResponderEngine:
    """Owns the packet sockets of this node. Call all methods from the event loop. Tests pass another `open_socket`.

    It calls `on_claim` when another host claims an owned IP, and `on_change` when the set of unusable links changes. `repeat_s`
    is the interval of periodic announcements; 0 disables them.

    It calls `before_announcing` before owned IPs are announced again.
    Frames about an IP for which `is_held` is true wait for send_held(). Gratuitous ARP keeps to `budget`.
    """

    def __init__(
        self,
        counters: FrameCounters,
        log: Logger,
        open_socket: OpenSocket = PacketSocket,
        *,
        on_claim: Callable[[Claimed], None],
        on_change: Callable[[], None] = lambda: None,
        before_announcing: Callable[[Collection[IPAddress]], None] = lambda _: None,
        is_held: Callable[[IPAddress], bool] = lambda _: False,
        budget: arp_budget.ArpBudget | None = None,
        repeat_s: float = 0,
    ) -> None:
        self._before_announcing = before_announcing
        self._is_held = is_held
        self._held: dict[tuple[InterfaceName, bytes], tuple[SendFrame, bool]] = {}
        """The frames that wait for send_held(), by interface and content, each with whether it answers a unicast request."""
        self._budget = budget or arp_budget.ArpBudget()
        self._deferred: dict[tuple[InterfaceName, bytes], SendFrame] = {}  # These wait for the budget, or for LISTEN_FIRST_S.
        self._deferred_timer = Timer(self._send_deferred)
        self._sockets = Listeners(self._read, open_socket)
        self._failing: set[Key] = set()
        """The sockets whose last send failed, so that it is logged once."""
        self._loop = asyncio.get_running_loop()
        self._counters = counters
        self._on_claim = on_claim
        self._on_change = on_change
        self._log = log
        self._responder = Responder(repeat_s)
        self._segments = Segments()
        self._links: Mapping[InterfaceName, Link] = {}
        self._open: dict[InterfaceName, Link] = {}
        self._unusable: dict[InterfaceName, tuple[Link, str]] = {}
        self._over_limit = False
        self._retry = Timer(self._retry_unusable)
        self._timer = Timer(self._tick)
        self._coarse: dict[Key, Sequence[bytes]] = {}  # The sockets that await a precise filter, each with its packed IPs.
        self._coarse_timer = Timer(self._refine_filter)

    def owned(self) -> Mapping[IPAddress, frozenset[InterfaceName]]:
        """The interfaces of each owned address."""
        return self._responder.owned()

    def resolved_off_subnet(self) -> set[IPAddress]:
        """Return the owned IPs that a host has asked for, although they are outside the subnets of its link."""
        return self._responder.resolved_off_subnet()

    def active_on(self, name: InterfaceName) -> Iterable[IPAddress]:
        """Yield the IPs for which this interface answers ARP or NDP now, except those that wait for forwarding rules."""
        for address, allowed in self.owned().items() if name in self._links else ():
            if name in allowed and not self._is_held(address) and self._segments.active(name, address, allowed).name == name:
                yield address

    def unusable_links(self) -> Mapping[InterfaceName, str]:
        """The links on which no socket could be opened, with the reason; retried when the link changes, and after a while."""
        return {name: why for name, (_, why) in self._unusable.items()}

    def set_links(self, links: Sequence[Link]) -> None:
        """Open sockets on the interfaces that can announce, and close the others.

        Above MAX_INTERFACES the oldest win, so physical NICs come first.
        """
        usable = {link.name: link for link in links if interfaces.unusable_reason(link) is None}
        for name in sorted(self._open.keys() - usable.keys()):
            self._close(name)
        self._unusable = {
            name: (link, why) for name, (link, why) in self._unusable.items() if usable.get(name) == link and why != TOO_MANY
        }
        for name, link in sorted(usable.items(), key=lambda item: item[1].index):
            known = self._open.get(name, link)
            if (known.index, known.incarnation) != (link.index, link.incarnation):
                self._close(name)  # Another interface has taken the name.
            if name not in self._unusable:
                self._sync_sockets(link)
        self._sync_responder()

    def _sync_responder(self) -> None:
        """Pass the interfaces that have sockets to the responder, and schedule a retry for the unusable ones."""
        before, self._links = self._links, dict(self._open)
        path_changed = {name for name, link in before.items() if self._path_changed(link, self._links.get(name))}
        self._segments.update(self._links)
        if carrier_gained := {
            name for name, link in self._links.items() if link.carrier and not (name in before and before[name].carrier)
        }:
            self._before_announcing([address for address, on in self.owned().items() if on & carrier_gained])
        self._perform(self._responder.set_interfaces(self._links.values(), self._loop.time()), self._open)
        self._announce_on(path_changed)
        left_out = sum(why == TOO_MANY for _, why in self._unusable.values())
        if left_out and not self._over_limit:
            remedy = "exclude Pod interfaces with announcedInterfacesToExclude"
            self._log.warning("too_many_interfaces", used=MAX_INTERFACES, left_out=left_out, remedy=remedy)
        self._over_limit = bool(left_out)
        if self._unusable:
            self._retry.no_later_than(self._loop.time() + RETRY_S)

    def _path_changed(self, before: Link, after: Link | None) -> bool:
        """Return whether clients or switches may now hold a MAC address or a port that no longer works."""
        if self._segments.shared_with(before.name):
            return before != after
        if after is None or not after.carrier:
            return before.carrier
        return (before.failovers, before.incarnation) != (after.failovers, after.incarnation)

    def _announce_on(self, names: AbstractSet[InterfaceName]) -> None:
        """Announce again the IPs that are owned on any of these interfaces."""
        if names:
            self.announce(address for address, on in self.owned().items() if on & names)

    def _retry_unusable(self) -> None:
        before = self.unusable_links()
        for link, _ in sorted(self._unusable.values(), key=lambda item: item[0].index):
            self._sync_sockets(link)
        self._sync_responder()
        if self.unusable_links() != before:
            self._on_change()

    def _sync_sockets(self, link: Link) -> None:
        """Open the sockets that a link needs, and close those it no longer needs."""
        if link.name not in self._open and len(self._open) >= MAX_INTERFACES:
            self._unusable[link.name] = (link, TOO_MANY)
            return
        for protocol in _READERS:
            if protocol is Protocol.NDP and link.link_local is None:
                self._sockets.close([(link.name, protocol)])
            elif (link.name, protocol) not in self._sockets:
                try:
                    self._sockets.open((link.name, protocol))
                except OSError as error:
                    self._close(link.name)
                    why = "the process lacks the capability CAP_NET_RAW" if isinstance(error, PermissionError) else str(error)
                    if self._unusable.get(link.name, (link, ""))[1] != why:
                        self._log.warning("interface_unusable", interface=link.name, error=why)
                    self._unusable[link.name] = (link, why)
                    return
                self._log.info("interface_opened", interface=link.name, protocol=protocol.value, mac=link.mac.hex(":"))
            self._open[link.name] = link
        self._unusable.pop(link.name, None)

    def own(self, changes: Mapping[IPAddress, frozenset[InterfaceName]]) -> None:
        """Set the interfaces on which each of these IPs is announced; none withdraws it.

        The first announcements are sent before this returns.
        """
        before = self._responder.owned()
        touched: set[InterfaceName] = set()
        narrowed: list[IPAddress] = []
        for address, names in changes.items():
            had = before.get(address, frozenset())
            touched |= names ^ had
            if names & had and (had - names) & self._open.keys():
                narrowed.append(address)  # Clients may hold the MAC address of the interface that was dropped.
        self._perform(self._responder.own(changes, self._loop.time()), touched)
        if narrowed:
            self.announce(narrowed)

    def stop_announcing(self, addresses: Iterable[IPAddress]) -> None:
        """Keep replying for these IPs, but stop announcing them."""
        stopped = frozenset(addresses)
        self._held = {key: held for key, held in self._held.items() if held[0].address not in stopped}
        self._deferred = {key: effect for key, effect in self._deferred.items() if effect.address not in stopped}
        self._perform(self._responder.stop_announcing(stopped, self._loop.time()), ())

    def announce(self, addresses: Iterable[IPAddress], *, once: bool = False) -> None:
        """Announce these addresses again if they are owned, in all rounds or just once."""
        again = frozenset(addresses)
        if not once:  # That only answers one host's claim.
            self._before_announcing(again)
        self._perform(self._responder.announce(again, self._loop.time(), once=once), ())

    def send_held(self) -> None:
        """Send the ARP and NDP frames that waited for the forwarding rules to load, unless their IP was withdrawn meanwhile."""
        held, self._held = self._held.values(), {}
        for effect, unicast in held:
            if self._is_current(effect):
                self._apply_effects([effect], unicast=unicast)

    def _send_deferred(self) -> None:
        deferred, self._deferred = self._deferred.values(), {}
        self._apply_effects([effect for effect in deferred if self._is_current(effect)], may_defer=False)

    def _is_current(self, effect: SendFrame) -> bool:
        """Return whether a delayed frame is still right: its IP is owned, and its source MAC address is the interface's."""
        is_owned = effect.interface in self.owned().get(effect.address, ())
        if not is_owned or _socket_for(effect) not in self._sockets:
            return False
        return effect.frame[6:12] == self._open[effect.interface].mac

    def close(self) -> None:
        """Close every socket and stop announcing."""
        self._timer.cancel()
        self._coarse_timer.cancel()
        self._deferred_timer.cancel()
        self._retry.cancel()
        for name in sorted(self._open):
            self._close(name)
        self._responder.set_interfaces((), self._loop.time())  # Later calls must send nothing.

    def _close(self, name: InterfaceName) -> None:
        keys = {(name, protocol) for protocol in _READERS}
        self._sockets.close(keys)
        self._failing -= keys
        if self._open.pop(name, None):
            self._log.info("interface_closed", interface=name)

    def _perform(self, effects: Iterable[Effect], touched: Iterable[InterfaceName]) -> None:
        """Update the packet filters, send the frames, re-arm the timer."""
        for name in touched:
            answering = tuple(self._responder.answering(name)) if name in self._open else ()
            for protocol, length in _PACKED_LENGTHS.items():
                if (name, protocol) in self._sockets:
                    self._set_filter((name, protocol), [packed for packed in answering if len(packed) == length])
        self._apply_effects(effects)
        self._timer.no_later_than(self._responder.wake_at())

    def _set_filter(self, key: Key, targets: Sequence[bytes]) -> None:
        """Set a socket's BPF filter to pass requests for these IPs. Many get an approximate one until they stop changing."""
        coarse = len(targets) > PRECISE_FILTER_MAX
        try:
            if not self._sockets.listen(key, targets, coarse=coarse):
                return
        except OSError as error:
            self._log.warning("multicast_group_not_joined", interface=key[0], error=str(error))
        if coarse or key in self._coarse:
            self._coarse[key] = targets
            self._coarse_timer.set(self._loop.time() + PRECISE_AFTER_S)

    def _refine_filter(self) -> None:
        """Replace one socket's approximate BPF filter with an exact one. That takes milliseconds, so the next socket waits."""
        key = next(iter(self._coarse))
        targets = self._coarse.pop(key)
        if key in self._sockets:
            with contextlib.suppress(OSError):  # A group that cannot be joined was reported when it was new.
                self._sockets[key].set_targets(targets)
        if self._coarse:
            self._coarse_timer.set(self._loop.time() + PRECISE_AFTER_S)

    def _tick(self) -> None:
        self._perform(self._responder.tick(self._loop.time()), ())

    def _read(self, key: Key) -> None:
        (name, protocol), now = key, self._loop.time()
        read = _READERS[protocol]
        try:
            for frame in self._sockets[key].frames():
                message = read(frame)
                if not isinstance(message, arp.Drop | ndp.Drop):
                    self._receive(name, message, now)
        except OSError as error:
            self._log.debug("interface_read_failed", interface=name, protocol=protocol.value, error=str(error))

    def _receive(self, name: InterfaceName, message: Message, now: float) -> None:
        effects = self._responder.receive(name, message)
        # Learn only from a message that all of the segment's interfaces listen for. One that filters it out would seem gone.
        all_listen = all(self._segments.shared_with(name) <= self.owned()[effect.address] for effect in effects)
        if all_listen and self._segments.observe(name, message, now):
            shared = self._segments.shared_with(name)
            self._log.info("interfaces_share_segment", interfaces=sorted(shared))
            self._announce_on(shared)
        self._apply_effects(effects, unicast=is_unicast(message))

    def _on_standby(self, effect: SendFrame, *, unicast: bool) -> bool:
        """Return whether another interface in the same segment sends this frame instead."""
        active = self._segments.active(effect.interface, effect.address, self.owned().get(effect.address, ()))
        # An ipvlan has its parent's MAC address, and only one of the two receives a unicast request.
        return active.mac != self._links[effect.interface].mac if unicast else active.name != effect.interface

    def _may_mislead(self, effect: SendFrame) -> bool:
        """Return whether this is a first announcement outside the IP's subnet, while another interface announces inside it."""
        if effect.round or effect.kind in REPLY_KINDS:
            return False
        links = (self._links[name] for name in self.owned().get(effect.address, ()) if name in self._links)
        inside = [link.name for link in links if link.carrier and link.has_neighbor(effect.address)]
        return bool(inside) and effect.interface not in inside

    def _apply_effects(self, effects: Iterable[Effect], *, unicast: bool = False, may_defer: bool = True) -> None:
        first_announcements: list[SendFrame] = []
        for effect in effects:
            match effect:
                case SendFrame() if self._is_held(effect.address):
                    self._held.setdefault((effect.interface, effect.frame), (effect, unicast))
                case SendFrame() if may_defer and self._may_mislead(effect):
                    self._defer(effect, LISTEN_FIRST_S)
                case SendFrame() if self._on_standby(effect, unicast=unicast):
                    pass
                case SendFrame() if not self._fits_budget(effect):
                    if not effect.is_optional:
                        self._defer(effect, arp_budget.RETRY_S)
                case SendFrame():
                    if self._send(effect):
                        first_announcements.append(effect)
                case Claimed():
                    self._on_claim(effect)
                case _:
                    assert_never(effect)
        for effect in first_announcements:  # After all frames are sent: writing log lines takes longer than sending.
            self._log.info("first_garp_sent", address=str(effect.address), interface=effect.interface)

    def _defer(self, effect: SendFrame, delay_s: float) -> None:
        self._deferred[effect.interface, effect.frame] = effect
        self._deferred_timer.no_later_than(self._loop.time() + delay_s)

    def _fits_budget(self, effect: SendFrame) -> bool:
        """Take a frame from the budget if it is gratuitous ARP; return whether it may be sent now."""
        if effect.kind in REPLY_KINDS or effect.address.version == 6:
            return True
        if effect.is_optional:
            return self._budget.take_now(effect.interface, self._loop.time(), leave_half=effect.round > 0)
        return self._budget.take_announcement(effect.interface, effect.address, self._loop.time())

    def _send(self, effect: SendFrame) -> bool:
        """Send and count a frame; return whether it was the first announcement of its address."""
        key = _socket_for(effect)
        is_reply = effect.kind in REPLY_KINDS
        if is_reply:
            self._counters.request_received(effect.address)
        try:
            self._sockets[key].send(effect.frame)
        except OSError as error:
            if key not in self._failing:
                self._failing.add(key)
                self._log.warning("sending_failed", interface=effect.interface, error=str(error))
            return False
        self._failing.discard(key)
        if is_reply:
            self._counters.response_sent(effect.address)
            return False
        self._counters.gratuitous_sent(effect.address)
        if effect.round == 0 and effect.kind is not FrameKind.GRATUITOUS_REPLY:
            self._counters.first_announced(effect.address, self._loop.time() - effect.due)
            return True
        return False


_READERS: Final[Mapping[Protocol, Callable[[bytes], Message | arp.Drop | ndp.Drop]]] = {
    Protocol.ARP: arp.read,
    Protocol.NDP: ndp.read,
}
_PACKED_LENGTHS: Final = {Protocol.ARP: 4, Protocol.NDP: 16}


def _socket_for(effect: SendFrame) -> Key:
    return effect.interface, Protocol.ARP if effect.address.version == 4 else Protocol.NDP
