"""What makes a node unreliable although it works: a link that flaps or loses packets, and a speaker that is short of CPU."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:  # lbctl uses this module, and is packaged without memberlist.
    from memberlist.effects import LossMeasured, Starved


class Kind(StrEnum):
    """The reason in Events, the metric and /status."""

    LINK_FLAPPING = "LinkFlapping"
    PACKET_LOSS = "PacketLoss"
    SPEAKER_STARVED = "SpeakerStarved"


class Impairment(NamedTuple):
    """`ranks_last` says that clients are affected, and that the fault is known to be this node's."""

    detail: str
    remedy: str
    ranks_last: bool = False


_CHECK_OWN_LINK = "Check this node's cable, NIC and switch port."
OWN_FLAPPING = Impairment("its link keeps failing", _CHECK_OWN_LINK, ranks_last=True)
UNLOCATED_FLAPPING = Impairment(
    "it keeps losing contact with the only other speaker, and cannot tell whose fault that is",
    "Check the cables, NICs and switch ports of both nodes.",
)


def of_loss(loss: LossMeasured) -> Impairment:
    """Describe packet loss."""
    measured = f"{100 * loss.share:.0f} % of its pings to other speakers get no reply"
    if loss.is_own:
        return Impairment(f"{measured}, while those between the others do", _CHECK_OWN_LINK, ranks_last=True)
    return Impairment(
        f"{measured}, and it cannot tell whose fault that is", "Check the switch, and the nodes' cables and NICs."
    )


def of_starvation(starved: Starved) -> Impairment:
    """Describe a lack of CPU."""
    return Impairment(
        f"its speaker keeps waiting for CPU, for up to {starved.longest_s:.2f} s, which delays ARP replies and failover",
        "Remove the speaker's CPU limit, raise its CPU request, or reduce the load on the node or its hypervisor.",
    )
