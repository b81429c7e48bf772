"""The layers around messages in a datagram: label, encryption, checksum, compression, compound.

From the outside in: `[label] [encryption] [crc] [compression]`, then one message or a compound. Go nests compounds and
compression without limit; this reader stops at NESTING_MAX layers and EXPANDED_MAX bytes.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from typing import Final

import msgspec

from memberlist import lzw, wire
from memberlist.errors import AuthError, ConfigError, DecodeError, WireError
from memberlist.keyring import OVERHEAD, Keyring
from memberlist.messages import Type

NESTING_MAX: Final = 4
EXPANDED_MAX: Final = 64 * 1024
PARTS_MAX: Final = 255
COMPOUND_OVERHEAD: Final = 2  # type byte and count
PART_OVERHEAD: Final = 2  # the length of each part
CRC_OVERHEAD: Final = 5
_LABEL_MAX: Final = 255
_PAD_MAX: Final = 16

type NonceSource = Callable[[], bytes]  # 12 fresh unpredictable bytes at every call.


@dataclass(frozen=True, slots=True)
class Envelope:
    """The label, encryption and compression settings for packets and streams.

    label: separates clusters that share a network; not a secret.
    keyring: None disables encryption.
    verify_incoming, encrypt_outgoing: disable them temporarily to introduce encryption in a running cluster.
    compress_outgoing: off by default; all peers accept uncompressed messages, and LZW in Python costs more than it saves.
    padded: use the encryption format of protocol 1.
    """

    label: bytes = b""
    keyring: Keyring | None = None
    verify_incoming: bool = True
    encrypt_outgoing: bool = True
    compress_outgoing: bool = False
    padded: bool = False

    def __post_init__(self) -> None:
        if len(self.label) > _LABEL_MAX:
            raise ConfigError(f"memberlist label has {len(self.label)} bytes; at most {_LABEL_MAX} fit")

    @property
    def overhead(self) -> int:
        """Bytes that label and encryption add to a datagram."""
        label = 2 + len(self.label) if self.label else 0
        if self.keyring is None:
            return label
        padding = _PAD_MAX if self.padded else 0
        return label + OVERHEAD + padding

    def sealed(self, message: bytes, *, nonce: bytes, associated: bytes, key: bytes | None = None) -> bytes:
        """Encrypt the message with `key`, or with the primary key."""
        assert self.keyring is not None
        encrypt = self.keyring.encrypt_padded if self.padded else self.keyring.encrypt
        return encrypt(message, nonce=nonce, associated=associated, key=key)

    def sealed_length(self, length: int) -> int:
        """Return how long a message of this length is once it is encrypted."""
        padding = _PAD_MAX - length % _PAD_MAX if self.padded else 0
        return length + OVERHEAD + padding


@dataclass(frozen=True, slots=True)
class Opened:
    """A datagram's undecoded messages in order, the errors of unreadable ones, and the key that decrypted it."""

    messages: tuple[bytes, ...]
    problems: tuple[WireError, ...] = ()
    key: bytes | None = field(default=None, repr=False, compare=False)


def open_packet(data: bytes, envelope: Envelope) -> Opened:
    """Remove every layer. Raises WireError when nothing inside can be trusted or read."""
    data = remove_label(data, envelope.label)
    key = None
    if envelope.keyring is not None:
        try:
            data, key = envelope.keyring.open(data, associated=envelope.label)
        except WireError:
            if envelope.verify_incoming:
                raise
    messages: list[bytes] = []
    problems: list[WireError] = []
    budget = EXPANDED_MAX
    waiting = [(remove_crc(data), 0)]  # A stack of parts, each with its nesting depth.
    while waiting:  # Depth first, so that messages come out in the order in which they were packed.
        part, depth = waiting.pop()
        try:
            inner = _unwrapped(part, budget)
            if inner is None:
                messages.append(part)
                continue
            if depth == NESTING_MAX:
                raise DecodeError(f"messages are nested more than {NESTING_MAX} deep")
        except WireError as problem:
            problems.append(problem)
            continue
        if inner.lost:
            problems.append(DecodeError(f"compound is cut short, {inner.lost} parts are lost"))
        budget -= sum(map(len, inner.parts))
        waiting.extend((part, depth + 1) for part in reversed(inner.parts))
    return Opened(tuple(messages), tuple(problems), key)


