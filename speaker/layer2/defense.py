"""Defends owned IPs against claims by other hosts (RFC 5227 section 2.4). No I/O; ownership.py drives it.

The claimant is either another speaker or a foreign host. Usually it is the new owner in a handover that this node has not
learned of yet, so a claim is answered only if this node still owns the IP after SETTLE_S. Among live memberlist members the
election decides: the winner announces again and the other stops replying (handover.py). Against any other host the IP is
defended at most once per DEFEND_INTERVAL_S, so that two hosts cannot flood the network. A foreign host is also reported, since
only an operator can resolve that conflict, but not before every speaker has had time to publish its MAC addresses.
MetalLB's speakers publish none, so while one is a member or has just left, an unknown host counts as foreign only if it keeps claiming.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import TypeVar, assert_never

import msgspec

from config.model import IPAddress, NodeName
from speaker.decide.world import Speakers

DEFEND_INTERVAL_S = 10.0
"""RFC 5227 section 1.1."""
SETTLE_S = 0.25
"""How long a claim is ignored at first; this node learns of a handover sooner than that."""
FOREIGN_AFTER_S = 5.0
"""A MAC address still unknown after this long is foreign: a new or reconnected speaker has published its own by then."""
SPEAKER_REPORT_AFTER_S = 5.0
"""How long another speaker must keep claiming before it is reported; owners overlap briefly during a rollout."""
BESIDE_METALLB_AFTER_S = 15.0
"""How long an unknown host must keep claiming while it may be a MetalLB speaker, which announces a new IP for 5 s."""
PAUSE_MAX_S = 15.0
"""After a longer pause, a claim counts as a new conflict."""
MEMBER_DEFEND_INTERVAL_S = 1.0
"""The defense interval against a memberlist member, which stops replying after the first announcement."""
REPORT_INTERVAL_S = 60.0
"""The minimum interval between reports for the same host and IP."""
FORGET_S = 3600.0
"""A conflict is no longer shown after this long without a claim."""
CLAIMANTS_MAX = 16
"""How many claimants are tracked per IP; the least recent one is evicted."""

_Key = TypeVar("_Key")


class Claim(msgspec.Struct, frozen=True):
    """Event: a host with another MAC address (6 bytes) claimed an IP that this node owns and is not handing over."""

    address: IPAddress
    mac: bytes
    interface: str


class Lost(msgspec.Struct, frozen=True):
    """Event: this node no longer owns these IPs."""

    addresses: frozenset[IPAddress]


Event = Claim | Lost | Speakers


class Defend(msgspec.Struct, frozen=True):
    """Effect: announce the IP once."""

    address: IPAddress


class ConflictReport(msgspec.Struct, frozen=True):
    """Effect: report a conflict. `speaker` is the claiming node, None for a foreign host; `count` is its total of claims.

    `new` of those were made since its last report.
    """

    address: IPAddress
    mac: bytes
    interface: str
    speaker: NodeName | None
    count: int
    new: int


Effect = Defend | ConflictReport


class Conflict(msgspec.Struct, frozen=True):
    """The claims of one host, for /status; `since_s` is the start of the current run of claims."""

    interface: str
    count: int
    last_s: float
    since_s: float
    foreign: bool = False
    """Whether it was reported as a foreign host. Until then, an unknown MAC address may be a speaker's."""

    def is_fresh(self, now: float) -> bool:
        """Return whether a defense would follow the last claim closely. Otherwise it is late."""
        return now < self.last_s + FOREIGN_AFTER_S


class _Address(msgspec.Struct):
    claimants: dict[bytes, Conflict] = msgspec.field(default_factory=dict)
    reported: dict[bytes, tuple[float, int]] = msgspec.field(default_factory=dict)
    """When each claimant was last reported, and with which count."""
    defended_at: float = float("-inf")
    defended_late: bool = False


