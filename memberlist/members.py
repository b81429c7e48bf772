"""The member table, and the rules for applying alive, suspect and dead messages.

It corresponds to state.go in hashicorp/memberlist. Every message is about one member, and carries
that member's "incarnation": a version number that only the member itself increments. For example:

1. A gets no ack from B, and gossips suspect(B, 4). A is the "accuser".
2. B hears that, and "refutes" it by gossiping alive(B, 5), which wins in any order of arrival.
3. If B stays silent instead, the suspicion times out, and dead(B, 4) follows.

With a known incarnation i and a received one j, a message applies if:

    known state      alive j                      suspect j                    dead j
    alive i          j > i                        j >= i                       j >= i
    suspect i        j > i                        j >= i confirms              j >= i
    dead, left i     j > i, or address reclaim    never                        never

A member is "living" while it is alive or suspect, and otherwise "gone". An address reclaim is an
alive message with a new address for a member that is gone. To "reap" a member is to delete its
record. A "statement" is any of the three messages. In a "push/pull", two members exchange their tables.

Methods queue broadcasts and return events. "Go" below means hashicorp/memberlist. We add to it:

* Urgent messages are sent directly, without waiting for gossip. core.py calls take_urgent().
* Each member publishes its profile, a named set of timings, in a marker at the start of its
  metadata (marker.py). A member without the marker is "foreign": it runs another implementation.
* With the same marker, a member can "ask for patience": that all others use slow timings.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

import msgspec

from memberlist import wire
from memberlist.awareness import Awareness
from memberlist.broadcast import BroadcastQueue
from memberlist.config import FLAT_UP_TO, Config, confirmations_needed, suspicion_min_s
from memberlist.effects import (
    Cause,
    Conflicted,
    Effect,
    Endpoint,
    Joined,
    Left,
    Member,
    Notify,
    Refuted,
    Suspected,
    Updated,
)
from memberlist.marker import ASKS_PATIENCE, marked, read_mark
from memberlist.messages import VERSIONS_LENGTH, Alive, Dead, Gossip, State, Suspect
from memberlist.suspicion import Suspicion

META_ACCEPTED_MAX: Final = 4096  # Go accepts any length, but longer metadata could never be gossiped on.
_REFUTATION_GAP_S: Final = 0.05  # The minimum interval between urgent refutations.
_INCARNATION_MAX: Final = 2**32 - 1  # The wire field has 32 bits.
GONE: Final = frozenset({State.DEAD, State.LEFT})


@dataclass(slots=True)
class Record:
    """The local state of one member.

    Attributes:
        address: its IP, in wire format.
        versions: six version numbers; the first two are its lowest and highest protocol version.
        since: the time of the last state change.
        key: the encryption key that the member last used (keying.py).
        missed: whether it has missed a ping since it used that key. It then gets a copy with each key.
    """

    name: str
    address: bytes
    port: int
    meta: bytes
    versions: bytes
    incarnation: int
    state: State
    since: float
    suspicion: Suspicion | None = None
    key: bytes | None = field(default=None, repr=False)
    missed: bool = False
    endpoint: Endpoint = field(init=False)

    def __post_init__(self) -> None:
        self.endpoint = Endpoint.of(self.address, self.port)

    def protocol_max(self) -> int:
        """The highest protocol version that the member understands."""
        return self.versions[1]

    def profile(self) -> str:
        """The member's configured profile, or ASKS_PATIENCE in its place; "" if it is foreign."""
        profile, _ = read_mark(self.meta)
        return profile

    def seen(self) -> Member:
        """Return the record as the application sees it."""
        profile, meta = read_mark(self.meta)
        return Member(self.name, self.endpoint.address, self.port, meta, self.state, self.incarnation, profile)


class Urgent(msgspec.Struct, frozen=True):
    """A message to send immediately: to one member, or to all if `to` is None."""

    statement: Gossip
    to: Endpoint | None = None


