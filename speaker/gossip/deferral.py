"""Tracks the "unreached" speakers: those that are not members, but may be announcing the same IPs as this one. Pure.

While there are any, this speaker defers to them: it announces an IP only if no other node answers
a probe for it (admission/split_brain.py). That happens in two cases:

* It gave up waiting to join them, as when a firewall blocks the memberlist port.
* Its node has lost the address that memberlist used, so the others have probably taken over its IPs.
"""

from __future__ import annotations

from config.model import NodeName


class Deferral:
    """Tracks the speakers that this one has not joined yet, and which of them may be announcing its IPs."""

    def __init__(self) -> None:
        self.still_to_join: frozenset[NodeName] = frozenset()
        """The speakers that are expected to become members.

        A speaker drops out for good once it is a member. If it fails later, memberlist notices.
        """
        self.unreached: frozenset[NodeName] = frozenset()
        """Those of `still_to_join` that still have a Pod, and are not presumed dead."""
        self.address_problem = ""
        """A message, if the loss of this node's address is why speakers are `unreached`; otherwise empty."""

    def expect(self, nodes: frozenset[NodeName]) -> None:
        """Add nodes whose speakers this one should find in the memberlist cluster."""
        self.still_to_join |= nodes

    def update(self, members: frozenset[NodeName], nodes_with_pods: frozenset[NodeName], *, other_key_seen: bool) -> bool:
        """Recompute the running speakers that this one could not join, and return whether they have changed."""
        self.still_to_join -= members
        unreached = self.still_to_join & nodes_with_pods
        # A dead node's Pod stays listed, and deferring to it would delay every failover. So a minority
        # is presumed dead, unless a response with another memberlist key proves that one of them is alive.
        presumed_dead = len(members) > len(unreached) and not other_key_seen
        if presumed_dead:
            unreached = frozenset()
        if unreached == self.unreached:
            return False
        self.unreached = unreached
        if not unreached:
            self.address_problem = ""
        return True
