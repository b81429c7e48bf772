"""Chooses the neighbors in ExaBGP's configuration: all except those that BFD blocks.

Leaving a neighbor out ends its session. Even if the block is lifted at once, the neighbor returns
only after ExaBGP has loaded a configuration without it, so that the old session really ends.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from speaker.bgp.model import Neighbor, NeighborKey


class ActiveNeighbors:
    """The BGP neighbors to configure in ExaBGP: the wanted ones, minus those that BFD blocks.

    Takes its input from want(), block() and applied(); supervisor.py loads the resulting `neighbors`.
    """

    def __init__(self) -> None:
        self._wanted: tuple[Neighbor, ...] = ()
        self.blocked: frozenset[NeighborKey] = frozenset()
        """The sessions that BFD blocks."""
        self._loaded: frozenset[NeighborKey] = frozenset()
        """The sessions in the configuration that ExaBGP runs with."""
        self._awaiting_removal: frozenset[NeighborKey] = frozenset()
        """The loaded sessions that BFD has blocked, even if it has lifted the block since."""

    @property
    def neighbors(self) -> tuple[Neighbor, ...]:
        """The neighbors that ExaBGP's configuration should contain now."""
        excluded = self.blocked | self._awaiting_removal
        return tuple(neighbor for neighbor in self._wanted if neighbor.key not in excluded)

    def want(self, neighbors: Iterable[Neighbor]) -> None:
        """Set the BGP neighbors that should be configured."""
        self._wanted = tuple(neighbors)

    def block(self, keys: Collection[NeighborKey]) -> None:
        """Set the BGP sessions to keep down because BFD has failed."""
        self.blocked = frozenset(keys)
        self._awaiting_removal |= self.blocked & self._loaded

    def applied(self, neighbors: Collection[Neighbor]) -> None:
        """Record which neighbors ExaBGP has loaded."""
        self._loaded = frozenset(neighbor.key for neighbor in neighbors)
        self._awaiting_removal &= self._loaded
