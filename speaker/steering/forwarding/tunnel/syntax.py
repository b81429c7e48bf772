"""The nftables expressions that the rules of the tunnel and of the lap share, for IPv4 and IPv6."""

from __future__ import annotations

from typing import Final

import msgspec

from metallb_py.kernel.netfilter.flows import MODULUS
from speaker.steering.forwarding.tunnel.messages import Message

NODE: Final = "meta priority"
"""The variable for the ID of the node to which a packet goes next. nftables has none, and the mark belongs to the CNI."""
SYN: Final = "tcp flags & (syn | ack) == syn"
TCP: Final = "meta l4proto tcp"
UDP: Final = "meta l4proto udp"
HAS_PORTS: Final = "meta l4proto { tcp, udp }"


class Syntax(msgspec.Struct, frozen=True):
    """The expressions that differ between IPv4 and IPv6."""

    ip: str
    ttl: str
    bits: int
    icmp_error: str

    @property
    def flow(self) -> str:
        """The hash of a packet's addresses and ports. A collision only costs a lap."""
        return hash_of(f"{self.ip} saddr . {self.ip} daddr . th sport . th dport")

    @property
    def client_byte(self) -> str:
        """The last byte of the source IP."""
        return "@nh,120,8" if self.bits == 32 else "@nh,184,8"

    def as_message(self, message: Message) -> str:
        """Return the statement that makes a packet arrive as this message. Sending it takes one off its TTL."""
        return f"{self.ttl} set {message + 1}"


def hash_of(key: str) -> str:
    """Return the expression for a key's 32-bit hash."""
    return f"jhash {key} mod {MODULUS} seed 1"


SYNTAX: Final = {
    4: Syntax("ip", "ip ttl", 32, "icmp type { destination-unreachable, time-exceeded, parameter-problem }"),
    6: Syntax(
        "ip6", "ip6 hoplimit", 128, "icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, parameter-problem }"
    ),
}