@dataclass(frozen=True, slots=True)
class Vetoes:
    """Callbacks that reject members by returning a reason, or accept them with None. They must not block or raise.

    alive: called before an alive message about another member is applied (Go's AliveDelegate).
    merge: called with the peer's members before a join is accepted (Go's MergeDelegate).
    """

    alive: Callable[[Member], str | None] = lambda _: None
    merge: Callable[[tuple[Member, ...]], str | None] = lambda _: None


NO_VETOES: Final = Vetoes()


class Members:
    """All known members, including this one. Dead members stay until they are reaped.

    Invariants:
        Incarnations never decrease, except when another address reclaims a name.
        Exactly the suspects have a suspicion timer.
        The local member is alive until it leaves.
    """

    def __init__(
        self,
        config: Config,
        port: int,
        queue: BroadcastQueue,
        awareness: Awareness,
        vetoes: Vetoes = NO_VETOES,
        *,
        any_key: bool = False,
    ) -> None:
        self._config = config
        self._queue = queue
        self._awareness = awareness
        self._vetoes = vetoes
        self._any_key = any_key  # Whether our marker says that we accept every key (keying.py).
        self._asks_patience = False
        self._meta_is_held = False
        self.own = Record(
            name=config.name,
            address=config.advertised.packed,
            port=port,
            meta=marked(config.profile, config.meta, any_key=any_key),
            versions=config.versions,
            incarnation=1,
            state=State.ALIVE,
            since=0.0,
        )
        self._records = {config.name: self.own}

        # Indexes of the records. The dicts without values are sets that keep their order.
        self._by_endpoint = self._index_by_endpoint()
        self._suspects: dict[str, Record] = {}
        self._living = {config.name}
        self._foreign: dict[str, None] = {}
        self._asking_patience: dict[str, None] = {}

        # Outgoing messages.
        self._urgent: list[Urgent] = []
        self._refuted_at = -1.0  # When we last sent an urgent refutation.
        self._resent_at: dict[str, float] = {}  # When we last repeated one, by accuser.
        self._leave_id: int | None = None  # Our leave message's ID in the broadcast queue.

        # Counters. Other modules poll the first two to notice that the table has changed.
        self.changes = 0  # Incremented when a state, an address or metadata changes.
        self.generation = 0  # Incremented when a member is added or reaped.
        self.refused: Counter[str] = Counter()  # Rejected messages, by reason.

    def retune(self, config: Config) -> None:
        """Apply a new configuration; running suspicion timers are unchanged."""
        self._config = config

    # Queries.

    def __len__(self) -> int:
        return len(self._records)

    def __iter__(self) -> Iterator[Record]:
        return iter(self._records.values())

    def get(self, name: str) -> Record | None:
        """Return the record of a member, or None."""
        return self._records.get(name)

    def usable(self) -> tuple[Member, ...]:
        """Return all members that are alive or suspect, this one included, sorted by name."""
        return tuple(self._records[name].seen() for name in sorted(self._living))

    def at(self, endpoint: Endpoint) -> Record | None:
        """Return the member that uses this address and port, or None."""
        return self._by_endpoint.get((endpoint.host, endpoint.port))

    def suspects(self) -> tuple[Record, ...]:
        """Return the members under suspicion."""
        return tuple(self._suspects.values())

    def adopts_suspect(self, name: str) -> bool:
        """Return whether to add an unknown member that a push/pull partner lists as suspect.

        Go leaves such a member out, as if it were dead. With Config.safeguards, we add it as alive
        and then suspect it, so that it has time to refute.
        """
        return self._config.safeguards and name not in self._records

    def objection_to_join(self, members: tuple[Member, ...]) -> str | None:
        """Return the application's reason to reject a join with these members, or None."""
        return self._vetoes.merge(members)

    def alone(self) -> bool:
        """Return whether no other member is alive or suspect."""
        return self._living.issubset({self.own.name})

    def living(self) -> int:
        """Return how many members are alive or suspect, this one included."""
        return len(self._living)

    def foreign(self) -> str:
        """Return the name of a living member without a profile; "" when there is none."""
        return next(iter(self._foreign), "")

    def asking_patience(self) -> str:
        """Return the name of another living member that asks for patience; "" when there is none."""
        return next(iter(self._asking_patience), "")

    @property
    def leaving(self) -> bool:
        """Whether this member has announced that it leaves."""
        return self._leave_id is not None

    def leave_is_spread(self) -> bool:
        """Return whether the leave message was transmitted often enough."""
        return self._leave_id is not None and self._leave_id not in self._queue

    # The local member.

    def announce(self) -> None:
        """Broadcast that this member is alive; called once at startup."""
        self._gossip(self.own_alive())

    def own_alive(self) -> Alive:
        """Return this member's alive message."""
        own = self.own
        return Alive(own.incarnation, own.name, own.address, own.port, own.meta, own.versions)

    def set_meta(self, meta: bytes, *, hold: bool = False) -> None:
        """Gossip new metadata under a new incarnation; with `hold`, not before release_meta()."""
        profile = self._config.profile
        if profile and self._asks_patience:
            profile = ASKS_PATIENCE
        self.own.meta = marked(profile, meta, any_key=self._any_key)
        self.changes += 1
        self._meta_is_held = True
        if not hold:
            self.release_meta()

    def release_meta(self) -> None:
        """Gossip the metadata that set_meta() has held back, if any."""
        if self._meta_is_held:
            self._meta_is_held = False
            self.own.incarnation = _next_incarnation(self.own.incarnation)
            self._gossip(self.own_alive())

    def ask_patience(self, *, asks: bool, hold: bool = False) -> None:
        """Publish whether this member asks for patience; `hold` is as in set_meta()."""
        if asks == self._asks_patience:
            return
        has_marker = bool(self._config.profile)
        if has_marker and not self.leaving:
            self._asks_patience = asks
            self.set_meta(self.own.seen().meta, hold=hold)  # The same metadata, with a new marker.

    def leave(self, now: float) -> None:
        """Broadcast that this member is leaving. Idempotent."""
        if self.leaving:
            return
        self._meta_is_held = False  # Releasing it later would gossip that this member is alive.
        own = self.own
        own.state = State.LEFT
        own.since = now
        # On the wire, a leave is a dead message whose accuser is the member itself.
        self._leave_id = self._gossip(Dead(own.incarnation, node=own.name, accuser=own.name))
        self._note_change(own)

    # Alive messages.

    def alive(self, heard: Alive, now: float) -> list[Effect]:
        """Apply or reject an alive message.

        it is about        at its known address      at another address
        this member        refute it if wrong        a name conflict
        another member     apply it if newer         an address reclaim, or a name conflict

        An unknown member is added.
        """
        if heard.node == self._config.name and self.leaving:
            return []
        if not _is_well_formed(heard):
            self.refused["malformed"] += 1
            return []
        record = self._records.get(heard.node)
        if record is None:
            return self._add(heard, now)
        moved = record.address != heard.address or record.port != heard.port
        if record is self.own:
            if moved:
                return [_name_conflict(record, heard)]
            self._refute_if_wrong(heard, now)
            return []
        if moved:
            return self._alive_at_new_address(record, heard, now)
        if heard.incarnation <= record.incarnation:
            return []  # The usual case: gossip repeats everything many times.
        if self._rejects(heard, new_address=False):
            return []
        return self._update(record, heard, now, moved=False)

    def _alive_at_new_address(self, record: Record, heard: Alive, now: float) -> list[Effect]:
        """Apply an address reclaim, whatever its incarnation, or report a name conflict."""
        if self._rejects(heard, new_address=True):
            return []
        if not self._may_reclaim(record, now):
            return [_name_conflict(record, heard)]
        return self._update(record, heard, now, moved=True)

    def _add(self, heard: Alive, now: float) -> list[Effect]:
        """Add an unknown member, unless it is rejected."""
        if self._rejects(heard, new_address=True):
            return []
        record = Record(
            name=heard.node,
            address=heard.address,
            port=heard.port,
            meta=heard.meta,
            versions=heard.versions,
            incarnation=heard.incarnation,
            state=State.ALIVE,
            since=now,
        )
        self._records[heard.node] = record
        self._by_endpoint[record.endpoint.host, record.port] = record
        self.generation += 1
        self._note_change(record)
        self._gossip(heard)
        return [Notify(Joined(record.seen()))]

    def _update(self, record: Record, heard: Alive, now: float, *, moved: bool) -> list[Effect]:
        """Apply an accepted alive message to a known member."""
        old_state = record.state
        state_changed = old_state is not State.ALIVE
        meta_changed = record.meta != heard.meta
        self._clear_suspicion(record)
        self._gossip(heard)
        record.incarnation = heard.incarnation
        record.meta = heard.meta
        record.versions = heard.versions
        if moved:
            record.address = heard.address
            record.port = heard.port
            record.endpoint = Endpoint.of(heard.address, heard.port)
            self._by_endpoint = self._index_by_endpoint()
        if state_changed:
            record.state = State.ALIVE
            record.since = now
        if state_changed or moved or meta_changed:
            self._note_change(record)

        if old_state in GONE:
            return [Notify(Joined(record.seen()))]
        effects: list[Effect] = []
        if old_state is State.SUSPECT:
            effects.append(Notify(Refuted(record.seen())))
        if meta_changed:
            effects.append(Notify(Updated(record.seen())))
        return effects

    def _rejects(self, heard: Alive, *, new_address: bool) -> bool:
        """Return whether to reject an alive message about another member, and count the reason."""
        address = Endpoint.of(heard.address, heard.port).address
        is_new_member = heard.node not in self._records
        profile, meta = read_mark(heard.meta)
        member = Member(heard.node, address, heard.port, meta, State.ALIVE, heard.incarnation, profile)
        if new_address and not self._config.allows(address):
            self.refused["network"] += 1
        elif is_new_member and len(self._records) >= self._config.members_max:
            self.refused["too many members"] += 1
        elif self._vetoes.alive(member) is not None:
            self.refused["veto"] += 1
        else:
            return False
        return True

    def _may_reclaim(self, record: Record, now: float) -> bool:
        """Return whether another address may reclaim this member's name."""
        if record.state is State.LEFT:
            return True
        reclaim_is_enabled = self._config.dead_reclaim_s > 0
        if record.state is State.DEAD and reclaim_is_enabled:
            return now - record.since > self._config.dead_reclaim_s
        return False

    # Suspect and dead messages.

    def suspect(self, heard: Suspect, now: float) -> list[Effect]:
        """Start a suspicion, count a confirmation, or refute."""
        record = self._records.get(heard.node)
        if record is None or record.state in GONE:
            return []
        if record is self.own:
            self._answer_accusation(heard, now)
            return []
        if heard.incarnation < record.incarnation:
            return []
        if record.suspicion is not None:
            self._confirm(record.suspicion, heard, now)
            return []
        self._gossip(heard)
        record.incarnation = heard.incarnation
        record.state = State.SUSPECT
        record.since = now
        record.suspicion = self._new_suspicion(heard.accuser, now)
        self._suspects[record.name] = record
        self.changes += 1
        return [Notify(Suspected(record.seen(), heard.accuser))]

    def _confirm(self, suspicion: Suspicion, heard: Suspect, now: float) -> None:
        """Count a further accuser, and pass the message on if it shortened the timer."""
        is_own_accusation = heard.accuser == self._config.name
        if is_own_accusation:
            suspicion.first_hand = True
        if suspicion.confirm(heard.accuser, now):
            self._gossip(heard)
            if is_own_accusation:
                self._send_to_all(heard)

    def _new_suspicion(self, accuser: str, now: float) -> Suspicion:
        minimum_s = suspicion_min_s(self._config, len(self))
        living = self.living()
        suspicion = Suspicion(
            accuser,
            needed=confirmations_needed(self._config, living),
            minimum_s=minimum_s,
            maximum_s=minimum_s * self._config.suspicion_max_mult,
            window_s=self._config.extensions.refutation_s,
            quorum=2 if living > 2 else 1,  # A cluster of two has no second accuser.
            now=now,
        )
        suspicion.first_hand = accuser == self._config.name
        return suspicion

    def dead(self, heard: Dead, now: float) -> list[Effect]:
        """Apply a dead message immediately, whoever sent it; refute it if it is about this member."""
        record = self._records.get(heard.node)
        if record is None or record.state in GONE:
            return []
        if record is self.own:
            self._answer_accusation(heard, now)
            return []
        if heard.incarnation < record.incarnation:
            return []
        self._clear_suspicion(record)
        self._gossip(heard)
        left_on_purpose = heard.accuser == heard.node
        record.incarnation = heard.incarnation
        record.state = State.LEFT if left_on_purpose else State.DEAD
        record.since = now
        self._note_change(record)
        cause = Cause.LEFT if left_on_purpose else Cause.FAILED
        return [Notify(Left(record.seen(), cause, heard.accuser))]

    # The results of our own failure detection.

    def accuse(self, record: Record, now: float) -> list[Effect]:
        """Suspect a member that failed our own probe."""
        accusation = Suspect(record.incarnation, record.name, self._config.name)
        was_suspect = record.suspicion is not None
        effects = self.suspect(accusation, now)
        # If it was suspect already, _confirm() has decided whether to send our accusation.
        if record.suspicion is not None and not was_suspect:
            self._send_to_all(accusation)
        return effects

    def declare(self, record: Record, now: float) -> list[Effect]:
        """Declare a suspect dead because it did not refute in time."""
        assert record.state is State.SUSPECT
        message = Dead(record.incarnation, record.name, self._config.name)
        self._send_to_all(message)
        return self.dead(message, now)

    # Refutations.

    def _refute_if_wrong(self, heard: Alive, now: float) -> None:
        """Refute an alive message about us that we did not send, such as one from before a restart."""
        own = self.own
        if heard.incarnation < own.incarnation:
            return
        same_content = heard.meta == own.meta and heard.versions == own.versions
        if heard.incarnation > own.incarnation or not same_content:
            self._refute(heard.incarnation, accuser="", now=now)

    def _answer_accusation(self, heard: Suspect | Dead, now: float) -> None:
        already_refuted = heard.incarnation < self.own.incarnation
        if already_refuted:
            self._refute_again(heard.accuser, now)
        else:
            self._refute(heard.incarnation, heard.accuser, now)

    def _refute(self, accused_incarnation: int, accuser: str, now: float) -> None:
        """Refute a message about this member with a higher incarnation (SWIM §4.2)."""
        self.own.incarnation = _next_incarnation(max(self.own.incarnation, accused_incarnation))
        self._awareness.adjust(1)  # Being accused suggests that we are slow (Lifeguard §IV-A).
        self._gossip(self.own_alive())
        # Limit the urgent copies, so that forged accusations cannot cause a flood.
        if now - self._refuted_at < _REFUTATION_GAP_S:
            return
        self._refuted_at = now
        if self._is_small_cluster():
            self._send_to_all(self.own_alive())
        else:
            self._send_refutation_to(accuser)

    def _refute_again(self, accuser: str, now: float) -> None:
        """Resend the refutation to an accuser that missed it, at most 20 times a second."""
        if not self._config.extensions.direct_sends:
            return
        last_sent = self._resent_at.get(accuser)
        if last_sent is not None and now - last_sent < _REFUTATION_GAP_S:
            return
        # Drop expired entries, so that forged accuser names cannot fill the memory.
        for name, sent_at in list(self._resent_at.items()):
            if now - sent_at >= _REFUTATION_GAP_S:
                del self._resent_at[name]
        self._resent_at[accuser] = now
        self._send_refutation_to(accuser)

    def _send_refutation_to(self, accuser: str) -> None:
        record = self._records.get(accuser)
        if record is None or record is self.own:
            return
        if self._config.extensions.direct_sends:
            self.tell_now(self.own_alive(), record.endpoint)

    # Outgoing messages.

    def _gossip(self, statement: Gossip) -> int:
        """Queue a message for gossip; return its ID in the queue."""
        return self._queue.enqueue(statement.node, wire.encode(statement))

    def _is_small_cluster(self) -> bool:
        """Return whether there are few enough members to send an urgent message to each."""
        return len(self) <= FLAT_UP_TO

    def _send_to_all(self, statement: Gossip) -> None:
        """Send an urgent message to all members, if that is enabled and the cluster is small."""
        if self._config.extensions.direct_sends and self._is_small_cluster():
            self._urgent.append(Urgent(statement))

    def tell_now(self, statement: Gossip, to: Endpoint) -> None:
        """Send a message to one member immediately, without waiting for gossip."""
        self._urgent.append(Urgent(statement, to))

    def take_urgent(self) -> list[Urgent]:
        """Return and clear the messages to send immediately."""
        urgent = self._urgent
        self._urgent = []
        return urgent

    # Upkeep of the table.

    def forget_the_dead(self, now: float) -> None:
        """Reap members that have been dead or left for longer than gossip_to_the_dead_s."""
        expired: list[str] = []
        for record in self:
            if record is self.own or record.state not in GONE:
                continue
            if now - record.since > self._config.gossip_to_the_dead_s:
                expired.append(record.name)
        if not expired:
            return
        for name in expired:
            del self._records[name]
        self._by_endpoint = self._index_by_endpoint()
        self.generation += 1
        self.changes += 1

    def _note_change(self, record: Record) -> None:
        """Update the indexes for one changed record, so that no packet needs a scan of the table."""
        self.changes += 1
        self._living.discard(record.name)
        self._foreign.pop(record.name, None)
        self._asking_patience.pop(record.name, None)
        if record.state in GONE:
            return
        self._living.add(record.name)
        if record is self.own:
            return
        profile = record.profile()
        if not profile:
            self._foreign[record.name] = None
        elif profile == ASKS_PATIENCE:
            self._asking_patience[record.name] = None

    def _index_by_endpoint(self) -> dict[tuple[str, int], Record]:
        return {(record.endpoint.host, record.port): record for record in self._records.values()}

    def _clear_suspicion(self, record: Record) -> None:
        record.suspicion = None
        self._suspects.pop(record.name, None)

    def check_invariants(self) -> None:
        """Assert the invariants in the class docstring."""
        assert self._records[self.own.name] is self.own
        assert self._living == {record.name for record in self if record.state not in GONE}
        assert self.own.state is (State.LEFT if self.leaving else State.ALIVE)
        for record in self:
            is_suspect = record.state is State.SUSPECT
            assert is_suspect == (record.suspicion is not None)
            assert is_suspect == (record.name in self._suspects)
            assert record.incarnation > 0
            assert len(record.versions) == VERSIONS_LENGTH


def _next_incarnation(incarnation: int) -> int:
    """Count up, but stop at the maximum: a larger number would make our messages invalid."""
    return min(incarnation + 1, _INCARNATION_MAX)


def _is_well_formed(heard: Alive) -> bool:
    """Return whether an alive message is well-formed. Others are neither applied nor gossiped on."""
    # Go accepts fewer than six version bytes. But a member without them breaks every later
    # push/pull there, and one with three crashes the version that MetalLB ships.
    if len(heard.versions) != VERSIONS_LENGTH:
        return False
    protocol_min = heard.versions[0]
    protocol_max = heard.versions[1]
    return (
        0 < protocol_min <= protocol_max
        and heard.incarnation > 0
        and heard.node != ""
        and len(heard.address) in {4, 16}
        and len(heard.meta) <= META_ACCEPTED_MAX
    )


def _name_conflict(record: Record, heard: Alive) -> Effect:
    """Report that another address claims the name of a known member."""
    claimant = Endpoint.of(heard.address, heard.port)
    return Notify(Conflicted(record.seen(), claimant))
