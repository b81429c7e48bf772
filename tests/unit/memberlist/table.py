"""One member table that a test feeds with messages."""

from typing import Any

from memberlist import wire
from memberlist.awareness import Awareness
from memberlist.broadcast import BroadcastQueue
from memberlist.config import lan
from memberlist.effects import Effect, MemberEvent, Notify
from memberlist.lag import LagGuard
from memberlist.members import Members
from memberlist.messages import Alive, Dead, Message, State, Suspect
from memberlist.suspicion_resolver import SuspicionResolver

VSN = bytes([1, 5, 2, 0, 0, 0])
X = bytes([192, 0, 2, 7])


class Table:
    """A member table named "me", what it queued, and its health."""

    def __init__(self, **settings: Any) -> None:
        self.queue = BroadcastQueue(bytes_max=5000)
        self.awareness = Awareness(8)
        config = lan("me", "192.0.2.1", **settings)
        self.members = Members(config, 7946, self.queue, self.awareness)
        self.resolver = SuspicionResolver(config, self.members, LagGuard())

    def told(self) -> list[Message]:
        """Take everything that is to be passed on."""
        return [wire.decode(data) for data in self.queue.take(part_overhead=2, limit=100_000, transmits_max=1)]

    def hear(self, statement: Alive | Suspect | Dead, now: float = 0.0) -> list[MemberEvent]:
        heard = {Alive: self.members.alive, Suspect: self.members.suspect, Dead: self.members.dead}[type(statement)]
        effects: list[Effect] = heard(statement, now)  # type: ignore[operator]  # the method that fits the type
        self.members.check_invariants()
        return events(effects)

    def state(self, name: str = "x") -> tuple[int, State] | None:
        record = self.members.get(name)
        return None if record is None else (record.incarnation, record.state)

    def with_x(self, state: State = State.ALIVE, incarnation: int = 5) -> Table:
        """Know the member x in a state."""
        self.hear(alive(incarnation))
        if state is State.SUSPECT:
            self.hear(Suspect(incarnation, "x", "accuser"))
        elif state is State.DEAD:
            self.hear(Dead(incarnation, "x", "accuser"))
        elif state is State.LEFT:
            self.hear(Dead(incarnation, "x", "x"))
        self.told()
        return self


def events(effects: list[Effect]) -> list[MemberEvent]:
    assert all(isinstance(effect, Notify) for effect in effects)
    return [effect.event for effect in effects if isinstance(effect, Notify)]


def alive(
    incarnation: int, *, name: str = "x", address: bytes = X, port: int = 7946, meta: bytes = b"", versions: bytes = VSN
) -> Alive:
    return Alive(incarnation, name, address, port, meta, versions)
