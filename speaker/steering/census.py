"""The memberlist messages by which speakers learn which nodes still have connections to an IP. Pure."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

import msgspec

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL


class Query(msgspec.Struct, frozen=True, tag_field="kind", tag="lb.metallb-py.io/connections-query/v1"):
    """`node` asks about these IPs. Unless it is `joining`, it has loaded its rules for them.

    Speakers without traffic steering do not answer. Release 0.4 names no IPs.
    """

    node: NodeName
    addresses: tuple[str, ...] = ()
    joining: bool = False


class Answer(msgspec.Struct, frozen=True, tag_field="kind", tag="lb.metallb-py.io/connections/v1"):
    """The open connections through `node` to each IP that it has given up, and in hexadecimal the buckets that it holds or drains.

    A draining node also sends it unasked. `others` share a ring with it. Release 0.4 sends only the connections.
    """

    node: NodeName
    connections: dict[str, int]
    buckets: dict[str, str] | None = None
    others: tuple[NodeName, ...] = ()

    def masks(self) -> dict[IPAddress, int]:
        """Return `buckets`, parsed."""
        return {ip_address(ip): int(mask, 16) & ALL for ip, mask in (self.buckets or {}).items()}


_DECODER: Final = msgspec.json.Decoder(Query | Answer)


def decode(payload: bytes) -> Query | Answer | None:
    """Return the message; None for one of another kind, or a malformed one."""
    try:
        message: Query | Answer = _DECODER.decode(payload)
        for ip in message.addresses if isinstance(message, Query) else (*message.connections, *message.masks()):
            ip_address(ip)
    except (msgspec.DecodeError, ValueError):
        return None
    return message
