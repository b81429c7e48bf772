"""Framing of messages on TCP streams, and an incremental reader.

The dialer sends its label once, then each side sends one message: `[encryption][compression] type body`. Replies carry no
label, but it is part of their authenticated data. Limits on bytes, rows and nesting are enforced before anything is stored.
"""

from __future__ import annotations

from memberlist import lzw, wire
from memberlist.errors import AuthError, DecodeError, UnsupportedError
from memberlist.messages import Ack, ErrorReply, Message, NodeState, Ping, PushPull, Type, UserMessage
from memberlist.packet import Envelope, NonceSource, add_label

_FRAME_HEADER = 5  # type byte and length


def encode(message: Message) -> bytes:
    """Return the stream form of a message: as in a packet, but a UserMessage says its length."""
    if isinstance(message, UserMessage):
        return bytes([Type.USER]) + wire.encode_user_header(len(message.payload)) + message.payload
    return wire.encode(message)


def frame(message: bytes, envelope: Envelope, nonces: NonceSource, key: bytes | None = None) -> bytes:
    """Return the message compressed and encrypted as the envelope says, without a label."""
    if envelope.compress_outgoing:
        message = wire.encode_compressed(lzw.compress(message))
    if envelope.keyring is None or not envelope.encrypt_outgoing:
        return message
    header = bytes([Type.ENCRYPT]) + envelope.sealed_length(len(message)).to_bytes(4, "big")
    return header + envelope.sealed(message, nonce=nonces(), associated=header + envelope.label, key=key)


def dial(message: bytes, envelope: Envelope, nonces: NonceSource, key: bytes | None = None) -> bytes:
    """Return the dialer's first bytes: its label and one framed message."""
    return add_label(frame(message, envelope, nonces, key), envelope.label)


class StreamReader:
    """Reads one message from a peer. feed() returns it once it is complete, or raises WireError.

    After an error, `owes_error` is whether Go would send an error reply: yes for a layer that it cannot remove, no for a wrong
    label or a readable message that it rejects. `key` is the key that decrypted the message.
    """

    def __init__(self, envelope: Envelope, *, from_dialer: bool, bytes_max: int, nodes_max: int) -> None:
        self._envelope = envelope
        self._bytes_max = bytes_max
        self._nodes_max = nodes_max
        self._awaits_label = from_dialer
        self._buffer = bytearray()
        self._body: _BodyReader | None = None
        self.owes_error = False
        self.bytes_read = 0
        self.key: bytes | None = None

    def feed(self, data: bytes) -> Message | None:
        """Take bytes; return the message once it is complete."""
        self.bytes_read += len(data)
        if self._body is not None:
            self._body.feed(data)
            return self._read_body(self._body)
        self._buffer += data
        if self._awaits_label and not self._take_label():
            return None
        if not self._buffer:
            return None
        self.owes_error = True
        if self._buffer[0] == Type.ENCRYPT:
            return self._open_frame()
        if self._envelope.keyring is not None and self._envelope.verify_incoming:
            raise AuthError("stream is not encrypted, but encryption is required")
        self._body = self._body_reader(bytes(self._buffer))
        self._buffer.clear()
        return self._read_body(self._body)

    def _take_label(self) -> bool:
        """Remove the label once it is complete; AuthError when it is not ours."""
        if not self._buffer:
            return False
        label = b""
        if self._buffer[0] == Type.LABEL:
            if len(self._buffer) < 2 or len(self._buffer) < 2 + self._buffer[1]:
                return False
            if self._buffer[1] == 0:
                raise DecodeError("label header is empty")
            end = 2 + self._buffer[1]
            label = bytes(self._buffer[2:end])
            del self._buffer[:end]
        if label != self._envelope.label:
            raise AuthError(f"label is {label!r}, expected {self._envelope.label!r}")
        self._awaits_label = False
        return True

    def _open_frame(self) -> Message | None:
        keyring = self._envelope.keyring
        if keyring is None:
            raise AuthError("stream is encrypted, but no key is configured")
        if len(self._buffer) < _FRAME_HEADER:
            return None
        header = bytes(self._buffer[:_FRAME_HEADER])
        length = int.from_bytes(header[1:], "big")
        if length > self._bytes_max:
            raise DecodeError(f"encrypted message of {length} bytes exceeds the {self._bytes_max} this member accepts")
        if len(self._buffer) < _FRAME_HEADER + length:
            return None
        sealed = bytes(self._buffer[_FRAME_HEADER : _FRAME_HEADER + length])
        data, self.key = keyring.open(sealed, associated=header + self._envelope.label)
        return self._read_whole(data)

    def _read_body(self, body: _BodyReader) -> Message | None:
        compressed = body.compressed()
        if compressed is not None:
            return self._read_innermost(self._decompressed(compressed))
        self.owes_error = False
        return body.message()

    def _read_whole(self, data: bytes) -> Message:
        """Read a complete message. It may contain one compressed message."""
        if data[0] == Type.COMPRESS:
            data = self._decompressed(wire.decode_compressed(data[1:]))
        return self._read_innermost(data)

    def _read_innermost(self, data: bytes) -> Message:
        """Read the message after every layer is removed."""
        body = self._body_reader(data)
        self.owes_error = False
        message = body.message()
        if message is None:
            raise DecodeError("message is cut short or compressed twice")
        return message

    def _decompressed(self, buffer: bytes) -> bytes:
        data = lzw.decompress(buffer, limit=self._bytes_max)
        if not data:
            raise DecodeError("decompressed message is empty")
        return data

    def _body_reader(self, data: bytes) -> _BodyReader:
        return _BodyReader(data, bytes_max=self._bytes_max, nodes_max=self._nodes_max)


