"""The messages about health that one speaker sends to another through memberlist."""

from __future__ import annotations

import msgspec

from config.model import NodeName, ServiceKey
from speaker.decide.health import Fault, PreemptDelay
from speaker.health.tally import Tally


class ProbeFailed(msgspec.Struct, frozen=True, tag="probe-failed/v1"):
    """A report that probes through the recipient fail. `confirmed` says that they succeed through a third node.

    `narrowed` is the fault to publish if the evidence is about one IP only.
    """

    fault: Fault
    service: ServiceKey | None = None
    confirmed: bool = True
    failed_rounds: int = 0
    narrowed: Fault | None = None


class ProbeRequest(msgspec.Struct, frozen=True, tag="probe-request/v1"):
    """Asks the recipient to probe `node`, which may have this fault."""

    fault: Fault
    node: NodeName
    service: ServiceKey | None = None


class ProbePassed(msgspec.Struct, frozen=True, tag="probe-passed/v1"):
    """The sender's probe shows that `node` does not have this fault."""

    fault: Fault
    node: NodeName


class LinkQuery(msgspec.Struct, frozen=True, tag="link-query/v1"):
    """A request for a node's packet loss to its routers in the last `window_s`, and for how long it has had carrier.

    If the sender `loses_pings` in memberlist, the recipient starts measuring its own loss too.
    """

    window_s: float
    loses_pings: bool


class LinkReport(msgspec.Struct, frozen=True, tag="link-report/v1"):
    """A node's loss counts by router, and for how long it has had carrier."""

    tallies: dict[str, Tally]
    carrier_s: float


class PredecessorLeft(msgspec.Struct, frozen=True, tag="predecessor-left/v1"):
    """Tells a speaker how long ago the previous one on its node left, and with which preempt delay."""

    age_s: float
    preempt_delay: PreemptDelay | None = None


class PredecessorReport(msgspec.Struct, frozen=True, tag="predecessor-report/v1"):
    """Gives a speaker the last health report of the previous one on its node, still encoded."""

    meta: bytes


ProbeMessage = ProbeFailed | ProbeRequest | ProbePassed
Message = ProbeMessage | LinkQuery | LinkReport | PredecessorLeft | PredecessorReport


def encode(sender: NodeName, message: Message) -> bytes:
    """Return a message with its sender."""
    return msgspec.json.encode((sender, message))
