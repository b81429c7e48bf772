"""The speaker's table of members. membership.py feeds it, and everything else in the speaker reads it."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from config.model import NodeName
from memberlist import effects
from memberlist.effects import Member, MemberEvent


class MemberView:
    """The members as the agent reports them."""

    def __init__(self, me: NodeName) -> None:
        self.me = me
        self.others: dict[NodeName, Member] = {}
        """The other members, including suspected ones. Always the same object."""
        self.suspected_at: dict[NodeName, float] = {}
        self.died: Mapping[NodeName, float] = MappingProxyType({})
        """The dead members' times of death. Replaced, never mutated."""
        self._foreign: set[NodeName] = set()
        self._names: frozenset[NodeName] | None = None

    def reset(self) -> None:
        """Forget all other members, for a new agent."""
        self.others.clear()
        self.suspected_at.clear()
        self._foreign.clear()
        self._names = None

    def __contains__(self, name: object) -> bool:
        return name == self.me or name in self.others

    @property
    def names(self) -> frozenset[NodeName]:
        """The names of all members, including this one; a new object after each change."""
        if self._names is None:
            self._names = frozenset((self.me, *self.others))
        return self._names

    @property
    def all_ours(self) -> bool:
        """Whether every member runs metallb-py."""
        return not self._foreign

    def handle(self, event: MemberEvent, now: float) -> bool:
        """Follow a memberlist event; return whether `names` or `all_ours` has changed."""
        before = len(self.others), self.all_ours
        match event:
            case effects.Joined(member=member) | effects.Updated(member=member):
                name = NodeName(member.name)
                self.others[name] = member
                if member.profile:
                    self._foreign.discard(name)
                else:
                    self._foreign.add(name)
                if name in self.died:
                    self.died = MappingProxyType({node: at for node, at in self.died.items() if node != name})
            case effects.Suspected(member=member):
                self.suspected_at.setdefault(NodeName(member.name), now)
            case effects.Refuted(member=member):
                self.suspected_at.pop(NodeName(member.name), None)
            case effects.Left(member=member, cause=cause):
                name = NodeName(member.name)
                self.others.pop(name, None)
                self.suspected_at.pop(name, None)
                self._foreign.discard(name)
                if cause is effects.Cause.FAILED:
                    self.died = MappingProxyType({**self.died, name: now})
        changed = before != (len(self.others), self.all_ours)
        if changed:
            self._names = None
        return changed