def _unwrapped(part: bytes, budget: int) -> Parts | None:
    """Return the parts of a compound or compressed message; None for any other message."""
    kind = part[0] if part else None
    if kind == Type.COMPOUND:
        parts = split_compound(part)
        if sum(map(len, parts.parts)) > budget:
            raise DecodeError(f"packet expands to more than {EXPANDED_MAX} bytes")
        return parts
    if kind == Type.COMPRESS:
        compressed = wire.decode_compressed(part[1:])
        return Parts((lzw.decompress(compressed, limit=budget),))
    return None


def seal_packet(message: bytes, envelope: Envelope, nonces: NonceSource, *, checksum: bool, key: bytes | None = None) -> bytes:
    """Wrap a message or compound in all layers. Set `checksum` only for peers that support protocol 5."""
    if envelope.compress_outgoing:
        packed = wire.encode_compressed(lzw.compress(message))
        message = packed if len(packed) < len(message) else message
    if checksum:
        message = add_crc(message)
    if envelope.keyring is not None and envelope.encrypt_outgoing:
        message = envelope.sealed(message, nonce=nonces(), associated=envelope.label, key=key)
    return add_label(message, envelope.label)


def add_label(data: bytes, label: bytes) -> bytes:
    """Return the data with a label header in front; unchanged for the empty label."""
    if not label:
        return data
    return bytes([Type.LABEL, len(label)]) + label + data


def remove_label(data: bytes, expected: bytes) -> bytes:
    """Return the data after the label header. AuthError when the label is not exactly the expected one."""
    label = b""
    if data[:1] == bytes([Type.LABEL]):
        end = 2 + data[1] if len(data) > 1 else 0
        if end <= 2 or len(data) < end:
            raise DecodeError("label header is cut short or empty")
        label = data[2:end]
        data = data[end:]
    if label != expected:
        raise AuthError(f"label is {label!r}, expected {expected!r}")
    return data


def add_crc(data: bytes) -> bytes:
    """Return the data with its CRC-32 (IEEE) in front."""
    return bytes([Type.CRC]) + zlib.crc32(data).to_bytes(4, "big") + data


def remove_crc(data: bytes) -> bytes:
    """Check and remove the checksum; data without one comes back unchanged. DecodeError on a mismatch."""
    if len(data) < CRC_OVERHEAD or data[0] != Type.CRC:
        return data
    covered = data[CRC_OVERHEAD:]
    if zlib.crc32(covered) != int.from_bytes(data[1:CRC_OVERHEAD], "big"):
        raise DecodeError("checksum does not match")
    return covered


class Parts(msgspec.Struct, frozen=True):
    """The complete parts of a compound, and how many were truncated."""

    parts: tuple[bytes, ...]
    lost: int = 0


def make_compound(messages: Sequence[bytes]) -> bytes:
    """Pack 1 to 255 messages of at most 65535 bytes into one; a single message stays as it is."""
    assert 1 <= len(messages) <= PARTS_MAX
    if len(messages) == 1:
        return messages[0]
    lengths = b"".join(len(message).to_bytes(2, "big") for message in messages)
    return bytes([Type.COMPOUND, len(messages)]) + lengths + b"".join(messages)


def split_compound(data: bytes) -> Parts:
    """Return the parts of a compound; a part that runs past the end is lost, with all after it."""
    if len(data) < COMPOUND_OVERHEAD:
        raise DecodeError("compound without a count")
    count = data[1]
    start = COMPOUND_OVERHEAD + PART_OVERHEAD * count
    if len(data) < start:
        raise DecodeError(f"compound of {count} parts without their lengths")
    lengths = [int.from_bytes(data[at : at + 2], "big") for at in range(COMPOUND_OVERHEAD, start, PART_OVERHEAD)]
    bounds = pairwise(accumulate(lengths, initial=start))
    whole = tuple(data[begin:end] for begin, end in bounds if end <= len(data))
    return Parts(whole, lost=count - len(whole))
