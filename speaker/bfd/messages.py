"""The protocol between the speaker (child.py) and the BFD process (__main__.py): JSON lines over stdin and stdout.

`DesiredSessions` lists all sessions that should exist; all others end, after an AdminDown to their peers. EOF ends the process.
The JSON key `say` holds the type of a message. A path is the pair of endpoints that one session watches.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Annotated

import msgspec
from msgspec import Meta

from speaker.bfd.hub import BfdPath, Discriminators, SessionConfig
from speaker.bfd.session import Timers

US_PER_MS = 1000


class PathName(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Identifies a session; the same fields as in its SessionSpec."""

    peer: str
    local: str = ""
    interface: str = ""
    multihop: bool = False

    @classmethod
    def of(cls, path: BfdPath) -> PathName:
        """Return the identifier by which messages refer to the BFD session with these endpoints."""
        local = "" if path.local is None else str(path.local)
        return cls(peer=str(path.peer), local=local, interface=path.interface, multihop=path.multihop)


class SessionSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """One session. Addresses are text; intervals are milliseconds, as in a BFDProfile.

    `resumed` has both discriminators, ours and the peer's, of a session that was up in an earlier process.
    """

    peer: str
    local: str = ""
    interface: str = ""
    multihop: bool = False
    minimum_ttl: Annotated[int, Meta(ge=1, le=255)] = 1
    transmit_interval_ms: Annotated[int, Meta(ge=1)] = 300
    receive_interval_ms: Annotated[int, Meta(ge=1)] = 300
    detect_multiplier: Annotated[int, Meta(ge=1, le=255)] = 3
    passive: bool = False
    resumed: tuple[int, int] | None = None

    @property
    def name(self) -> PathName:
        """The name of this session in notifications."""
        return PathName(peer=self.peer, local=self.local, interface=self.interface, multihop=self.multihop)

    @property
    def config(self) -> SessionConfig:
        """Parse this specification into a SessionConfig. Raises ValueError for an invalid address."""
        path = BfdPath(
            peer=ip_address(self.peer),
            local=ip_address(self.local) if self.local else None,
            interface=self.interface,
            multihop=self.multihop,
            minimum_ttl=self.minimum_ttl,
        )
        timers = Timers(
            desired_min_tx_us=self.transmit_interval_ms * US_PER_MS,
            required_min_rx_us=self.receive_interval_ms * US_PER_MS,
            detect_multiplier=self.detect_multiplier,
            passive=self.passive,
        )
        resumed = None if self.resumed is None else Discriminators(*self.resumed)
        return SessionConfig(path, timers, resumed)


class DesiredSessions(msgspec.Struct, frozen=True, tag="sessions", tag_field="say"):
    """Speaker → process: these sessions should exist, and no others."""

    sessions: tuple[SessionSpec, ...]


class StatusRequest(msgspec.Struct, frozen=True, tag="ask", tag_field="say"):
    """Speaker → process: answer with a Status."""


class Ready(msgspec.Struct, frozen=True, tag="ready", tag_field="say"):
    """Process → speaker: the sockets are open."""

    pid: int


class StateChanged(msgspec.Struct, frozen=True, kw_only=True, tag="state", tag_field="say"):
    """Process → speaker: a session changed state. States and diagnostics are named as in RFC 5880 section 4.1.

    `caused_by_stall` means that the session left Up after the BFD process itself had sent nothing for too long,
    for example because it got no CPU. The path to the peer may be fine.
    """

    path: PathName
    state: str
    before: str
    diagnostic: str
    peer_state: str
    peer_diagnostic: str
    caused_by_stall: bool = msgspec.field(default=False, name="silent")


class SessionEnded(msgspec.Struct, frozen=True, tag="over", tag_field="say"):
    """Process → speaker: a session has ended."""

    path: PathName


class SendFailed(msgspec.Struct, frozen=True, tag="fault", tag_field="say"):
    """Process → speaker: packets cannot be sent on a path, for this reason."""

    path: PathName
    problem: str


class SessionStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one session. Intervals in milliseconds, as negotiated; `longest_gap_ms` is the longest silence while up.

    `discriminators` are ours and the peer's; the peer's is 0 until it is known.
    """

    path: PathName
    discriminators: tuple[int, int]
    state: str
    diagnostic: str
    peer_state: str
    peer_diagnostic: str
    transmit_interval_ms: float
    detection_time_ms: float
    peer_demands: bool
    """Whether the peer requests Demand mode, which is not supported."""
    packets_in: int
    packets_out: int
    ups: int
    downs: int
    longest_gap_ms: float
    fault: str = ""
    """The socket error that keeps this session from sending or receiving."""


class Status(msgspec.Struct, frozen=True, kw_only=True, tag="status", tag_field="say"):
    """Process → speaker: the state of all sessions, and the number of discarded packets by packet.DiscardReason."""

    sessions: tuple[SessionStatus, ...]
    refused: dict[str, int]


Command = DesiredSessions | StatusRequest
Notification = Ready | StateChanged | SessionEnded | SendFailed | Status

decode_command = msgspec.json.Decoder(Command).decode
decode_notification = msgspec.json.Decoder(Notification).decode
encode = msgspec.json.Encoder().encode