class Defense:
    """State machine: handle(), tick(), wake_at(). Times are seconds on a monotonic clock."""

    def __init__(self, me: NodeName) -> None:
        self._me = me
        self._speakers = Speakers()
        self._anonymous: frozenset[NodeName] = frozenset()
        """The members whose MAC addresses are unknown."""
        self._anonymous_left_at = float("-inf")
        self._addresses: dict[IPAddress, _Address] = {}
        # Both are in deadline order, because all entries of each have the same delay.
        self._due: dict[IPAddress, float] = {}
        self._unknown: dict[tuple[IPAddress, bytes], float] = {}

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event and return its effects."""
        match event:
            case Claim():
                self._record(event, now)
            case Lost():
                for address in event.addresses:
                    self._addresses.pop(address, None)
                    self._due.pop(address, None)
                if self._unknown:
                    self._unknown = {
                        (address, mac): at for (address, mac), at in self._unknown.items() if address not in event.addresses
                    }
            case Speakers():
                self._observe(event, now)
            case _:
                assert_never(event)
        return self.tick(now)

    def tick(self, now: float) -> list[Effect]:
        """Defend against the claims that are due, and report claimants that are still unknown."""
        effects: list[Effect] = []
        for address in _expired(self._due, now):
            del self._due[address]
            effects += self._evaluate(address, self._addresses[address], now)
        for address, mac in _expired(self._unknown, now):
            del self._unknown[address, mac]
            if mac not in self._speakers.node_of:
                effects += self._report(address, mac, now)
        return effects

    def wake_at(self) -> float | None:
        """When tick() is due next; None if nothing is disputed."""
        first_deadlines = [*islice(self._due.values(), 1), *islice(self._unknown.values(), 1)]
        return min(first_deadlines, default=None)

    def conflicts(self, now: float) -> Mapping[IPAddress, Mapping[bytes, Conflict]]:
        """The claims of the last hour, by address and MAC address."""
        by_address = {}
        for address, known in self._addresses.items():
            recent = {mac: conflict for mac, conflict in known.claimants.items() if now - conflict.last_s <= FORGET_S}
            if recent:
                by_address[address] = recent
        return by_address

    def _record(self, claim: Claim, now: float) -> None:
        known = self._addresses.setdefault(claim.address, _Address())
        before = known.claimants.pop(claim.mac, None)
        if before is None and len(known.claimants) >= CLAIMANTS_MAX:
            oldest = next(iter(known.claimants))  # The most recent claimant is last.
            del known.claimants[oldest]
            known.reported.pop(oldest, None)
        if before is None:
            conflict = Conflict(claim.interface, count=1, last_s=now, since_s=now)
        else:
            has_paused = now - before.last_s > PAUSE_MAX_S
            since_s = now if has_paused else before.since_s
            conflict = Conflict(claim.interface, before.count + 1, now, since_s, before.foreign)
        known.claimants[claim.mac] = conflict
        self._due.setdefault(claim.address, now + SETTLE_S)

    def _evaluate(self, address: IPAddress, known: _Address, now: float) -> list[Effect]:
        effects: list[Effect] = []
        recent = {mac: conflict for mac, conflict in known.claimants.items() if conflict.last_s > now - 2 * SETTLE_S}
        node_of = self._speakers.node_of
        members = self._speakers.members or frozenset()
        unanswered = {mac: conflict for mac, conflict in known.claimants.items() if conflict.last_s >= known.defended_at}
        members_only = all(node_of.get(mac) in members for mac in recent or unanswered)
        interval_s = MEMBER_DEFEND_INTERVAL_S if members_only else DEFEND_INTERVAL_S
        if now - known.defended_at >= interval_s:
            known.defended_at = now
            known.defended_late = not any(conflict.is_fresh(now) for conflict in unanswered.values())
            effects.append(Defend(address))
        elif any(self._still_needs_answer(known, mac, now) for mac in unanswered):
            # A speaker may give the IP up in silence, and clients would go on sending to it. So the defense is only postponed.
            self._due[address] = now + SETTLE_S
        for mac, conflict in recent.items():
            claiming_s = conflict.last_s - conflict.since_s
            if mac in node_of:
                if claiming_s >= SPEAKER_REPORT_AFTER_S:
                    effects += self._report(address, mac, now)
            elif claiming_s >= BESIDE_METALLB_AFTER_S or not self._may_be_metallb(now):
                self._unknown.setdefault((address, mac), now + FOREIGN_AFTER_S)
        return effects

    def _still_needs_answer(self, known: _Address, mac: bytes, now: float) -> bool:
        """Return whether to keep a defense that the rate limit postpones.

        A speaker that receives nothing ignores a defense and goes on announcing, so its last claim needs an answer, however late.
        But no late defense follows another: two speakers that are not each other's members would take turns for ever.
        """
        if known.claimants[mac].is_fresh(now):
            return True
        return mac in self._speakers.node_of and not known.defended_late

    def _observe(self, speakers: Speakers, now: float) -> None:
        if speakers is self._speakers:
            return
        members = speakers.members or frozenset()
        if not self._anonymous <= members:
            self._anonymous_left_at = now
        self._speakers = speakers
        self._anonymous = members.difference(speakers.macs, (self._me,))

    def _may_be_metallb(self, now: float) -> bool:
        """Return whether an unknown host may be a MetalLB speaker. One that stops still announces after it has left memberlist."""
        return bool(self._anonymous) or now < self._anonymous_left_at + BESIDE_METALLB_AFTER_S

    def _report(self, address: IPAddress, mac: bytes, now: float) -> list[Effect]:
        known = self._addresses[address]
        conflict = known.claimants.get(mac)
        reported_at, reported_count = known.reported.get(mac, (float("-inf"), 0))
        if conflict is None or now - reported_at < REPORT_INTERVAL_S:
            return []
        speaker = self._speakers.node_of.get(mac)
        known.reported[mac] = (now, conflict.count)
        known.claimants[mac] = msgspec.structs.replace(conflict, foreign=speaker is None)
        new_claims = conflict.count - reported_count
        return [ConflictReport(address, mac, conflict.interface, speaker, conflict.count, new_claims)]


def _expired(deadlines: Mapping[_Key, float], now: float) -> list[_Key]:
    """Return the keys that are due, of a mapping in deadline order."""
    keys = []
    for key, deadline in deadlines.items():
        if deadline > now:
            break
        keys.append(key)
    return keys
