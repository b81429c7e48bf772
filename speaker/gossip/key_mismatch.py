"""Detects live speakers that share no memberlist key with this one.

To memberlist such a speaker looks dead, so both sides elect an owner for every IP. Unlike a dead one, it accepts connections
and replies with data that no key decrypts (memberlist's KeyRefused). A speaker is forgotten when a later join attempt ends
differently or its Pod disappears.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from config.model import IPAddress, NodeName

REMEDY = (
    "mount the same Secret in all speakers (key secretkey, "
    "--ml-secret-key-path) and restart those started before it last changed"
)


class KeyMismatches:
    """Tracks the running speakers that share no memberlist encryption key with this one."""

    def __init__(self, me: NodeName) -> None:
        self._me = me
        self._refused: set[IPAddress] = set()  # The running join attempts that got an undecryptable reply.
        self._nodes: dict[IPAddress, NodeName] = {}  # The speakers with another key, by Pod IP.
        self._reported: frozenset[NodeName] = frozenset()

    @property
    def count(self) -> int:
        """The number of speakers that share no encryption key with this one."""
        return len(self._nodes)

    def refused(self, address: IPAddress) -> None:
        """Record that the reply to a join attempt could not be decrypted."""
        self._refused.add(address)

    def ended(self, address: IPAddress, others: Mapping[IPAddress, NodeName]) -> bool:
        """Record the end of a join attempt; return whether it found a key mismatch."""
        self._nodes.pop(address, None)
        refused = address in self._refused and address in others
        self._refused.discard(address)
        if refused:
            self._nodes[address] = others[address]
        return refused

    def listed(self, others: Mapping[IPAddress, NodeName]) -> None:
        """Forget the speakers whose Pods are no longer listed."""
        self._nodes = {address: node for address, node in self._nodes.items() if others.get(address) == node}

    def minority(self, members: AbstractSet[NodeName]) -> frozenset[NodeName]:
        """Return the nodes to warn about for having the wrong memberlist key: the smaller side, so that both sides agree.

        A speaker on that side names only itself.
        """
        mismatched = frozenset(self._nodes.values())
        if not mismatched:
            return mismatched
        # Of equal sides, the one with the first name counts as larger.
        ours_is_larger = (len(members), min(mismatched)) > (len(mismatched), min(members))
        return mismatched if ours_is_larger else frozenset({self._me})

    def take_unreported(self, members: AbstractSet[NodeName]) -> tuple[NodeName, ...]:
        """Return the nodes with the wrong memberlist key that have not been reported yet.

        Call it when no join attempt is running.
        """
        minority = self.minority(members)
        unreported = minority - self._reported
        self._reported = minority
        return tuple(sorted(unreported))


def mismatch_message(node: NodeName) -> str:
    """Return the warning that a node's speaker has another memberlist key, with the remedy."""
    return (
        f"the speaker on node {node} shares no memberlist key with the others, so two nodes may announce the same IP; {REMEDY}"
    )
