"""Fills an nftables chain with iptables' target TEE, which does what `dup` does. Only netlink can write that."""

from __future__ import annotations

import struct
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.netfilter.ruleset import FAMILIES, Kind, Tee
from metallb_py.kernel.netlink.client import (
    NLM_F_ACK,
    NLM_F_CREATE,
    NLM_F_REQUEST,
    attribute,
    c_string,
    connect,
    nested,
    pack,
    replies,
)

# linux/netfilter/nfnetlink.h, nf_tables.h and nf_tables_compat.h.
NETLINK_NETFILTER: Final = 12
_BATCH_BEGIN, _BATCH_END, _NEW_RULE, _DELETE_RULE = 0x10, 0x11, 0xA06, 0xA08
_NFTABLES: Final = struct.pack("!2xH", 10)
_APPEND: Final = 0x800
_TABLE, _CHAIN, _EXPRESSIONS = 1, 2, 4
_REGISTER: Final = (1).to_bytes(4)
_META_PRIORITY: Final = (2).to_bytes(4)


def fill(kind: Kind, tee: Tee) -> None:
    """Replace the rules of the chain in one transaction. Raise OSError if the kernel refuses."""
    chain = (
        struct.pack("B3x", FAMILIES[kind.family])
        + attribute(_TABLE, c_string(kind.name))
        + attribute(_CHAIN, c_string(tee.chain))
    )
    changes = [(_DELETE_RULE, 0, chain)]
    for priority, gateway in tee.gateways.items():
        rule = nested(_EXPRESSIONS, _copy_if(priority, gateway, tee.device))
        changes.append((_NEW_RULE, NLM_F_CREATE | _APPEND, chain + rule))
    messages = [pack(_BATCH_BEGIN, NLM_F_REQUEST, _NFTABLES)]
    for number, (verb, flags, payload) in enumerate(changes, 1):
        messages.append(pack(verb, NLM_F_REQUEST | flags | (NLM_F_ACK if number == len(changes) else 0), payload))
    messages.append(pack(_BATCH_END, NLM_F_REQUEST, _NFTABLES))
    with connect(NETLINK_NETFILTER) as netlink:
        netlink.send(b"".join(messages))
        list(replies(netlink))


def _copy_if(priority: int, gateway: IPAddress, device: str) -> bytes:
    """Return the expressions of a rule that copies the packets with this `meta priority` to a gateway."""
    load = attribute(1, _REGISTER) + attribute(2, _META_PRIORITY)
    is_equal = attribute(1, _REGISTER) + attribute(2, bytes(4)) + nested(3, attribute(1, struct.pack("=I", priority)))
    settings = struct.pack("16s16s8x", gateway.packed, device.encode())  # struct xt_tee_tginfo
    target = attribute(1, c_string("TEE")) + attribute(2, (1).to_bytes(4)) + attribute(3, settings)
    expressions = (("meta", load), ("cmp", is_equal), ("target", target))
    return b"".join(nested(1, attribute(1, c_string(name)) + nested(2, data)) for name, data in expressions)
