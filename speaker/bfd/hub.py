"""All BFD sessions of a node: packet demultiplexing, timers and counters. No I/O; engine.py drives it.

The hub assigns discriminators, finds the session of a packet (RFC 5880 section 6.8.6, RFC 5881 section 3, RFC 5883 section 3)
and checks the TTL (RFC 5881 section 5).

A discriminator is the number by which one end identifies a session; packets carry those of both ends.
Jitter is the random share, up to 25%, by which a periodic packet is sent early.

A wakeup costs more than a send. So when one session sends, all others whose jitter allows it send too, and then share the
jitter for their next packet. Sessions with equal intervals soon run in step.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

import msgspec

from config.model import IPAddress
from speaker.bfd.packet import DiscardReason, PacketError, SessionState, decode, encode
from speaker.bfd.session import Changed, Effect, Ended, Ignored, SendPacket, Session, Timers

SINGLE_HOP_PORT: Final = 3784
MULTIHOP_PORT: Final = 4784
TTL: Final = 255
_decode: Final = lru_cache(decode)  # Peers repeat the same packets.


class BfdPath(msgspec.Struct, frozen=True):
    """The two endpoints that identify a session.

    `local` None means any local address. `interface` is the link of a link-local peer or a VRF, and is part of the identity.
    `minimum_ttl` applies to multihop only; single-hop requires 255 (RFC 5881 section 5).
    """

    peer: IPAddress
    local: IPAddress | None = None
    interface: str = ""
    multihop: bool = False
    minimum_ttl: int = 1

    @property
    def port(self) -> int:
        """The port on which both ends listen (RFC 5881 section 4, RFC 5883 section 5)."""
        return MULTIHOP_PORT if self.multihop else SINGLE_HOP_PORT

    @property
    def vrf(self) -> str:
        """The VRF that `interface` names. For an IPv6 link-local peer it names a link instead."""
        unnumbered = self.peer.version == 6 and self.peer.is_link_local
        return "" if unnumbered else self.interface


class Discriminators(msgspec.Struct, frozen=True):
    """The local and remote discriminators of a session."""

    own: int
    peer: int


class SessionConfig(msgspec.Struct, frozen=True):
    """A session that should exist; `resumed` is set if it was up in an earlier process."""

    path: BfdPath
    timers: Timers
    resumed: Discriminators | None = None


class Datagram(msgspec.Struct, frozen=True):
    """A received packet: `ttl` is the TTL or hop limit, `port` the destination port, `interface` where it came in."""

    data: bytes
    source: IPAddress
    destination: IPAddress
    port: int
    ttl: int
    interface: str
    vrf: str = ""
    """The VRF of that interface; empty for the default VRF."""


class Transmit(msgspec.Struct, frozen=True):
    """Effect: send this packet to the peer of a path."""

    path: BfdPath
    data: bytes


class SessionChanged(msgspec.Struct, frozen=True):
    """Effect: a session changed its state."""

    path: BfdPath
    change: Changed


class Forget(msgspec.Struct, frozen=True):
    """Effect: a session has ended; close what was opened for it."""

    path: BfdPath


HubEffect = Transmit | SessionChanged | Forget


@dataclass(slots=True)
class SessionStats:
    """Counters of one session, for metrics."""

    packets_in: int = 0
    packets_out: int = 0
    ups: int = 0
    downs: int = 0
    longest_gap_s: float = 0.0
    last_rx_at: float | None = field(default=None, repr=False)


class Hub:
    """State machine for all sessions: apply(), receive(), tick(), wake_at().

    A session that apply() no longer lists goes in two steps. After _end(), it is "ending": it still
    exists, and sends AdminDown to its peer. When it reports Ended, _forget() removes it. If its path
    was configured again in between, a new session starts only then.
    """

    def __init__(self, random: Callable[[], float], discriminators: Callable[[], int]) -> None:
        """Create an empty set of BFD sessions.

        `random` returns floats in [0, 1); `discriminators` returns random 32-bit numbers (0 and used ones are skipped).
        """
        self._random = random
        self._last_jitter = random()
        self._jitter_drawn_at = 0.0
        """When _last_jitter was drawn. All sessions that send at that moment share the value."""
        self._random_discriminator = discriminators
        self.sessions: dict[BfdPath, Session] = {}
        """All sessions by path, including those that are shutting down."""
        self._ending: set[BfdPath] = set()
        """The removed sessions that are still sending AdminDown."""
        self._by_discriminator: dict[int, BfdPath] = {}
        self._by_peer: dict[tuple[IPAddress, int], list[BfdPath]] = {}
        """The paths by peer address and port."""
        self._restart_after_end: dict[BfdPath, SessionConfig] = {}
        """The sessions that were configured again while they were ending."""
        self.stats: dict[BfdPath, SessionStats] = {}
        self.discarded: Counter[DiscardReason] = Counter()

    def apply(self, wanted: Iterable[SessionConfig], now: float) -> list[HubEffect]:
        """Replace the set of sessions: start new ones, end missing ones, renegotiate changed timers."""
        by_path = {config.path: config for config in wanted}
        effects: list[HubEffect] = []
        for path in self.sessions.keys() - by_path.keys():
            effects += self._end(path, now)
        for path, config in by_path.items():
            if path not in self.sessions:
                self._begin(config)
                if config.resumed is not None:
                    effects += self._translate(path, self.sessions[path].resume(config.resumed.peer, now))
            elif path in self._ending:
                self._restart_after_end[path] = config
            else:
                effects += self._translate(path, self.sessions[path].set_timers(config.timers, now))
        return effects

    def _begin(self, wanted: SessionConfig) -> None:
        path = wanted.path
        discriminator = wanted.resumed.own if wanted.resumed is not None else 0
        while discriminator == 0 or discriminator in self._by_discriminator:
            discriminator = self._random_discriminator()
        self.sessions[path] = Session(wanted.timers, discriminator, self._jitter)
        self._by_discriminator[discriminator] = path
        self._by_peer.setdefault((path.peer, path.port), []).append(path)
        self.stats[path] = SessionStats()

    def _end(self, path: BfdPath, now: float) -> list[HubEffect]:
        self._restart_after_end.pop(path, None)
        if path in self._ending:
            return []
        self._ending.add(path)
        return self._translate(path, self.sessions[path].disable(now))

    def receive(self, datagram: Datagram, now: float) -> list[HubEffect]:
        """Decode a datagram and pass it to its session; count and discard it if it has none."""
        try:
            packet = _decode(datagram.data)
            path = self._path_of(datagram, packet.your_discriminator)
        except PacketError as error:
            self.discarded[error.reason] += 1
            return []
        stats = self.stats[path]
        stats.packets_in += 1
        session = self.sessions[path]
        if stats.last_rx_at is not None and session.state is SessionState.UP:
            stats.longest_gap_s = max(stats.longest_gap_s, now - stats.last_rx_at)
        stats.last_rx_at = now
        return self._translate(path, session.receive(packet, now))

    def _path_of(self, datagram: Datagram, your_discriminator: int) -> BfdPath:
        """Return the path of a packet's session, or raise PacketError."""
        if your_discriminator:
            path = self._by_discriminator.get(your_discriminator)
            if path is None:
                raise PacketError(DiscardReason.UNKNOWN_SESSION)
            if not _matches(path, datagram):
                raise PacketError(DiscardReason.WRONG_ADDRESS)
        else:
            path = self._path_by_address(datagram)  # The peer has not learned our discriminator yet.
        minimum_ttl = path.minimum_ttl if path.multihop else TTL
        if datagram.ttl < minimum_ttl:
            raise PacketError(DiscardReason.TTL)
        return path

    def _path_by_address(self, datagram: Datagram) -> BfdPath:
        for path in self._by_peer.get((datagram.source, datagram.port), ()):
            if _matches(path, datagram):
                return path
        raise PacketError(DiscardReason.UNKNOWN_SESSION)

    def tick(self, now: float) -> list[HubEffect]:
        """Run the due timers of all BFD sessions, and return the packets to send and the state changes."""
        effects = self._step_sessions(lambda session: session.tick(now))
        if any(isinstance(effect, Transmit) for effect in effects):
            effects += self._step_sessions(lambda session: session.send_early(now))
        return effects

    def wake_at(self) -> float | None:
        """Return when tick() must be called next."""
        deadlines = [session.wake_at() for session in self.sessions.values()]
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    def _step_sessions(self, step: Callable[[Session], list[Effect]]) -> list[HubEffect]:
        effects: list[HubEffect] = []
        for path, session in list(self.sessions.items()):  # A copy, because a step may end a session.
            session_effects = step(session)
            if session_effects:
                effects += self._translate(path, session_effects)
        return effects

    def _jitter(self, now: float) -> float:
        """Return a random value, the same for all sessions that send at this moment."""
        if now != self._jitter_drawn_at:
            self._jitter_drawn_at = now
            self._last_jitter = self._random()
        return self._last_jitter

    def _translate(self, path: BfdPath, effects: Iterable[Effect]) -> list[HubEffect]:
        """Encode one session's outgoing packets, tag its effects with its endpoints, and update its counters."""
        hub_effects: list[HubEffect] = []
        stats = self.stats[path]
        ended = False
        for effect in effects:
            match effect:
                case SendPacket(packet=packet):
                    stats.packets_out += 1
                    hub_effects.append(Transmit(path, encode(packet)))
                case Changed():
                    if effect.state is SessionState.UP:
                        stats.ups += 1
                    if effect.before is SessionState.UP:
                        stats.downs += 1
                    hub_effects.append(SessionChanged(path, effect))
                case Ignored(reason=reason):
                    self.discarded[reason] += 1
                case Ended():
                    ended = True
        if ended:
            hub_effects += self._forget(path)
        return hub_effects

    def _forget(self, path: BfdPath) -> list[HubEffect]:
        session = self.sessions.pop(path)
        self._ending.discard(path)
        del self._by_discriminator[session.discriminator]
        del self.stats[path]
        siblings = self._by_peer[path.peer, path.port]
        siblings.remove(path)
        if not siblings:
            del self._by_peer[path.peer, path.port]
        restart = self._restart_after_end.pop(path, None)
        if restart is not None:
            self._begin(restart)
            return []  # No Forget: the new session goes on using the socket.
        return [Forget(path)]


def _matches(path: BfdPath, datagram: Datagram) -> bool:
    """Return whether a datagram's addresses, port and interface match a BFD session's endpoints.

    `path.interface` names a link or a VRF. If empty, it matches the default VRF, whose name is empty too.
    """
    return (
        datagram.source == path.peer
        and datagram.port == path.port
        and path.local in {None, datagram.destination}
        and path.interface in {datagram.interface, datagram.vrf}
    )
