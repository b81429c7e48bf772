"""The lap's messages. Each is a client's packet, whose TTL says what the receiving node is to do with it."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

FROM_CLIENT: Final = 20
"""A packet with a lower TTL starts no lap. So none that has ended its lap can begin another."""


class Message(IntEnum):
    """The TTL with which a packet arrives from another node."""

    # The tunnel delivers these on the clients' interface, because they may stay.
    SERVE = 19
    """It is in your share of direct server return. If you disagree, pass it on as SERVE_LAST."""
    SERVE_LAST = 18
    """Be its hub."""
    DIRECT = 17
    """You had its connection. Serve it, or else answer NOT_THERE."""
    KEEP = 16
    """Its lap is over. Treat it as if the client had sent it to you."""

    # These never stay, and so remain on the tunnel's device. Between namespaces, the fourth redirect would drop a packet.
    HINT = 15
    """You had its IP before. Answer FOUND or NOT_THERE."""
    ASK = 14
    """Answer FOUND or MISSED."""
    ASK_LAST = 13
    """Answer FOUND or KEEP."""
    MISSED = 12
    """Ask the next node."""
    NOT_THERE = 11
    """Ask all nodes, from the first."""
    FOUND = 10
    """I have its connection. Remember that, and send it back as KEEP."""

    # A test of the tunnel goes to and fro twice, and loses one TTL on each way.
    TEST = 7
    TEST_PASSED = 5
    """From here on, it has passed the rules and the outgoing firewall of both nodes."""
    TEST_ENDED = 4
