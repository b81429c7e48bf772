"""The messages that speakers send each other through memberlist. MetalLB ignores them.

A rollout mixes two releases, so fields may only be added. ring_messages.py and health/reports/messages.py have the rest, and
speaker/gossip_decoder.py decodes them all.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

import msgspec

from config.model import NodeName, ServiceKey


class SpeakerInfo(msgspec.Struct, frozen=True, tag_field="kind", tag="lb.metallb-py.io/v1"):
    """A speaker's MAC addresses (12 hexadecimal digits each), whether it announces the IPs that it wins, and its lost members.

    Gossip is unordered; of two messages the one with the higher `number` is newer.
    """

    node: NodeName
    macs: tuple[str, ...]
    announcing: bool = False
    lost: tuple[NodeName, ...] = ()
    number: int = 0


class StickyMessage(msgspec.Struct, frozen=True, tag_field="kind", tag="lb.metallb-py.io/holders/v1"):
    """For each node, its sticky IPs with their takeover counts."""

    holders: dict[str, dict[str, int]]


class HostState(StrEnum):
    """Whether a probed host is alive. If several speakers disagree, the value that comes first here counts."""

    ALIVE = "alive"
    SILENT = "silent"  # Also if only its kernel answers; see HostProber.has_stopped().
    # Silent, but a firewall could be the cause: no live host answers except on the memberlist port.
    UNCONFIRMED = "unconfirmed"
    UNKNOWN = "unknown"  # Live members' hosts do not answer either.


class Findings(msgspec.Struct, frozen=True, tag_field="kind", tag="lb.metallb-py.io/host-findings/v1"):
    """The results of a speaker's host probes."""

    checker: NodeName
    hosts: dict[NodeName, HostState]


class ShutdownNotice(msgspec.Struct, frozen=True, tag_field="kind", tag="lb.metallb-py.io/shutdown/v1"):
    """Says that a speaker's host is shutting down, though it may answer probes for minutes."""

    node: NodeName


class Vote(msgspec.Struct, frozen=True, omit_defaults=True, tag_field="kind", tag="lb.metallb-py.io/host-vote/v1"):
    """What `voter` knows about the host of `node`, for fast failover.

    `marking` says that the voter is setting the node's Pods not ready, and `handled` that some speaker has finished that.
    """

    voter: NodeName
    node: NodeName
    host: HostState
    handled: bool = False
    marking: bool = False


type SharedSample = tuple[str, bool, bool, str, bool]
"""A Pod's Sample (steering/avoidance/replaceable/workload_samples.py), as a tuple with the name of its nature."""
type SharedSamples = Mapping[ServiceKey, Mapping[str, SharedSample]]
"""The samples of some Services, each by the name of its Pod."""


class SamplesQuery(msgspec.Struct, frozen=True, tag_field="kind", tag="lb.metallb-py.io/workloads-query/v2"):
    """A query from `node` for the recipient's samples of these Services."""

    node: NodeName
    services: list[ServiceKey]


class SamplesAnswer(msgspec.Struct, frozen=True, tag_field="kind", tag="lb.metallb-py.io/workloads/v2"):
    """The answer to a SamplesQuery: the requested samples, as far as the sender has them."""

    samples: SharedSamples
