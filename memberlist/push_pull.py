"""Builds, validates and merges the member lists of a push/pull state sync.

Push/pull updates a joining member, and periodically repairs what gossip lost. A remote "dead" only counts as a suspicion, so
that one wrong list cannot remove a member. A remote "left" is believed, since only the member itself originates that.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final

from memberlist.effects import Effect, Endpoint, Member
from memberlist.marker import read_mark
from memberlist.members import Members
from memberlist.messages import VERSIONS_LENGTH, Alive, Dead, NodeState, PushPull, State, Suspect

_SCALE_FROM: Final = 32  # members; larger clusters push/pull less often


def interval_s(base_s: float, n: int) -> float:
    """Return the push/pull interval for n members: `base_s` up to 32, plus one `base_s` for every doubling."""
    if n <= _SCALE_FROM:
        return base_s
    doublings = math.ceil(math.log2(n) - math.log2(_SCALE_FROM))
    return base_s * (doublings + 1)


def table(members: Members) -> tuple[NodeState, ...]:
    """Return all records as rows, dead ones included."""
    return tuple(
        NodeState(record.name, record.address, record.port, record.meta, record.incarnation, int(record.state), record.versions)
        for record in members
    )


def disagreement(ours: Iterable[NodeState], theirs: Iterable[NodeState]) -> str | None:
    """Return why two member lists have incompatible versions, or None.

    All living members must support every protocol and application version in use. Rows without six version bytes are ignored,
    as in the merge.
    """
    rows = [row for row in (*ours, *theirs) if len(row.versions) == VERSIONS_LENGTH]
    living = [row.versions for row in rows if row.state == State.ALIVE]
    # Each protocol has three version bytes: the lowest, the highest and the one in use.
    for what, start in (("protocol", 0), ("application protocol", 3)):
        low = max((versions[start] for versions in living), default=0)
        high = min((versions[start + 1] for versions in living), default=255)
        for row in rows:
            spoken = row.versions[start + 2]
            if not low <= spoken <= high:
                return f"{row.name} speaks {what} version {spoken}, the living members understand {low} to {high}"
    return None


def joining(received: PushPull) -> tuple[Member, ...]:
    """Return the living members of a received table as the application sees them, without the unreadable ones."""
    living = []
    for row in received.states:
        if row.state == State.ALIVE and len(row.address) in {4, 16}:
            profile, meta = read_mark(row.meta)
            address = Endpoint.of(row.address, row.port).address
            living.append(Member(row.name, address, row.port, meta, State.ALIVE, row.incarnation, profile))
    return tuple(living)


def merge(members: Members, received: PushPull, port_of: Callable[[int], int], now: float) -> list[Effect]:
    """Apply the rules of the member table to every row. `port_of` interprets the port of a row."""
    effects: list[Effect] = []
    for row in received.states:
        is_adopted = row.state == State.SUSPECT and members.adopts_suspect(row.name)
        if row.state == State.ALIVE or is_adopted:
            port = port_of(row.port)
            effects += members.alive(Alive(row.incarnation, row.name, row.address, port, row.meta, row.versions), now)
        if row.state == State.LEFT:
            effects += members.dead(Dead(row.incarnation, row.name, row.name), now)
        elif row.state in {State.DEAD, State.SUSPECT}:
            effects += members.suspect(Suspect(row.incarnation, row.name, members.own.name), now)
    return effects
