"""What both state machines know about the other hosts. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

import msgspec

from config.model import NodeName


class Presence(msgspec.Struct, frozen=True):
    """The other memberlist `members`; of those that are suspected or gone (`missing`), whose host is `answering` or `silent`.

    A host whose probes are blocked is in neither. A node is `alone` if it hears no other host. If it hears no client either,
    it is `cut_off`, and the others' silence proves nothing.
    """

    members: AbstractSet[NodeName] = frozenset()
    missing: AbstractSet[NodeName] = frozenset()
    answering: AbstractSet[NodeName] = frozenset()
    silent: Mapping[NodeName, float] = {}
    """With the time at which each was found so."""
    alone: bool = False
    cut_off: bool = False
