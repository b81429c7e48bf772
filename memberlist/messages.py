"""The protocol's messages; wire.py encodes and decodes them.

Addresses are the raw 4 or 16 bytes and are never normalized: hashicorp/memberlist compares them bytewise, so an IPv4 address in
its other form is a name conflict there.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

import msgspec


class Type(IntEnum):
    """The first byte of every message."""

    PING = 0
    INDIRECT_PING = 1
    ACK = 2
    SUSPECT = 3
    ALIVE = 4
    DEAD = 5
    PUSH_PULL = 6
    COMPOUND = 7
    USER = 8
    COMPRESS = 9
    ENCRYPT = 10
    NACK = 11
    CRC = 12
    ERROR = 13
    LABEL = 244


class State(IntEnum):
    """A member's state, with its wire value."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


VERSIONS_LENGTH: Final = 6  # Min, max and current version of the protocol, then of the application. Fewer crash Go peers.


class Ping(msgspec.Struct, frozen=True):
    """A probe, by UDP or TCP; the target replies with an Ack of the same sequence number.

    A receiver ignores it unless `node` is its name or empty. `source_*` is the reply address; if empty, the packet's source.
    """

    sequence: int
    node: str
    source_address: bytes = b""
    source_port: int = 0
    source_node: str = ""


class IndirectPing(msgspec.Struct, frozen=True):
    """Asks a relay to ping `target` after a direct ping timed out (SWIM §3.1, ping-req).

    With `nack`, the relay also reports a timeout, which distinguishes a dead target from a faulty prober (Lifeguard).
    """

    sequence: int
    target: bytes
    port: int
    node: str
    nack: bool = False
    source_address: bytes = b""
    source_port: int = 0
    source_node: str = ""


class Ack(msgspec.Struct, frozen=True):
    """The answer to a Ping, direct or relayed. `payload` belongs to the application (serf puts coordinates there)."""

    sequence: int
    payload: bytes = b""


class Nack(msgspec.Struct, frozen=True):
    """Sent by a relay whose ping went unanswered; it proves to the prober that its own network works."""

    sequence: int


class Suspect(msgspec.Struct, frozen=True):
    """Gossip: `accuser` got no answer from `node`. The node refutes; others confirm, or declare it dead after a time."""

    incarnation: int
    node: str
    accuser: str


class Alive(msgspec.Struct, frozen=True):
    """Gossip: `node` is at this address with this metadata. Only the node itself originates it, with a rising incarnation."""

    incarnation: int
    node: str
    address: bytes
    port: int
    meta: bytes = b""
    versions: bytes = b""


class Dead(msgspec.Struct, frozen=True):
    """Gossip: `accuser` says that `node` is gone; when both are the same member, it left by itself."""

    incarnation: int
    node: str
    accuser: str


class NodeState(msgspec.Struct, frozen=True):
    """One member in a PushPull. `state` is an int because a peer may send an unknown value."""

    name: str
    address: bytes
    port: int
    meta: bytes
    incarnation: int
    state: int
    versions: bytes


class PushPull(msgspec.Struct, frozen=True):
    """A full state sync over TCP, sent by both sides on joining and periodically."""

    states: tuple[NodeState, ...]
    join: bool = False
    user_state: bytes = b""


class UserMessage(msgspec.Struct, frozen=True):
    """Application data, by UDP or TCP; serf sends its own messages this way."""

    payload: bytes


class ErrorReply(msgspec.Struct, frozen=True):
    """The answer on a stream whose first message could not be read."""

    text: str


type Gossip = Suspect | Alive | Dead
type Message = Ping | IndirectPing | Ack | Nack | Gossip | UserMessage | ErrorReply | PushPull
