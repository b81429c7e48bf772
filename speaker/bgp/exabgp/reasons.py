"""ExaBGP's texts for why a session is down, and what they mean."""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from speaker.bgp.notifications import meaning

NO_EXABGP: Final = "ExaBGP failed"
"""The prefix of a down reason caused by ExaBGP rather than the router."""
CLOSED: Final = "closing connection"
"""The router closed the connection."""
OPEN_TIMEOUTS: Final = frozenset({"notification sent (5,1)", "notification sent (5,2)"})
"""The router was silent for too long while the session opened."""
OWN_ASN_REJECTED: Final = "notification received (2,2)"
PREFIX_LIMIT: Final = "notification received (6,1)"
CEASE_RECEIVED: Final = "notification received (6,"
"""The prefix of the reasons with which a router ends a session on purpose."""
OWN_HOLD_TIMER: Final = "notification sent (4,0)"

# The reasons that dialing.py adds.
UNANSWERED: Final = "the router no longer answers on this connection"
NO_OPEN: Final = "the router accepts the connection, but has not answered this node's OPEN"
HELD_BY_OTHER: Final = (
    "another program on this node, such as the CNI or frr-k8s, has a session with this router from the same address; "
    "end that session, or set another sourceAddress"
)

SILENCES: Final = frozenset({OWN_HOLD_TIMER, UNANSWERED})
"""This node gave a connection up because the router had fallen silent. That is a symptom, and no cause."""

_OWN_DECISIONS: Final = ("stop, message", "graceful restarted negotiated", "notification sent (6,")
_NOTIFICATION_REASON: Final = re.compile(r"notification (sent|received) \((\d+),(\d+)\)")
_OTHER_REASONS: Final[Mapping[str, str]] = MappingProxyType(
    {
        CLOSED: "the connection was closed without a NOTIFICATION",
        (
            "graceful restarted negotiated, closing without sending any notification"
        ): "closed by this node for a graceful restart; the router keeps the routes",
        "stop, message [removed]": "this node removed the peer",
        "stop, message [shutting down]": "ExaBGP was stopped",
    }
)


def describe_down_reason(reason: str) -> str:
    """Describe why a session ended; `reason` is ExaBGP's text."""
    matched = _NOTIFICATION_REASON.fullmatch(reason)
    if matched is None:
        return _OTHER_REASONS.get(reason, reason) or "unknown reason"
    direction, code, subcode = matched.groups()
    sender = "the router" if direction == "received" else "this node"
    return f"{sender} sent NOTIFICATION {meaning(int(code), int(subcode))}"


def is_rejection(reason: str) -> bool:
    """Return whether either side ended the session with a NOTIFICATION, other than for the router's silence."""
    return _NOTIFICATION_REASON.fullmatch(reason) is not None and reason not in OPEN_TIMEOUTS | SILENCES


def is_own_decision(reason: str) -> bool:
    """Return whether this node ended a session on purpose, as for a changed BGPPeer. A replaced session has no reason."""
    return not reason or reason.startswith(_OWN_DECISIONS)
