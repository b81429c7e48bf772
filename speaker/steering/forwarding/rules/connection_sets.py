"""The nftables sets in which the rules remember this node's own connections, and the rules that fill and read them.

The forwarding rules act before conntrack, so they cannot ask it. Instead they keep each connection's *fingerprint*, a hash of
its addresses and ports. The client's packets move it from set to set:

    packet                      the fingerprint is then in
    SYN                         opening
    the next ones               open
    FIN or RST, and any later   closing, and for one more second in open
    any UDP datagram            open

There are three sets so that neither a SYN flood nor connections that have ended take the room of open ones.
A fourth, `unclaimed`, notes packets that no node has recognised, so that an expired connection can be recorded again.
"""

from __future__ import annotations

from typing import Final

from metallb_py.kernel.netfilter.flows import Flow
from speaker.steering.forwarding.model.draining import DIRECT_RETURN_IDLE_S, IDLE_S
from speaker.steering.forwarding.model.next_hops import Policy
from speaker.steering.forwarding.rules.families import SYN, FamilySyntax
from speaker.steering.forwarding.rules.next_hop_rules import UNCLAIMED_TTL
from speaker.steering.forwarding.rules.table import fingerprint_set

SHORT_IDLE_S: Final = 120
"""The idle timeout of UDP flows, and of TCP connections that are opening or closing."""
LINGER_MS: Final = 1000
"""How long a closing connection counts as open after each packet. Later, another node's connection may reuse its ports."""

FLOWS_MAX: Final = 1 << 20
SWEEP_S: Final = 5
"""How often the kernel walks through a large set; its default is every second.

An element stops matching when it expires or is deleted, but takes room until the next sweep. So this must not be much longer.
"""
_CONNECTION_SETS: Final = ("open", "opening", "closing")
_CLOSING_STATES: Final = frozenset({"FIN_WAIT", "CLOSE_WAIT", "LAST_ACK"})
"""conntrack's names for the TCP states after a FIN."""


def declarations() -> dict[str, str]:
    """Return the declaration of each set that recording_rules() uses."""
    large_set = f"{fingerprint_set(FLOWS_MAX, SHORT_IDLE_S)}; gc-interval {SWEEP_S}s"
    return {"unclaimed": fingerprint_set(1 << 16, IDLE_S), **dict.fromkeys(_CONNECTION_SETS, large_set)}


def recording_rules(family: FamilySyntax, policy: Policy) -> tuple[str, ...]:
    """Return the rules that keep the sets up to date. They see the packets that stay on this node."""
    # `tcp` and `udp` are expressions for a packet's fingerprint. So "{tcp} @open" matches if it is in the set `open`.
    tcp = family.fingerprint("tcp")
    udp = family.fingerprint("udp")
    keep_open = f"update @open {{ {tcp} timeout {_idle_s(policy)}s }}"
    linger = f"update @open {{ {tcp} timeout {LINGER_MS}ms }}"
    unclaimed = f"{family.ttl} <= {UNCLAIMED_TTL}"  # The packet has been to all nodes that may have its connection.
    is_fin_or_rst = "tcp flags & (fin | rst) != 0"
    not_opening = f"delete @opening {{ {tcp} }}"
    keep_closing = f"update @closing {{ {tcp} }}"
    return (
        f"meta l4proto udp update @open {{ {udp} timeout {SHORT_IDLE_S}s }}",
        "meta l4proto != tcp accept",
        # A connection begins.
        _forget_on_port_reuse(tcp),
        f"{SYN} update @opening {{ {tcp} }} accept",
        # It ends, and enters `closing`. It also lingers in `open` for a moment after each packet, so that the rest of
        # its shutdown stays on this node without a trip to the other nodes.
        f"{is_fin_or_rst} {tcp} @open {linger}",
        f"{is_fin_or_rst} {not_opening} {keep_closing} accept",
        f"{tcp} @closing {keep_closing} {linger} accept",
        # It goes on.
        f"{tcp} @opening {keep_open} {not_opening} accept",
        f"{tcp} @open {keep_open} accept",
        # No node has recognised it, as after a long idle time. A second packet shows that this node
        # has not reset the connection but serves it, so the connection is recorded again.
        f"{unclaimed} {tcp} @unclaimed {keep_open} delete @unclaimed {{ {tcp} }} accept",
        f"{unclaimed} update @unclaimed {{ {tcp} }}",
    )


def keep_own_connections(family: FamilySyntax, protocol: str, *, quoted: bool) -> list[str]:
    """Return the rules that keep the packets of this node's connections. next_hop_rules.py decides about closing ones.

    With `quoted`, the rules are for ICMP errors, and read the packet header that the error quotes.
    """
    fingerprint = family.fingerprint(protocol, quoted=quoted)
    if protocol == "udp":
        return [f"{fingerprint} @open accept"]
    if quoted:
        return [f"{fingerprint} @{name} accept" for name in _CONNECTION_SETS]
    return [_forget_on_port_reuse(fingerprint), f"{fingerprint} @open accept", f"{fingerprint} @opening accept"]


def _forget_on_port_reuse(fingerprint: str) -> str:
    """Return the rule that forgets a closed connection when a new one has its ports."""
    return f"{SYN} {fingerprint} @closing delete @closing {{ {fingerprint} }} delete @open {{ {fingerprint} }}"


def element(flow: Flow, policy: Policy) -> tuple[str, str]:
    """Return the name of the nftables set, and the element to add, for a connection that was read from conntrack."""
    if flow.opening:
        name = "opening"
    elif flow.state in _CLOSING_STATES:
        name = "closing"
    else:
        name = "open"
    timeout_s = _idle_s(policy) if name == "open" and flow.protocol == "tcp" else SHORT_IDLE_S
    return name, f"{flow.fingerprint} timeout {timeout_s}s"


def fingerprint_in(set_element: str) -> int:
    """Return the fingerprint in a result of element(), which is much faster than hashing the flow again."""
    number, _, _ = set_element.partition(" ")
    return int(number)


def _idle_s(policy: Policy) -> int:
    """Return how long an open TCP connection stays in the set without packets."""
    return DIRECT_RETURN_IDLE_S if policy.has_shares else IDLE_S
