"""Everything that runs over TCP: joins, periodic push/pull, fallback pings and reliable user messages.

Each exchange has its own stream and deadline. The dialer sends one message and reads one; the acceptor replies with its state
before it merges the dialer's. If members may have different keys, an error reply makes the dialer retry with its next key.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from msgspec.structs import replace

from memberlist import push_pull, streams
from memberlist.config import Config
from memberlist.effects import (
    CloseStream,
    Effect,
    Endpoint,
    Failure,
    JoinAnswered,
    JoinFailed,
    KeyRefused,
    MessageReceived,
    Notify,
    OpenStream,
    Rejected,
    StreamAccepted,
    StreamConnected,
    StreamEnded,
    StreamReceived,
    UserStateReceived,
    WriteStream,
)
from memberlist.errors import AuthError, WireError
from memberlist.keying import Keying
from memberlist.members import GONE, Members, Record
from memberlist.messages import Ack, ErrorReply, Message, NodeState, Ping, PushPull, State, UserMessage
from memberlist.packet import Envelope, NonceSource
from memberlist.probe import PingByStream, Prober


class Purpose(Enum):
    """Why a stream is open."""

    SERVE = auto()  # a peer dialled
    JOIN = auto()
    PUSH_PULL = auto()
    PING = auto()
    MESSAGE = auto()


_TABLE_BYTES: Final = 4096  # An incomplete message longer than this is treated as a push/pull.


@dataclass(slots=True)
class Stream:
    """An open stream. `reference` is the join's token or the ping's sequence number.

    On an outgoing stream, `message` was sent with the first of `keys`, and the others are still to be tried.
    """

    number: int
    purpose: Purpose
    peer: Endpoint
    reader: streams.StreamReader
    deadline: float
    reference: int = 0
    message: Message | None = None
    keys: tuple[bytes | None, ...] = field(default=(None,), repr=False)


class Exchanges:
    """All open streams of this member."""

    def __init__(
        self, config: Config, members: Members, prober: Prober, envelope: Envelope, nonces: NonceSource, keying: Keying
    ) -> None:
        self._keying = keying
        self._config = config
        self._members = members
        self._prober = prober
        self._envelope = envelope
        self._nonces = nonces
        self._open: dict[int, Stream] = {}
        self._last_number = 0
        self.user_state = b""

    # Opening.

    def join(self, token: int, seed: Endpoint, now: float, limit_s: float) -> list[Effect]:
        """Push/pull with a seed."""
        deadline = now + min(limit_s, self._config.stream_timeout_s)
        return self._dial(Purpose.JOIN, seed, self._table(join=True), now, deadline, token)

    def push_pull(self, peer: Endpoint, now: float) -> list[Effect]:
        """Push/pull with a member, unless one is already in progress."""
        syncing = (stream.peer for stream in self._open.values() if stream.purpose in {Purpose.PUSH_PULL, Purpose.JOIN})
        if peer in syncing:
            return []
        deadline = now + self._config.stream_timeout_s
        return self._dial(Purpose.PUSH_PULL, peer, self._table(join=False), now, deadline)

    def send(self, to: Endpoint, payload: bytes, now: float) -> list[Effect]:
        """Send a user message once per key that the receiver may use, since no reply shows which key is right."""
        deadline = now + self._config.stream_timeout_s
        effects: list[Effect] = []
        for key in self._keying.to(to, now):
            effects += self._open_stream(Purpose.MESSAGE, to, UserMessage(payload), deadline, 0, (key,))
        return effects

    def _table(self, *, join: bool) -> PushPull:
        return PushPull(push_pull.table(self._members), join=join, user_state=self.user_state)

    def ping(self, request: PingByStream, now: float) -> list[Effect]:
        """Ping over a stream."""
        return self._dial(Purpose.PING, request.to, request.ping, now, request.deadline, request.ping.sequence)

    def _dial(
        self, purpose: Purpose, peer: Endpoint, message: Message, now: float, deadline: float, reference: int = 0
    ) -> list[Effect]:
        return self._open_stream(purpose, peer, message, deadline, reference, self._keying.in_turn(peer, now))

    def _open_stream(
        self,
        purpose: Purpose,
        peer: Endpoint,
        message: Message,
        deadline: float,
        reference: int,
        keys: tuple[bytes | None, ...],
    ) -> list[Effect]:
        self._last_number -= 1  # Outgoing streams have negative numbers; the transport gives accepted ones positive ones.
        reader = self._reader(from_dialer=False)
        stream = Stream(self._last_number, purpose, peer, reader, deadline, reference, message, keys)
        self._open[stream.number] = stream
        data = streams.dial(streams.encode(message), self._envelope, self._nonces, keys[0])
        return [OpenStream(stream.number, peer, data)]

    def _try_next_key(self, stream: Stream) -> list[Effect]:
        """Resend the message with the next key, if any is left, preferring the one that the peer just used."""
        peers_key = stream.reader.key
        tried_key, *untried = stream.keys
        key_was_right = peers_key is not None and peers_key == tried_key
        if stream.message is None or not untried or key_was_right:
            return []
        untried.sort(key=lambda key: key != peers_key)  # The peer's key comes first.
        return self._open_stream(stream.purpose, stream.peer, stream.message, stream.deadline, stream.reference, tuple(untried))

    def _reader(self, *, from_dialer: bool) -> streams.StreamReader:
        return streams.StreamReader(
            self._envelope,
            from_dialer=from_dialer,
            bytes_max=self._config.stream_bytes_max,
            nodes_max=self._config.members_max,
        )

    # Inputs from the driver.

    def accepted(self, event: StreamAccepted, now: float) -> list[Effect]:
        """Accept an incoming stream, unless the total or per-source limit is reached."""
        serving = self._incoming_streams()
        from_source = sum(stream.peer.address == event.source.address for stream in serving)
        if len(serving) >= self._config.inbound_streams_max or from_source >= self._streams_allowed_from(event.source):
            why = f"{len(serving)} streams are open, {from_source} to this address"
            return [CloseStream(event.stream), _busy(event.source, why)]
        deadline = now + self._config.stream_timeout_s
        reader = self._reader(from_dialer=True)
        self._open[event.stream] = Stream(event.stream, Purpose.SERVE, event.source, reader, deadline)
        return []

    def _incoming_streams(self) -> list[Stream]:
        return [stream for stream in self._open.values() if stream.purpose is Purpose.SERVE]

    def _streams_allowed_from(self, peer: Endpoint) -> int:
        return self._config.inbound_streams_per_source_max * self._members_at(peer)

    def _members_at(self, peer: Endpoint) -> int:
        """Return the number of members at the peer's address; at least one, since the peer may be joining."""
        count = sum(record.endpoint.address == peer.address for record in self._members)
        return max(1, count)

    def connected(self, event: StreamConnected) -> list[Effect]:
        """Handle an established connection: tell the prober, or close the stream of a user message."""
        stream = self._open.get(event.stream)
        if stream is None:
            return []
        if stream.purpose is Purpose.MESSAGE:
            del self._open[stream.number]
            return [CloseStream(stream.number)]
        if stream.purpose is Purpose.PING:
            self._prober.stream_connected(stream.reference)
        return []

    def received(self, event: StreamReceived, now: float) -> list[Effect]:
        """Buffer the data, and handle the peer's message once it is complete."""
        stream = self._open.get(event.stream)
        if stream is None:
            return []
        try:
            message = stream.reader.feed(event.data)
        except WireError as problem:
            return self._unreadable(stream, problem)
        if message is None:
            return self._one_table_at_a_time(stream)
        del self._open[stream.number]
        if stream.purpose is Purpose.SERVE:
            return self._serve(stream, message, now)
        retry = self._try_next_key(stream) if isinstance(message, ErrorReply) else []
        if retry:
            return [CloseStream(stream.number), *retry]
        return [CloseStream(stream.number), *self._handle_reply(stream, message, now)]

    def _one_table_at_a_time(self, stream: Stream) -> list[Effect]:
        """Reject a second concurrent push/pull from the same member."""
        if stream.purpose is not Purpose.SERVE or stream.reader.bytes_read <= _TABLE_BYTES:
            return []
        from_peer = [incoming for incoming in self._incoming_streams() if incoming.peer.address == stream.peer.address]
        unfinished_tables = sum(incoming.reader.bytes_read > _TABLE_BYTES for incoming in from_peer)
        if unfinished_tables <= self._members_at(stream.peer):
            return []
        del self._open[stream.number]
        return [CloseStream(stream.number), _busy(stream.peer, "another push/pull from this address is in progress")]

    def ended(self, event: StreamEnded) -> list[Effect]:
        """Handle a stream that ended before its exchange was complete."""
        stream = self._open.pop(event.stream, None)
        if stream is None:
            return []
        if event.failure is not None:
            return self._give_up(stream, event.failure, event.failure.value)
        retry = self._try_next_key(stream)
        return retry or self._give_up(stream, None, "closed without an answer")

    def tick(self, now: float) -> list[Effect]:
        """Close streams that took too long."""
        effects: list[Effect] = []
        overdue = [stream for stream in self._open.values() if stream.deadline <= now]
        for stream in overdue:
            del self._open[stream.number]
            effects += [CloseStream(stream.number), *self._give_up(stream, Failure.TIMED_OUT, "timed out")]
        return effects

    def wake_at(self) -> float | None:
        """Return the nearest deadline."""
        if not self._open:
            return None
        return min(stream.deadline for stream in self._open.values())

    # Outcomes.

    def _serve(self, stream: Stream, message: Message, now: float) -> list[Effect]:
        close = CloseStream(stream.number)
        match message:
            case Ping():
                if self._prober.is_for_another(message):
                    return [close]
                return [self._reply(stream, Ack(message.sequence)), close]
            case PushPull():
                reply = self._reply(stream, self._table(join=message.join))
                problem, merged = self._merge(stream, message, now)
                refused = [_refused(stream, problem)] if problem else []
                return [reply, close, *refused, *merged]
            case UserMessage(payload=payload):
                return [close, Notify(MessageReceived(stream.peer, payload))]
            case _:
                return [close]

    def _handle_reply(self, stream: Stream, message: Message, now: float) -> list[Effect]:
        self._keying.heard(self._members.at(stream.peer), stream.reader.key, now)
        if stream.purpose is Purpose.PING:
            if isinstance(message, Ack) and message.sequence == stream.reference:
                self._prober.stream_answered(stream.reference)
            return []
        if isinstance(message, PushPull):
            problem, merged = self._merge(stream, message, now)
        else:
            said = message.text if isinstance(message, ErrorReply) else type(message).__name__
            problem = f"answered with {said!r} instead of its members"
            merged = []
        if stream.purpose is Purpose.JOIN:
            result = JoinFailed(stream.reference, problem) if problem else JoinAnswered(stream.reference)
            return [*merged, result]
        return [_refused(stream, problem)] if problem else merged

    def _merge(self, stream: Stream, received: PushPull, now: float) -> tuple[str | None, list[Effect]]:
        """Merge a peer's member table. Return why it was rejected, or None, and the effects."""
        problem = push_pull.disagreement(push_pull.table(self._members), received.states)
        if not problem and received.join:
            problem = self._members.objection_to_join(push_pull.joining(received))
        if problem:
            return problem, []
        if self._keying.several:
            sender = self._sender_of(stream)
            rows = tuple(row for row in received.states if not self._doubted(row, sender, stream.reader.key, now))
            received = replace(received, states=rows)
        merged = push_pull.merge(self._members, received, self._config.port_of, now)
        if self._keying.several:
            sender = self._sender_of(stream)  # Again, because the merge may have added it.
            if sender is not None and sender.key is None:
                self._keying.heard(sender, stream.reader.key, now)
        if received.user_state:
            merged.append(Notify(UserStateReceived(stream.peer, received.user_state, received.join)))
        return None, merged

    def _sender_of(self, stream: Stream) -> Record | None:
        """Return the member at the other end. For an incoming stream, prefer a member at its address whose key is unknown."""
        dialled = self._members.at(stream.peer)
        if dialled is not None:
            return dialled
        at_address = [record for record in self._members if record.endpoint.address == stream.peer.address]
        candidates = [record for record in at_address if record is not self._members.own]
        return min(candidates, key=lambda record: record.key is not None, default=None)

    def _doubted(self, row: NodeState, sender: Record | None, key: bytes | None, now: float) -> bool:
        """Return whether a row accuses a member with which the sender may share no key. If so, pass the accusation on."""
        accused = self._members.get(row.name)
        if row.state not in {State.DEAD, State.SUSPECT} or accused is None or accused.state in GONE:
            return False
        if not self._keying.may_share_no_key(sender, accused, now, key):
            return False
        self._keying.pass_on(accused, sender, row.incarnation, now)
        return True

    def _unreadable(self, stream: Stream, problem: WireError) -> list[Effect]:
        del self._open[stream.number]
        effects: list[Effect] = []
        if isinstance(problem, AuthError):
            retry = self._try_next_key(stream)
            if retry:
                return [CloseStream(stream.number), *retry]
            if stream.purpose in {Purpose.JOIN, Purpose.PUSH_PULL}:
                effects.append(Notify(KeyRefused(stream.peer)))
        if stream.purpose is Purpose.SERVE and stream.reader.owes_error:
            effects.append(self._reply(stream, ErrorReply(str(problem))))
        rejected = Notify(Rejected(stream.peer, f"{type(problem).__name__}: {problem}"))
        return [*effects, CloseStream(stream.number), rejected, *self._give_up(stream, Failure.BROKEN, str(problem))]

    def _give_up(self, stream: Stream, failure: Failure | None, reason: str) -> list[Effect]:
        if stream.purpose is Purpose.PING:
            self._prober.stream_failed(stream.reference, failure)
        return [JoinFailed(stream.reference, reason)] if stream.purpose is Purpose.JOIN else []

    def _reply(self, stream: Stream, message: Message) -> WriteStream:
        data = streams.frame(streams.encode(message), self._envelope, self._nonces, stream.reader.key)
        return WriteStream(stream.number, data)


def _refused(stream: Stream, problem: str) -> Notify:
    return Notify(Rejected(stream.peer, f"Exchange: {problem}"))


def _busy(peer: Endpoint, why: str) -> Notify:
    return Notify(Rejected(peer, f"Busy: {why}"))
