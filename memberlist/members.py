"""The member table, and the rules for applying alive, suspect and dead messages (state.go in hashicorp/memberlist).

Every message carries the incarnation of its subject, and only that member increments it, so messages converge in any order.
With a known incarnation i and a received one j, a message applies if:

    known state      alive j                      suspect j                    dead j
    alive i          j > i                        j >= i                       j >= i
    suspect i        j > i                        j >= i confirms              j >= i
    dead, left i     j > i, or address reclaim    never                        never

Methods queue broadcasts and return events. Messages that cannot wait for gossip are collected with take_urgent().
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
_REPEAT_GAP_S: Final = 0.05  # minimum interval between repeated refutations to one accuser
GONE: Final = frozenset({State.DEAD, State.LEFT})


@dataclass(slots=True)
class Record:
    """The local state of one member. `address` is in wire format; `since` is the time of the last state change.

    For keying.py, `key` is the key that the member last used, and `missed` is whether it has missed a ping since.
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
        """The member's configured profile; "" for other implementations."""
        return read_mark(self.meta)[0]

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

    Invariants: incarnations never decrease, except on an address reclaim; exactly the suspects have a suspicion timer; and the
    local member is alive until it leaves.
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
        self._any_key = any_key
        self._vetoes = vetoes
        self._urgent: list[Urgent] = []
        self._repeated: dict[str, float] = {}
        self._refuted_at = -1.0
        self.changes = 0  # Incremented when a state, an address or metadata changes.
        self.refused: Counter[str] = Counter()  # Rejected messages, by reason.
        self._queue = queue
        self._awareness = awareness
        self._leave_id: int | None = None
        self.generation = 0  # Incremented when a member is added or reaped.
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
        self._suspects: dict[str, Record] = {}
        self._living = {config.name}
        self._foreign: dict[str, None] = {}
        self._asking: dict[str, None] = {}
        self._asks_patience = False
        self._at = self._places()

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
        return tuple(self._records[name].seen() for name in sorted(self._records) if self._records[name].state not in GONE)

    def knows(self, endpoint: Endpoint) -> bool:
        """Return whether a known member uses this address and port."""
        return self.at(endpoint) is not None

    def at(self, endpoint: Endpoint) -> Record | None:
        """Return the member that uses this address and port, or None."""
        return self._at.get((endpoint.host, endpoint.port))

    def _places(self) -> dict[tuple[str, int], Record]:
        return {(record.endpoint.host, record.port): record for record in self._records.values()}

    def suspects(self) -> tuple[Record, ...]:
        """Return the members under suspicion."""
        return tuple(self._suspects.values())

    def adopts_suspect(self, name: str) -> bool:
        """Return whether another member's suspect counts as alive here first. Go leaves it out, as if it were dead."""
        return self._config.safeguards and name not in self._records

    def alone(self) -> bool:
        """Return whether no other member is alive or suspect."""
        return self._living <= {self.own.name}

    def living(self) -> int:
        """Return how many members are alive or suspect, this one included."""
        return len(self._living)

    def foreign(self) -> str:
        """Return the name of a living member without a profile; "" when there is none."""
        return next(iter(self._foreign), "")

    def asking_patience(self) -> str:
        """Return the name of another living member that asks for patience; "" when there is none."""
        return next(iter(self._asking), "")

    @property
    def leaving(self) -> bool:
        """Whether this member has announced that it leaves."""
        return self._leave_id is not None

    def leave_is_spread(self) -> bool:
        """Return whether the leave message was transmitted often enough."""
        return self._leave_id is not None and self._leave_id not in self._queue

    def retune(self, config: Config) -> None:
        """Apply a new configuration; running suspicion timers are unchanged."""
        self._config = config

    def tell_now(self, statement: Gossip, to: Endpoint) -> None:
        """Send a message to one member immediately, without waiting for gossip."""
        self._urgent.append(Urgent(statement, to))

    def take_urgent(self) -> list[Urgent]:
        """Return and clear the messages to send immediately."""
        urgent, self._urgent = self._urgent, []
        return urgent

    # Messages about the local member.

    def announce(self) -> None:
        """Broadcast that this member is alive; called once at startup."""
        self._tell(self.own_alive())

    def own_alive(self) -> Alive:
        """Return this member's alive message."""
        own = self.own
        return Alive(own.incarnation, own.name, own.address, own.port, own.meta, own.versions)

    def set_meta(self, meta: bytes) -> None:
        """Gossip new metadata under a new incarnation."""
        profile = self._config.profile and (ASKS_PATIENCE if self._asks_patience else self._config.profile)
        self.own.meta = marked(profile, meta, any_key=self._any_key)
        self.own.incarnation += 1
        self.changes += 1
        self._tell(self.own_alive())

    def ask_patience(self, *, asks: bool) -> None:
        """Publish whether this member asks for patience."""
        if asks != self._asks_patience and self._config.profile and not self.leaving:
            self._asks_patience = asks
            self.set_meta(self.own.seen().meta)

    def leave(self, now: float) -> None:
        """Broadcast that this member is leaving. Idempotent."""
        if self._leave_id is None:
            self.own.state, self.own.since = State.LEFT, now
            self._leave_id = self._tell(Dead(self.own.incarnation, self.own.name, self.own.name))
            self._changed(self.own)

    def _refute(self, accused_incarnation: int, accuser: str, now: float) -> None:
        """Refute a message about this member with a higher incarnation (SWIM §4.2).

        At most 20 refutations a second are sent directly to all members, so forged accusations cannot cause a flood. The rest
        are only gossiped.
        """
        self.own.incarnation = max(self.own.incarnation, accused_incarnation) + 1
        self._awareness.adjust(1)
        if now - self._refuted_at < _REPEAT_GAP_S:
            self._tell(self.own_alive())
            return
        self._refuted_at = now
        self._tell_at_once(self.own_alive())
        if len(self) > FLAT_UP_TO:
            self._tell_accuser(accuser)

    def _refute_again(self, accuser: str, now: float) -> None:
        """Resend the refutation to an accuser that missed it, at most 20 times a second."""
        if self._config.extensions.direct_sends and now - self._repeated.get(accuser, now - 1) >= _REPEAT_GAP_S:
            self._repeated = {name: at for name, at in self._repeated.items() if now - at < _REPEAT_GAP_S} | {accuser: now}
            self._tell_accuser(accuser)

    def _tell_accuser(self, accuser: str) -> None:
        record = self._records.get(accuser)
        if record is not None and record is not self.own and self._config.extensions.direct_sends:
            self._urgent.append(Urgent(self.own_alive(), record.endpoint))

    def _tell(self, statement: Gossip) -> int:
        return self._queue.enqueue(statement.node, wire.encode(statement))

    def _tell_at_once(self, statement: Gossip) -> None:
        """Queue a message that originates here; with direct_sends, also send it to all members immediately."""
        self._tell(statement)
        if self._config.extensions.direct_sends and len(self) <= FLAT_UP_TO:
            self._urgent.append(Urgent(statement))

    # Messages from other members.

    def alive(self, heard: Alive, now: float) -> list[Effect]:
        """Apply or reject an alive message; refute it if it is wrong about this member."""
        if heard.node == self._config.name and self.leaving:
            return []
        if not _acceptable(heard):
            self.refused["malformed"] += 1
            return []
        record = self._records.get(heard.node)
        moved = record is None or (record.address, record.port) != (heard.address, heard.port)
        if not (moved or record is self.own or record is None) and heard.incarnation <= record.incarnation:
            return []  # The usual case: gossip repeats everything many times.
        if record is not self.own and (why_not := self._objection(heard, record, moved=moved)):
            self.refused[why_not] += 1
            return []
        if record is None:
            return self._add(heard, now)
        if moved and not self._may_move(record, now):
            return [Notify(Conflicted(record.seen(), Endpoint.of(heard.address, heard.port)))]
        if record is self.own:
            same = (heard.incarnation, heard.meta, heard.versions) == (record.incarnation, record.meta, record.versions)
            if heard.incarnation >= record.incarnation and not same:
                self._refute(heard.incarnation, "", now)
            return []
        was, old_meta = record.state, record.meta
        self._clear_suspicion(record)
        self._tell(heard)
        record.incarnation, record.meta, record.versions = heard.incarnation, heard.meta, heard.versions
        if moved:
            record.address, record.port = heard.address, heard.port
            record.endpoint = Endpoint.of(heard.address, heard.port)
            self._at = self._places()
        if was is not State.ALIVE:
            record.state, record.since = State.ALIVE, now
        if was is not State.ALIVE or moved or old_meta != heard.meta:
            self._changed(record)
        if was in GONE:
            return [Notify(Joined(record.seen()))]
        effects: list[Effect] = [Notify(Refuted(record.seen()))] if was is State.SUSPECT else []
        if old_meta != record.meta:
            effects.append(Notify(Updated(record.seen())))
        return effects

    def _objection(self, heard: Alive, record: Record | None, *, moved: bool) -> str | None:
        """Return the reason to reject an alive message, or None."""
        address = Endpoint.of(heard.address, heard.port).address
        if moved and not self._config.allows(address):
            return "network"
        if record is None and len(self._records) >= self._config.members_max:
            return "too many members"
        profile, meta = read_mark(heard.meta)
        claimed = Member(heard.node, address, heard.port, meta, State.ALIVE, heard.incarnation, profile)
        return None if self._vetoes.alive(claimed) is None else "veto"

    def objection_to_join(self, members: tuple[Member, ...]) -> str | None:
        """Return the application's reason to reject a join with these members, or None."""
        return self._vetoes.merge(members)

    def _add(self, heard: Alive, now: float) -> list[Effect]:
        record = Record(heard.node, heard.address, heard.port, heard.meta, heard.versions, heard.incarnation, State.ALIVE, now)
        self._records[heard.node] = record
        self._at[record.endpoint.host, record.port] = record
        self.generation += 1
        self._changed(record)
        self._tell(heard)
        return [Notify(Joined(record.seen()))]

    def _may_move(self, record: Record, now: float) -> bool:
        """Return whether the name may move to another address: its holder left, or has been dead long enough."""
        patience_s = self._config.dead_reclaim_s
        return record.state is State.LEFT or (record.state is State.DEAD and 0 < patience_s < now - record.since)

    def suspect(self, heard: Suspect, now: float) -> list[Effect]:
        """Start a suspicion, count a confirmation, or refute."""
        record = self._records.get(heard.node)
        if record is None:
            return []
        if heard.incarnation < record.incarnation:
            if record is self.own and not self.leaving:
                self._refute_again(heard.accuser, now)
            return []
        first_hand = heard.accuser == self._config.name
        if record.suspicion is not None:
            record.suspicion.first_hand |= first_hand
            if record.suspicion.confirm(heard.accuser, now):
                (self._tell_at_once if first_hand else self._tell)(heard)
            return []
        if record.state is not State.ALIVE:
            return []
        if record is self.own:
            self._refute(heard.incarnation, heard.accuser, now)
            return []
        self._tell(heard)
        record.incarnation, record.state, record.since = heard.incarnation, State.SUSPECT, now
        minimum_s = suspicion_min_s(self._config, len(self))
        living = self.living()
        record.suspicion = Suspicion(
            heard.accuser,
            needed=confirmations_needed(self._config, living),
            minimum_s=minimum_s,
            maximum_s=minimum_s * self._config.suspicion_max_mult,
            window_s=self._config.extensions.refutation_s,
            quorum=2 if living > 2 else 1,
            now=now,
        )
        record.suspicion.first_hand = first_hand
        self._suspects[record.name] = record
        self.changes += 1
        return [Notify(Suspected(record.seen(), heard.accuser))]

    def dead(self, heard: Dead, now: float) -> list[Effect]:
        """Apply a dead message immediately, whoever sent it; refute it if it is about this member."""
        record = self._records.get(heard.node)
        if record is None or record.state in GONE:
            return []
        if heard.incarnation < record.incarnation:
            if record is self.own:
                self._refute_again(heard.accuser, now)
            return []
        if record is self.own:
            self._refute(heard.incarnation, heard.accuser, now)
            return []
        self._clear_suspicion(record)
        self._tell(heard)
        left = heard.accuser == heard.node
        record.incarnation, record.since = heard.incarnation, now
        record.state = State.LEFT if left else State.DEAD
        self._changed(record)
        return [Notify(Left(record.seen(), Cause.LEFT if left else Cause.FAILED, heard.accuser))]

    def accuse(self, record: Record, now: float) -> list[Effect]:
        """Suspect a member that failed this member's probe."""
        accusation = Suspect(record.incarnation, record.name, self._config.name)
        new = record.suspicion is None
        effects = self.suspect(accusation, now)
        if new and record.suspicion is not None and self._config.extensions.direct_sends and len(self) <= FLAT_UP_TO:
            self._urgent.append(Urgent(accusation))
        return effects

    def declare(self, record: Record, now: float) -> list[Effect]:
        """Declare a suspect dead because it did not refute in time."""
        assert record.state is State.SUSPECT
        verdict = Dead(record.incarnation, record.name, self._config.name)
        if self._config.extensions.direct_sends and len(self) <= FLAT_UP_TO:
            self._urgent.append(Urgent(verdict))
        return self.dead(verdict, now)

    def forget_the_dead(self, now: float) -> None:
        """Reap members that have been dead or left for longer than gossip_to_the_dead_s."""
        patience_s = self._config.gossip_to_the_dead_s
        forgotten = [r.name for r in self if r is not self.own and r.state in GONE and now - r.since > patience_s]
        if forgotten:
            for name in forgotten:
                del self._records[name]
            self._at = self._places()
            self.generation += 1
            self.changes += 1

    def _changed(self, record: Record) -> None:
        """Update the sets of living and foreign members incrementally, so that no packet needs a full scan."""
        self.changes += 1
        self._living.discard(record.name)
        self._foreign.pop(record.name, None)
        self._asking.pop(record.name, None)
        if record.state not in GONE:
            self._living.add(record.name)
            if record is not self.own and not record.profile():
                self._foreign[record.name] = None
            elif record is not self.own and record.profile() == ASKS_PATIENCE:
                self._asking[record.name] = None

    def _clear_suspicion(self, record: Record) -> None:
        record.suspicion = None
        self._suspects.pop(record.name, None)

    def check_invariants(self) -> None:
        """Assert the invariants in the class docstring."""
        assert self._records[self.own.name] is self.own
        assert self._living == {record.name for record in self if record.state not in GONE}
        assert self.own.state is (State.LEFT if self.leaving else State.ALIVE)
        for record in self:
            assert (record.state is State.SUSPECT) == (record.suspicion is not None) == (record.name in self._suspects)
            assert record.incarnation > 0
            assert len(record.versions) == VERSIONS_LENGTH


def _acceptable(heard: Alive) -> bool:
    """Return whether an alive message is well-formed. Others are neither applied nor gossiped on.

    Six version bytes are required although Go accepts fewer: a member without them breaks every later push/pull there, and one
    with three crashes the version that MetalLB ships.
    """
    versions = heard.versions
    return (
        len(versions) == VERSIONS_LENGTH
        and 0 < versions[0] <= versions[1]
        and heard.incarnation > 0
        and heard.node != ""
        and len(heard.address) in {4, 16}
        and len(heard.meta) <= META_ACCEPTED_MAX
    )
