"""Defends owned IPs against claims by other hosts (RFC 5227 section 2.4). No I/O; ownership.py drives it.

Usually the claimant is the new owner in a planned move that this node has not learned of yet. So a claim waits for SETTLE_S.
If this node then still owns the IP, two independent things follow. Both depend on who the claimant is:

    claimant                     1. the IP is announced again    2. the conflict is reported
    a speaker that is a member   at most once a second           once it has kept claiming for 5 s
    another speaker              at most every 10 s              the same
    an unknown host              at most every 10 s              if it is still unknown 5 s later

Between members the election decides: the winner announces again, the other stops replying (planned_moves.py). Against any other
host, the limit keeps the two from flooding the network. Only an operator can end such a conflict, hence the report.

Speakers know each other by the MAC addresses that they publish. MetalLB's speakers publish none. So while one is a member or
has just left, an unknown host must also keep claiming for 15 s.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import islice

import msgspec

from config.model import IPAddress, NodeName
from speaker.decide.world import Speakers

# When a claim counts
SETTLE_S = 0.25
"""How long a claim is ignored at first; this node learns of a planned move sooner than that."""
_RECENT_S = 2 * SETTLE_S
"""The age up to which a claim counts as recent: it has just outlasted SETTLE_S."""

# How often an IP is defended
DEFEND_INTERVAL_S = 10.0
"""The shortest time between two defending announcements of an IP (RFC 5227 section 1.1)."""
MEMBER_DEFEND_INTERVAL_S = 1.0
"""The defense interval against a memberlist member, which stops replying after the first announcement."""

# When a conflict is reported
SPEAKER_REPORT_AFTER_S = 5.0
"""How long another speaker must keep claiming before it is reported; owners overlap briefly during a rollout."""
FOREIGN_AFTER_S = 5.0
"""A MAC address still unknown after this long is foreign: a new or reconnected speaker has published its own by then."""
BESIDE_METALLB_AFTER_S = 15.0
"""How long an unknown host must keep claiming while it may be a MetalLB speaker, which announces a new IP for 5 s."""
REPORT_INTERVAL_S = 60.0
"""The minimum interval between reports for the same host and IP."""

# What is remembered
PAUSE_MAX_S = 15.0
"""A host "keeps claiming" until it pauses for longer than this."""
FORGET_S = 3600.0
"""A conflict is no longer shown after this long without a claim."""
CLAIMANTS_MAX = 16
"""How many claimants are tracked per IP; the least recent one is evicted."""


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
    """A record of one other host's ARP or NDP claims to an IP, for /status.

    `since_s` is the start of the current run of claims.
    """

    interface: str
    count: int
    last_s: float
    since_s: float
    foreign: bool = False
    """Whether it was reported as a foreign host. Until then, an unknown MAC address may be a speaker's."""

    def is_fresh(self, now: float) -> bool:
        """Return whether the last claim is so recent that a defending announcement would not count as late."""
        return now < self.last_s + FOREIGN_AFTER_S


class _DefendedAddress(msgspec.Struct):
    """The hosts that claim one of this node's IPs by ARP or NDP, and when this node last reannounced and reported it."""

    claimants: dict[bytes, Conflict] = msgspec.field(default_factory=dict)
    """The hosts that claim the IP, by MAC address; the most recent is last."""
    reported: dict[bytes, tuple[float, int]] = msgspec.field(default_factory=dict)
    """When each claimant was last reported, and with which count."""
    defended_at: float = float("-inf")
    defended_late: bool = False
    """Whether the last defense was late: all the claims that it answered were no longer Conflict.is_fresh()."""

    def recent(self, now: float) -> list[bytes]:
        """Return the MAC addresses of the hosts that have claimed the IP within the last _RECENT_S."""
        return [mac for mac, conflict in self.claimants.items() if conflict.last_s > now - _RECENT_S]

    def unanswered(self) -> list[bytes]:
        """Return the hosts that have claimed the IP since this node last reannounced it."""
        return [mac for mac, conflict in self.claimants.items() if conflict.last_s >= self.defended_at]


