"""The nftables expressions that read a packet's fields, for IPv4 and IPv6, so that one renderer serves both.

Some fields have no name in nftables, and are read by offset. For example, `@nh,120,8` means 8 bits at bit 120 of the network
header, which is the last byte of an IPv4 source address. `@th` is the transport header.
"""

from __future__ import annotations

from typing import Final

import msgspec

from metallb_py.kernel.netfilter.flows import MODULUS, PROTOCOLS

SYN: Final = "tcp flags & (syn | ack) == syn"
CLIENT_PORT_BYTE: Final = "@th,8,8"
"""The last byte of the source port, which is a TCP connection's hash bucket."""


class FamilySyntax(msgspec.Struct, frozen=True):
    """The expressions that differ between IPv4 and IPv6. The `quoted` ones read the header that an ICMP error quotes."""

    ip: str
    ttl: str
    client_byte: str
    """The last byte of the source IP, which is the hash bucket for UDP and with session affinity."""
    first_fragment: str
    later_fragment: str
    fragment_id: str
    error: str
    """Matches an ICMP error."""
    quoted_protocol: str
    quoted_flow: str
    """The quoted packet is a reply, so this swaps its source and destination to get the client's fingerprint."""
    quoted_client_byte: str
    quoted_port_byte: str
    quoted_service_port: str

    def fingerprint(self, protocol: str, *, quoted: bool = False) -> str:
        """Return the nftables expression that hashes a packet's addresses and ports into its key in the connection sets."""
        flow = self.quoted_flow if quoted else f"{self.ip} saddr . {self.ip} daddr . th sport . th dport"
        return f"jhash {flow} mod {MODULUS} seed {PROTOCOLS[protocol]}"


FAMILIES: Final = {
    4: FamilySyntax(
        ip="ip",
        ttl="ip ttl",
        client_byte="@nh,120,8",
        first_fragment="ip frag-off & 0x3fff == 0x2000",
        later_fragment="ip frag-off & 0x1fff != 0",
        fragment_id="ip id",
        error="icmp type { destination-unreachable, time-exceeded, parameter-problem }",
        quoted_protocol="@th,136,8",
        quoted_flow="@th,192,32 . @th,160,32 . @th,240,16 . @th,224,16",
        quoted_client_byte="@th,216,8",
        quoted_port_byte="@th,248,8",
        quoted_service_port="@th,224,16",
    ),
    6: FamilySyntax(
        ip="ip6",
        ttl="ip6 hoplimit",
        client_byte="@nh,184,8",
        first_fragment="frag frag-off 0",
        later_fragment="frag frag-off != 0",
        fragment_id="frag id",
        error="icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, parameter-problem }",
        quoted_protocol="@th,112,8",
        quoted_flow="@th,256,128 . @th,128,128 . @th,400,16 . @th,384,16",
        quoted_client_byte="@th,376,8",
        quoted_port_byte="@th,408,8",
        quoted_service_port="@th,384,16",
    ),
}
