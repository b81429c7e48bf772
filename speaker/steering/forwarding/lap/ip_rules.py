"""Renders the part of the lap's table that depends on a packet's IP: its shares, and the node to ask first. Pure.

IPs with equal histories use one chain, and equal maps of buckets exist once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import cache
from hashlib import shake_128
from typing import Final

import msgspec

from config.model import IPAddress, NodeName
from metallb_py.kernel.netfilter.flows import jhash
from metallb_py.kernel.netfilter.ruleset import Ruleset
from speaker.decide.buckets import BUCKETS
from speaker.steering.forwarding.lap.ips import ByBucket, History
from speaker.steering.forwarding.tunnel.messages import Message
from speaker.steering.forwarding.tunnel.syntax import HAS_PORTS, NODE, SYN, TCP, UDP, Syntax, hash_of

_PORT_BYTE: Final = "@th,8,8"
"""The last byte of the source port."""


class _BucketMap(msgspec.Struct, frozen=True):
    """The ID of each bucket's node, or 0. Its elements are computed only if the loaded table lacks a map of this name."""

    ids: tuple[int, ...]

    @property
    def name(self) -> str:
        return f"buckets-{shake_128(repr(self.ids).encode()).hexdigest(8)}"

    def __iter__(self) -> Iterator[str]:
        return (f"{key} : {node}" for key, node in zip(_bucket_keys(), self.ids, strict=True))


@cache
def _bucket_keys() -> list[int]:
    """Return the hash of each bucket's byte, which only widens it to the 32 bits of NODE."""
    return [jhash(bytes([bucket]), 1) for bucket in range(BUCKETS)]


def render(histories: Mapping[IPAddress, History], ids: Mapping[NodeName, int], syntax: Syntax) -> Ruleset:
    """Return the chain `by-ip`, and all that it leads to. `ids` has the other nodes."""
    alike: dict[History, list[IPAddress]] = defaultdict(list)
    for address, history in histories.items():
        if address.max_prefixlen == syntax.bits:
            alike[history].append(address)

    bucket_maps: dict[str, _BucketMap] = {}

    def look_up(nodes: ByBucket) -> str:
        bucket_map = _BucketMap(tuple(ids.get(node, 0) for node in nodes))
        name = bucket_map.name
        bucket_maps[name] = bucket_map
        return f"{NODE} set {NODE} map @{name}"

    chains = {
        "bucket-by-port": [f"{NODE} set {hash_of(syntax.client_byte)}", f"{TCP} {NODE} set {hash_of(_PORT_BYTE)}"],
        "bucket-by-client": [f"{NODE} set {hash_of(syntax.client_byte)}"],
    }
    # A verdict map would be simpler, but nft 0.9.8 crashes when it lists one.
    chains["by-ip"] = [f"{NODE} set 0", f"{NODE} set {syntax.ip} daddr map @ips", f"{NODE} 0 accept"]
    numbers = []
    for number, (history, addresses) in enumerate(alike.items(), 1):
        to_bucket = "jump bucket-by-client" if history.by_client else "jump bucket-by-port"
        rules = [f"{syntax.icmp_error} goto search", "meta l4proto != { tcp, udp } goto keep"]
        if history.servers:
            rules += [to_bucket, f"{syntax.ttl} != {Message.SERVE_LAST} {look_up(history.servers)} jump serve"]
        rules.append("jump unless-settled")
        if len(history.previous) == BUCKETS:
            rules += [to_bucket, f"{look_up(history.previous)} goto hint"]
        elif history.previous:
            rules.append(f"{NODE} set {ids.get(history.previous[0], 0)} goto hint")
        chains[f"ip-{number}"] = [*rules, "goto search"]
        chains["by-ip"].append(f"{NODE} {number} goto ip-{number}")
        numbers += [f"{address} : {number}" for address in addresses]

    is_settled = f"{hash_of(f'{syntax.ip} daddr')} != @unsettled"
    chains["unless-settled"] = [
        f"{HAS_PORTS} {NODE} set {syntax.flow} map @found goto remembered",
        f"{UDP} {is_settled} goto keep",
        f"{SYN} {is_settled} goto keep",
    ]
    maps = {"ips": f"typeof {syntax.ip} daddr : {NODE}", **dict.fromkeys(bucket_maps, f"typeof {NODE} : {NODE}")}
    return Ruleset(chains, maps=maps, elements={"ips": numbers, **bucket_maps}, constant=bucket_maps.keys())
