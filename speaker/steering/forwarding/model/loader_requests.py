"""The interface between forwarder.py, which decides, and loading/loader.py, which does the nftables and conntrack work.

The forwarder hands over a LoaderRequest after each step. The loader works in the background, and reports LoaderResults.
For example, a request with new `policies` leads to RulesLoaded, and a request with `to_count` to ConnectionsCounted.

A *policy* describes how one IP is forwarded. Its rules must recognise this node's own connections, so the loader copies
those that are already open from conntrack into nftables sets.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

import msgspec

from config.model import IPAddress
from speaker.decide.buckets import BucketSet
from speaker.steering.forwarding.model.next_hops import Hop, Policies


class LoaderRequest(msgspec.Struct, frozen=True):
    """The work that the forwarder requests from the loader: rules to load, and conntrack entries to read or delete.

    Each request replaces the previous one.
    """

    policies: Policies | None = None
    """The forwarding policy to load for each IP; None while the rules must stay as they are."""
    fresh: Mapping[IPAddress, BucketSet] = {}
    """The buckets in which this node has no older connections, so that their rules need not wait for a copy of conntrack."""
    to_count: Mapping[IPAddress, BucketSet] = {}
    """The buckets in which this node drains, and whose connections are to be counted."""
    to_look_up: Collection[IPAddress] | None = None
    """The IPs to look for in conntrack when forwarding begins, and otherwise None."""
    to_purge: Collection[IPAddress] = ()
    """The IPs whose closed connections are to be deleted from conntrack. Each IP is requested only once."""


class RulesFound(msgspec.Struct, frozen=True):
    """Loader result: a previous speaker's rules are in effect, and name these external IPs and neighbors."""

    named: frozenset[IPAddress | Hop]


class ConnectionsFound(msgspec.Struct, frozen=True):
    """Loader result: the IPs in `to_look_up` to which conntrack shows open connections on this node."""

    addresses: frozenset[IPAddress]


@dataclass(frozen=True, slots=True)
class RulesLoaded:
    """Loader result: new rules are loaded."""

    requested: Policies = field(default_factory=dict)
    """The `policies` of the request that the loader has carried out."""
    in_effect: Policies = field(default_factory=dict)
    """The same, except that a bucket keeps its previous next hops until this node's connections in it have been copied."""


class RulesLost(msgspec.Struct, frozen=True):
    """Loader result: another program has deleted the nftables forwarding table."""


class ConnectionsCounted(msgspec.Struct, frozen=True):
    """Loader result: this node's draining connections, counted by IP and hash bucket, as of the time `began`."""

    counts: Mapping[IPAddress, Counter[int]]
    began: float


type LoaderResult = RulesFound | ConnectionsFound | RulesLoaded | RulesLost | ConnectionsCounted
