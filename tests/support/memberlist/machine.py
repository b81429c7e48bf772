"""One protocol core that a test feeds with messages and time."""

import random
from typing import Any

from memberlist import packet, streams, wire
from memberlist.config import lan
from memberlist.core import Core
from memberlist.effects import (
    CloseStream,
    Effect,
    Endpoint,
    Input,
    OpenStream,
    PacketReceived,
    SendPacket,
    StreamAccepted,
    StreamReceived,
    WriteStream,
)
from memberlist.keyring import Keyring
from memberlist.messages import Alive, Message
from memberlist.packet import Envelope

VSN = bytes([1, 5, 2, 0, 0, 0])
KEY = b"k" * 32
X = Endpoint.of("192.0.2.7", 7946)
Y = Endpoint.of("192.0.2.8", 7946)
STRANGER = Endpoint.of("203.0.113.66", 5000)


def seeded(seed: int) -> random.Random:
    return random.Random(seed)  # noqa: S311  (repeatable on purpose)


class Machine:
    """A core named "me", fed with messages; periodic activities are off unless asked for."""

    def __init__(self, *, keyring: Keyring | None = None, periodic: bool = False, **settings: Any) -> None:
        if not periodic:
            settings = {"probe_interval_s": 0.0, "gossip_interval_s": 0.0, "push_pull_interval_s": 0.0, **settings}
        self.envelope = Envelope(settings.get("label", b""), keyring)
        self.core = Core(lan("me", "192.0.2.1", **settings), 7946, keyring=keyring, rng=seeded(3), nonces=lambda: bytes(12))
        assert self.core.start(0.0) == []

    def take(self, event: Input, now: float = 1.0) -> list[Effect]:
        return self.core.handle(event, now)

    def packet(self, *messages: Message, source: Endpoint = X, now: float = 1.0) -> list[Effect]:
        """Receive a datagram sealed as this ring does."""
        data = packet.make_compound([wire.encode(message) for message in messages])
        return self.raw(packet.seal_packet(data, self.envelope, lambda: bytes(12), checksum=False), source=source, now=now)

    def raw(self, data: bytes, *, source: Endpoint = X, now: float = 1.0) -> list[Effect]:
        return self.take(PacketReceived(source, data), now)

    def sent(self, effect: Effect) -> tuple[Endpoint, list[Message]]:
        """Open a packet that this member sends."""
        assert isinstance(effect, SendPacket)
        assert len(effect.data) <= 1400
        opened = packet.open_packet(effect.data, self.envelope)
        assert not opened.problems
        return effect.to, [wire.decode(data) for data in opened.messages]

    def knows(self, *names: str) -> Machine:
        for number, name in enumerate(names):
            self.packet(Alive(1, name, bytes([192, 0, 2, 7 + number]), 7946, b"", VSN))
        self.drain()
        return self

    def drain(self) -> None:
        """Forget what is still to be told."""
        self.core._queue.take(part_overhead=2, limit=1_000_000, transmits_max=1, count_max=10_000)

    def reader(self, *, from_dialer: bool) -> streams.StreamReader:
        return streams.StreamReader(self.envelope, from_dialer=from_dialer, bytes_max=1 << 20, nodes_max=1000)

    def dialled(self, effects: list[Effect]) -> tuple[int, Message]:
        """The stream this member opened and what it said."""
        (opened,) = [effect for effect in effects if isinstance(effect, OpenStream)]
        message = self.reader(from_dialer=True).feed(opened.data)
        assert message is not None
        return opened.stream, message

    def dial(self, message: Message, *, stream: int = 1, now: float = 1.0) -> list[Effect]:
        """Open a stream to this member and say something."""
        assert self.take(StreamAccepted(stream, X), now) == []
        data = streams.dial(streams.encode(message), self.envelope, lambda: bytes(12))
        return self.take(StreamReceived(stream, data), now)

    def answer(self, stream: int, message: Message, now: float = 1.0) -> list[Effect]:
        """Answer a stream that this member opened."""
        data = streams.frame(streams.encode(message), self.envelope, lambda: bytes(12))
        return self.take(StreamReceived(stream, data), now)

    def replied(self, effects: list[Effect]) -> Message:
        """What this member wrote on a stream before it closed it."""
        write, close = effects[:2]
        assert isinstance(write, WriteStream)
        assert isinstance(close, CloseStream)
        message = self.reader(from_dialer=False).feed(write.data)
        assert message is not None
        return message
