"""The two memberlist messages by which speakers learn which nodes have connections to an IP.

An IP's connections hash into buckets. A node that has lost a bucket "drains" it: it still serves its open connections.
A RingQuery is sent in three situations, and the recipient replies with a RingAnswer:

    join query   the sender takes buckets over, and loads no rules until it knows who has connections in them
    survey       a join query to every speaker, because the sender has just started
    poll         the sender's rules are loaded, and it asks periodically whether the recipient still drains

Example: b takes an IP over from a, and sends a join query. a answers "all buckets; c drains too", so b also queries c.

A rollout mixes two releases, so fields may only be added. IPs are strings, and bucket sets are hexadecimal masks.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property, lru_cache
from ipaddress import ip_address

import msgspec

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL, BucketSet


class RingQuery(msgspec.Struct, frozen=True, dict=True, tag_field="kind", tag="lb.metallb-py.io/connections-query/v1"):
    """A query from `node`: in which hash buckets of these IPs does the recipient have connections?"""

    node: NodeName
    addresses: tuple[str, ...] = ()
    joining: bool = False
    """True in a join query or a survey, and False in a poll."""
    buckets: dict[str, str] = {}
    """In a poll, the buckets for which the sender's rules are loaded. An IP is left out if that is all of them."""
    survey: bool = False
    """Whether the sender has just started and asks every speaker. Otherwise it has a reason to expect connections here."""
    waiting: bool = False
    """Whether the sender has won the IPs, is slow to load their rules, and asks the recipient to go on answering for them."""

    @property
    def is_poll(self) -> bool:
        """Whether this is a periodic poll of a draining node, rather than a query that the sender's rules wait for."""
        return not self.joining

    @cached_property
    def buckets_by_ip(self) -> dict[IPAddress, BucketSet]:
        """The hash buckets for which the sender has loaded rules, for each queried IP; all of them if it lists none."""
        listed = _parse(self.buckets)
        return {ip: listed.get(ip, ALL) for ip in map(_parse_ip, self.addresses)}


class RingAnswer(msgspec.Struct, frozen=True, dict=True, tag_field="kind", tag="lb.metallb-py.io/connections/v1"):
    """A report of the hash buckets in which `node` may have connections to each IP. A draining node also sends it unasked."""

    node: NodeName
    connections: dict[str, int]
    """For each IP, how many old connections the sender still serves. The number is shown to the operator."""
    buckets: dict[str, str]
    """For each IP, the buckets that the sender holds or drains."""
    others: tuple[NodeName, ...] = ()
    """The further nodes with connections in those buckets. The recipient queries them next."""
    absent: dict[NodeName, dict[str, str]] = {}
    """The buckets of those `others` that have no speaker to answer for them."""
    still_answered: tuple[str, ...] = ()
    """After a query that is `waiting`, the IPs for which the sender goes on answering ARP and NDP."""

    @cached_property
    def buckets_by_ip(self) -> dict[IPAddress, BucketSet]:
        """The hash buckets in which the sender may have connections, for each IP."""
        return _parse(self.buckets)

    @property
    def still_answered_ips(self) -> list[IPAddress]:
        """The IPs of `still_answered`."""
        return [_parse_ip(text) for text in self.still_answered]

    @cached_property
    def absent_buckets(self) -> dict[NodeName, dict[IPAddress, BucketSet]]:
        """The hash buckets in which nodes without a running speaker still have connections, by node and IP."""
        return {node: _parse(buckets) for node, buckets in self.absent.items()}


type Message = RingQuery | RingAnswer
type Outbox = list[tuple[NodeName, Message]]
"""Messages, each with its recipient."""


def as_text(buckets_by_ip: Mapping[IPAddress, BucketSet]) -> dict[str, str]:
    """Encode each IP's set of hash buckets for a message, as a hexadecimal bit mask."""
    return {str(ip): f"{buckets.mask:x}" for ip, buckets in buckets_by_ip.items()}


@lru_cache(maxsize=4)  # All nodes are asked about the same IPs.
def sorted_texts(addresses: frozenset[IPAddress]) -> tuple[str, ...]:
    """Encode the IPs of a query."""
    return tuple(sorted(map(str, addresses)))


@lru_cache(maxsize=8192)  # The messages of all nodes name the same IPs.
def _parse_ip(text: str) -> IPAddress:
    return ip_address(text)


@lru_cache(maxsize=64)
def _parse_buckets(mask: str) -> BucketSet:
    return BucketSet(int(mask, 16)) & ALL


def _parse(texts: Mapping[str, str]) -> dict[IPAddress, BucketSet]:
    return {_parse_ip(ip): _parse_buckets(mask) for ip, mask in texts.items()}
