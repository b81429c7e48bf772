"""What a starting speaker finds in the kernel. Pure.

The speaker before it may have left forwarding rules, and the node may have connections whether or not it had rules.
"""

from __future__ import annotations

from collections.abc import Collection

from config.model import IPAddress
from speaker.steering.forwarding.routes import Hop


class Inheritance:
    """loading/loader.py fills it in."""

    def __init__(self) -> None:
        self.rules: Collection[Hop] = ()
        """The external IPs and the neighbors in the previous speaker's rules, for as long as those are in effect."""
        self.connections: set[IPAddress] | None = None
        """The external IPs with connections that no ring of this speaker covers; None until conntrack has been read.

        Those of this node's own Pods need no ring, but cannot be told apart if the CNI ignores the Node's Pod CIDRs.
        So these count only once there is a sign that clients from outside have come here.
        """

    def may_have_connections(self, address: IPAddress) -> bool:
        """Return whether this node may have connections to an IP from before the start."""
        return address in self.rules or self.connections is None or address in self.connections