class Defense:
    """The state machine that reannounces an IP when another host claims it, and reports lasting conflicts.

    Call tick() after each input, and at wake_at(). Times are seconds on a monotonic clock.
    """

    def __init__(self, me: NodeName) -> None:
        self._me = me
        self._speakers = Speakers()
        self._anonymous: frozenset[NodeName] = frozenset()
        """The members whose MAC addresses are unknown."""
        self._anonymous_left_at = float("-inf")
        self._addresses: dict[IPAddress, _DefendedAddress] = {}
        # Both are in deadline order, because all entries of each have the same delay.
        self._due: dict[IPAddress, float] = {}
        """When the claims to each IP have settled."""
        self._unknown: dict[tuple[IPAddress, bytes], float] = {}
        """When each unknown claimant counts as foreign."""

    def tick(self, now: float) -> list[Effect]:
        """Return the reannouncements of disputed IPs that are due, and conflict reports about hosts that are no speakers."""
        effects: list[Effect] = []
        for address in _expired(self._due, now):
            del self._due[address]
            effects += self._defend(address, now)
            effects += self._judge_claimants(address, now)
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
        """Return the last hour's claims of other hosts to this node's IPs, by IP and MAC address."""
        by_address = {}
        for address, known in self._addresses.items():
            recent = {mac: conflict for mac, conflict in known.claimants.items() if now - conflict.last_s <= FORGET_S}
            if recent:
                by_address[address] = recent
        return by_address

    def claimed(self, address: IPAddress, mac: bytes, interface: str, now: float) -> None:
        """Record that a host with another MAC address (6 bytes) claims an IP that this node owns and is not handing over."""
        known = self._addresses.setdefault(address, _DefendedAddress())
        before = known.claimants.pop(mac, None)
        if before is None and len(known.claimants) >= CLAIMANTS_MAX:
            oldest = next(iter(known.claimants))
            del known.claimants[oldest]
            known.reported.pop(oldest, None)
        if before is None:
            conflict = Conflict(interface, count=1, last_s=now, since_s=now)
        else:
            has_paused = now - before.last_s > PAUSE_MAX_S
            since_s = now if has_paused else before.since_s
            conflict = Conflict(interface, before.count + 1, now, since_s, before.foreign)
        known.claimants[mac] = conflict
        self._due.setdefault(address, now + SETTLE_S)

    def forget(self, addresses: Collection[IPAddress]) -> None:
        """Drop the claims to IPs that this node no longer owns."""
        for address in addresses:
            self._addresses.pop(address, None)
            self._due.pop(address, None)
        for address, mac in list(self._unknown):
            if address in addresses:
                del self._unknown[address, mac]

    def _defend(self, address: IPAddress, now: float) -> list[Effect]:
        """Announce an IP again, if the rate limit allows it."""
        known = self._addresses[address]
        unanswered = known.unanswered()
        if now - known.defended_at >= self._defend_interval_s(known, now):
            known.defended_at = now
            known.defended_late = not any(known.claimants[mac].is_fresh(now) for mac in unanswered)
            return [Defend(address)]
        if any(self._still_needs_answer(known, mac, now) for mac in unanswered):
            # A speaker may give the IP up in silence, and clients would go on sending to it. So the defense is only postponed.
            self._due[address] = now + SETTLE_S
        return []

    def _defend_interval_s(self, known: _DefendedAddress, now: float) -> float:
        """Return the minimum time between reannouncements of a disputed IP, which is shorter if only members claim it."""
        opponents = known.recent(now)
        if not opponents:  # The defense was postponed, and is against those that still wait for it.
            opponents = known.unanswered()
        members = self._speakers.members or frozenset()
        all_are_members = all(self._speakers.node_of.get(mac) in members for mac in opponents)
        return MEMBER_DEFEND_INTERVAL_S if all_are_members else DEFEND_INTERVAL_S

    def _judge_claimants(self, address: IPAddress, now: float) -> list[Effect]:
        """Report the speakers that keep claiming an IP, and schedule a report about each unknown host that does.

        The delay lets an unknown host turn out to be a speaker.
        """
        known = self._addresses[address]
        effects: list[Effect] = []
        for mac in known.recent(now):
            conflict = known.claimants[mac]
            claiming_s = conflict.last_s - conflict.since_s
            is_speaker = mac in self._speakers.node_of
            if is_speaker:
                if claiming_s >= SPEAKER_REPORT_AFTER_S:
                    effects += self._report(address, mac, now)
            elif claiming_s >= BESIDE_METALLB_AFTER_S or not self._may_be_metallb(now):
                self._unknown.setdefault((address, mac), now + FOREIGN_AFTER_S)
        return effects

    def _still_needs_answer(self, known: _DefendedAddress, mac: bytes, now: float) -> bool:
        """Return whether a host's claim to an IP still needs a reannouncement, once the rate limit allows one.

        A speaker that receives nothing ignores a defense and goes on announcing, so its last claim needs an answer, however
        late. But no late defense follows another: two speakers that are not each other's members would take turns for ever.
        """
        if known.claimants[mac].is_fresh(now):
            return True
        return mac in self._speakers.node_of and not known.defended_late

    def observe(self, speakers: Speakers, now: float) -> None:
        """Store the current members and their MAC addresses."""
        if speakers is self._speakers:
            return
        members = speakers.members or frozenset()
        if not self._anonymous <= members:
            self._anonymous_left_at = now
        self._speakers = speakers
        self._anonymous = members.difference(speakers.macs, (self._me,))

    def _may_be_metallb(self, now: float) -> bool:
        """Return whether an unknown host may be a MetalLB speaker. Those still announce after they have left memberlist."""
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


def _expired[Key](deadlines: Mapping[Key, float], now: float) -> list[Key]:
    """Return the keys that are due, of a mapping in deadline order."""
    keys = []
    for key, deadline in deadlines.items():
        if deadline > now:
            break
        keys.append(key)
    return keys
