"""Packs messages into datagrams and piggybacks queued broadcasts on them (SWIM §4.1).

No datagram exceeds packet_bytes_max, since a larger one may be fragmented and lost.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from memberlist import wire
from memberlist.broadcast import BroadcastQueue, transmit_limit
from memberlist.config import Config
from memberlist.effects import Endpoint, SendPacket
from memberlist.keying import Keying
from memberlist.members import Members
from memberlist.messages import Gossip, UserMessage
from memberlist.packet import (
    COMPOUND_OVERHEAD,
    PART_OVERHEAD,
    Envelope,
    NonceSource,
    make_compound,
    seal_packet,
)
from memberlist.probe import Transmit

_MESSAGES_MAX: Final = 256
_PARTS_MAX: Final = 254  # of 255, to leave room for the message itself


def room_for_gossip(config: Config, envelope: Envelope) -> int:
    """Return the bytes available for broadcasts in a gossip packet; each broadcast needs two more for its length."""
    return config.packet_bytes_max - COMPOUND_OVERHEAD - envelope.overhead


class Outbox:
    """Builds datagrams, one copy for each key that keying.py selects."""

    def __init__(
        self,
        config: Config,
        members: Members,
        queue: BroadcastQueue,
        envelope: Envelope,
        nonces: NonceSource,
        keying: Keying | None = None,
    ) -> None:
        self._members = members
        self._keying = keying or Keying(envelope.keyring, members)
        self._queue = queue
        self._messages = BroadcastQueue(bytes_max=room_for_gossip(config, envelope) - PART_OVERHEAD)
        self._messages_queued = 0
        self._envelope = envelope
        self._nonces = nonces
        self._room = room_for_gossip(config, envelope)
        self._retransmit_mult = config.retransmit_mult

    def broadcast(self, payload: bytes) -> None:
        """Queue a user message for gossip; beyond 256, drop the most often transmitted one."""
        self._messages_queued += 1  # It gives each message its own name, so that none replaces another in the queue.
        self._messages.enqueue(str(self._messages_queued), wire.encode(UserMessage(payload)))
        self._messages.prune(_MESSAGES_MAX)

    def has_gossip(self) -> bool:
        """Return whether there is anything to gossip."""
        return bool(len(self._queue) or len(self._messages))

    def urgent(self, to: Endpoint, statements: Sequence[Gossip], now: float, *, checksum: bool) -> list[SendPacket]:
        """Pack these messages into as few datagrams as possible."""
        packets: list[SendPacket] = []
        parts: list[bytes] = []
        room = self._room
        for part in map(wire.encode, statements):
            size = len(part) + PART_OVERHEAD
            if parts and size > room:
                packets += self._sealed(to, parts, self._keying.to(to, now), checksum=checksum)
                parts = []
                room = self._room
            if size <= room:
                parts.append(part)
                room -= size
        if parts:
            packets += self._sealed(to, parts, self._keying.to(to, now), checksum=checksum)
        return packets

    def packet(self, transmit: Transmit, now: float, key: bytes | None = None) -> list[SendPacket]:
        """Return the datagrams for a Transmit. For a reply, `key` is that of the request."""
        parts = [wire.encode(message) for message in transmit.messages]
        if transmit.piggyback:
            parts += self._take_broadcasts(self._room - _size_of(parts))
        keys = self._keying.to(transmit.to, now) if key is None else (key,)
        return self._sealed(transmit.to, parts, keys, checksum=transmit.checksum)

    def gossip(self, to: Endpoint, now: float, *, checksum: bool) -> list[SendPacket]:
        """Return a datagram of queued broadcasts, if there are any."""
        parts = self._take_broadcasts(self._room)
        if not parts:
            return []
        return self._sealed(to, parts, self._keying.to(to, now), checksum=checksum)

    def _take_broadcasts(self, room: int) -> list[bytes]:
        """Return broadcasts that fit into `room` bytes: membership updates first, then user messages."""
        if not self.has_gossip():
            return []
        limit = transmit_limit(self._retransmit_mult, len(self._members))
        updates = self._queue.take(part_overhead=PART_OVERHEAD, limit=room, transmits_max=limit)
        room -= _size_of(updates)
        count = _PARTS_MAX - len(updates)
        user_messages = self._messages.take(part_overhead=PART_OVERHEAD, limit=room, transmits_max=limit, count_max=count)
        return updates + user_messages

    def _sealed(self, to: Endpoint, parts: list[bytes], keys: Sequence[bytes | None], *, checksum: bool) -> list[SendPacket]:
        message = make_compound(parts)
        return [SendPacket(to, seal_packet(message, self._envelope, self._nonces, checksum=checksum, key=key)) for key in keys]


def _size_of(parts: Sequence[bytes]) -> int:
    """Return the bytes that these parts take in a compound."""
    return sum(len(part) + PART_OVERHEAD for part in parts)
