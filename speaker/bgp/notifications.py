"""Describes NOTIFICATION codes, for logs, Events, metrics and /status.

The names are those of the IANA registry "BGP Error Codes" and the RFCs cited below.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

CODES: Final[Mapping[int, str]] = MappingProxyType({
    1: "Message Header Error", 2: "OPEN Message Error", 3: "UPDATE Message Error", 4: "Hold Timer Expired",
    5: "Finite State Machine Error", 6: "Cease", 7: "ROUTE-REFRESH Message Error", 8: "Send Hold Timer Expired",
})  # fmt: skip
"""The names of the NOTIFICATION error codes (RFC 4271 section 4.5, RFC 7313 section 5, RFC 9687 section 3)."""

SUBCODES: Final[Mapping[tuple[int, int], tuple[str, str]]] = MappingProxyType({
    # RFC 4271 section 4.5
    (1, 1): ("Connection Not Synchronized", "the data received was not a BGP message"),
    (1, 2): ("Bad Message Length", ""),
    (1, 3): ("Bad Message Type", ""),
    (2, 1): ("Unsupported Version Number", ""),
    (2, 2): ("Bad Peer AS", "the configured peer ASN does not match"),
    (2, 3): ("Bad BGP Identifier", "the router ID is 0, or the same on both sides"),
    (2, 4): ("Unsupported Optional Parameter", ""),
    (2, 6): ("Unacceptable Hold Time", "the hold time is too short"),
    (2, 7): ("Unsupported Capability", "no common address family, or a required capability is missing"),
    (2, 11): ("Role Mismatch", "the router requires a BGP role, which is not supported"),
    (3, 1): ("Malformed Attribute List", ""),
    (3, 2): ("Unrecognized Well-known Attribute", ""),
    (3, 3): ("Missing Well-known Attribute", ""),
    (3, 4): ("Attribute Flags Error", ""),
    (3, 5): ("Attribute Length Error", ""),
    (3, 6): ("Invalid ORIGIN Attribute", ""),
    (3, 8): ("Invalid NEXT_HOP Attribute", ""),
    (3, 9): ("Optional Attribute Error", ""),
    (3, 10): ("Invalid Network Field", ""),
    (3, 11): ("Malformed AS_PATH", ""),
    # RFC 6608 section 3
    (5, 1): ("Receive Unexpected Message in OpenSent State", ""),
    (5, 2): ("Receive Unexpected Message in OpenConfirm State", ""),
    (5, 3): ("Receive Unexpected Message in Established State", ""),
    # RFC 4486 section 3, RFC 8538 section 3, RFC 9384 section 3
    (6, 1): ("Maximum Number of Prefixes Reached", "the router's prefix limit for this node is exceeded"),
    (6, 2): ("Administrative Shutdown", "the session was shut down by an administrator"),
    (6, 3): ("Peer De-configured", "the neighbor was removed or reconfigured"),
    (6, 4): ("Administrative Reset", "the session was reset by an administrator"),
    (6, 5): ("Connection Rejected", "the router does not currently accept this node as a neighbor"),
    (6, 6): ("Other Configuration Change", "the neighbor's configuration changed"),
    (6, 7): ("Connection Collision Resolution", "both sides connected at once; the other connection is kept"),
    (6, 8): ("Out of Resources", ""),
    (6, 9): ("Hard Reset", "graceful restart does not apply, so routes are dropped"),
    (6, 10): ("BFD Down", "BFD detected a path failure"),
    # RFC 7313 section 5
    (7, 1): ("Invalid Message Length", ""),
})  # fmt: skip
"""(code, subcode) → its name, and an explanation where the name is not enough."""


def meaning(code: int, subcode: int) -> str:
    """Describe a NOTIFICATION, for example `UPDATE Message Error, Malformed AS_PATH (3/11)`."""
    text = CODES.get(code, "unknown error")
    subcode_name, explanation = SUBCODES.get((code, subcode), ("", ""))
    if subcode_name:
        text += f", {subcode_name}"
    text += f" ({code}/{subcode})"
    if explanation:
        text += f": {explanation}"
    return text
