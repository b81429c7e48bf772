"""What makes a node unreliable although it works: a bad link, or a speaker that is short of CPU."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from config.text import join_limited

if TYPE_CHECKING:  # lbctl uses this module, and is packaged without memberlist.
    from memberlist.effects import Starved


class ImpairmentKind(StrEnum):
    """The kind of an impairment, as named in Events, the metric and /status."""

    LINK_FLAPPING = "LinkFlapping"
    PACKET_LOSS = "PacketLoss"
    SPEAKER_STARVED = "SpeakerStarved"


class Impairment(NamedTuple):
    """A problem that makes this node unreliable, with its description and remedy.

    `ranks_last` says that clients are affected, and that the fault is known to be this node's.
    """

    detail: str
    remedy: str
    ranks_last: bool = False


_CHECK_OWN_LINK = "Check this node's cable, NIC and switch port, and any uplink that it shares with other nodes."
_CHECK_NETWORK = "Check the switch, the nodes' cables and NICs, their load, and any firewall on memberlist's port."
OWN_FLAPPING = Impairment("its link keeps failing", _CHECK_OWN_LINK, ranks_last=True)
UNLOCATED_FLAPPING = Impairment(
    "it keeps losing contact with all other speakers, and nothing shows that its link to the clients is at fault",
    _CHECK_NETWORK,
)


def own_loss(share: float) -> Impairment:
    """Return the impairment for packet loss between this node and its gateway or BGP router."""
    detail = f"its gateway or BGP router leaves {100 * share:.0f} % of its requests unanswered, and answers other nodes"
    return Impairment(detail, _CHECK_OWN_LINK, ranks_last=True)


def ambiguous_loss(share: float, lossy: Sequence[str], well: Sequence[str]) -> Impairment:
    """Return the impairment for packet loss without a healthy majority. The clients may be on either side."""
    return Impairment(
        f"its gateway or BGP router leaves about {100 * share:.0f} % of the requests of {join_limited(lossy, 5)} unanswered, "
        f"and answers {join_limited(well, 5)}; no IP moves, because the clients may be on either side of the bad link",
        "Check the link between the two sides. "
        "To move the IPs, run `lbctl maintenance start NODE` for each node that clients reach through it.",
    )


def unlocated_loss(share: float, targets: Sequence[str]) -> Impairment:
    """Describe the loss of memberlist's pings."""
    measured = f"{100 * share:.0f} % of its pings to {join_limited(targets, 3)} get no reply"
    return Impairment(f"{measured}, and nothing shows at which end they are lost", _CHECK_NETWORK)


def of_starvation(starved: Starved) -> Impairment:
    """Return the description and remedy for a speaker that is starved of CPU."""
    return Impairment(
        f"its speaker keeps waiting for CPU, for up to {starved.longest_s:.2f} s, which delays ARP replies and failover",
        "Remove the speaker's CPU limit, raise its CPU request, or reduce the load on the node or its hypervisor.",
    )