class _BodyReader:
    """A type byte and its body, read as far as the bytes go."""

    def __init__(self, data: bytes, *, bytes_max: int, nodes_max: int) -> None:
        self._type = data[0]
        self._body = wire.Body(data[1:], bytes_max=bytes_max)
        self._bytes_max = bytes_max
        self._nodes_max = nodes_max
        self._header: tuple[int, int, bool] | None = None  # Of a push/pull: rows, bytes of user state, and the join flag.
        self._length: int | None = None  # Of a user message.
        self._states: list[NodeState] = []

    def feed(self, data: bytes) -> None:
        self._body.feed(data)

    def compressed(self) -> bytes | None:
        """Return the LZW bytes of a complete compress message, None otherwise."""
        if self._type != Type.COMPRESS:
            return None
        try:
            return self._body.compressed()
        except wire.NeedMore:
            return None

    def message(self) -> Message | None:
        try:
            match self._type:
                case Type.PING:
                    return self._body.read(Ping)
                case Type.ACK:
                    return self._body.read(Ack)
                case Type.ERROR:
                    return self._body.read(ErrorReply)
                case Type.PUSH_PULL:
                    return self._push_pull()
                case Type.USER:
                    return self._user()
                case Type.COMPRESS:
                    return None  # Not complete yet; compressed() reads it.
                case _:
                    raise UnsupportedError(f"message type {self._type} is not accepted on a stream")
        except wire.NeedMore:
            return None

    def _push_pull(self) -> PushPull:
        if self._header is None:
            self._header = self._body.push_pull_header()
        nodes, user_length, join = self._header
        if not 0 <= nodes <= self._nodes_max:
            raise DecodeError(f"table of {nodes} members; this member accepts 0 to {self._nodes_max}")
        if not 0 <= user_length <= self._bytes_max:
            raise DecodeError(f"user state of {user_length} bytes; this member accepts 0 to {self._bytes_max}")
        while len(self._states) < nodes:
            self._states.append(self._body.read(NodeState))
        return PushPull(tuple(self._states), join, self._body.raw(user_length))

    def _user(self) -> UserMessage:
        if self._length is None:
            self._length = self._body.user_length()
        if not 0 <= self._length <= self._bytes_max:
            raise DecodeError(f"user message of {self._length} bytes; this member accepts 0 to {self._bytes_max}")
        return UserMessage(self._body.raw(self._length))
