"""Counts lost requests, and tests whether a node's loss is statistically significant. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from config.model import NodeName

TOLERATED: Final = 0.04
"""The share of round trips that a link may lose. That is 2 % of the packets in each direction."""
_WORSE_FACTOR: Final = 4
_EVIDENCE: Final = 9.0
"""The log-likelihood ratio that rules out chance. About one comparison in 100,000 reaches it without a cause."""
_EVIDENCE_OF_ONE: Final = 7.0
"""The ratio needed against each node of the majority, which may only have been lucky. More would delay every verdict."""


class Tally(msgspec.Struct, frozen=True, array_like=True):
    """How many requests were answered, and how many were not."""

    answered: int = 0
    lost: int = 0

    def __post_init__(self) -> None:
        if self.answered < 0 or self.lost < 0:  # Rejects a malformed message when it is decoded.
            raise ValueError("a count is negative")

    @property
    def share(self) -> float:
        """The fraction of the requests that got no answer."""
        return self.lost / (self.answered + self.lost) if self.lost else 0.0


class Loss(msgspec.Struct, frozen=True):
    """This node's `share` of lost requests, the other nodes that are `lossy` like it, and those that are clearly `well`.

    `is_minority` says that most nodes are well. Only then does this node give up its IPs.
    """

    share: float
    lossy: list[NodeName]
    well: list[NodeName]
    is_minority: bool


def total(tallies: Iterable[Tally]) -> Tally:
    """Return the sums of the answered and the lost requests."""
    answered = 0
    lost = 0
    for tally in tallies:
        answered += tally.answered
        lost += tally.lost
    return Tally(answered, lost)


def is_clearly_worse(own: Tally, others: Iterable[Tally]) -> bool:
    """Return whether this node's loss rate exceeds the tolerance, and is several times that of some other nodes (a G-test).

    The remaining ones do not count, because they may share the fault.
    """
    if own.share <= TOLERATED or _log_likelihood_ratio(own, TOLERATED) < _EVIDENCE:
        return False
    control = total(other for other in others if _WORSE_FACTOR * other.share <= own.share)
    return _difference(own, control) >= _EVIDENCE


def compare(own: Tally, others: Mapping[NodeName, Tally]) -> Loss | None:
    """Split the other nodes into those that lose packets like this one and those that do not.

    Return None until this node's loss is significant, and it is clear whether a majority is healthy.
    """
    if not is_clearly_worse(own, others.values()):
        return None
    lossy = [node for node, other in others.items() if _WORSE_FACTOR * other.share > own.share]
    better = [node for node, other in others.items() if node not in lossy and _difference(own, other) >= _EVIDENCE_OF_ONE]
    well = [node for node in better if others[node].share <= TOLERATED]
    majority = (1 + len(others)) // 2 + 1
    if len(well) >= majority:
        return Loss(own.share, lossy, well, is_minority=True)
    if well and len(others) - len(lossy) < majority:
        return Loss(own.share, lossy, well, is_minority=False)
    return None


def _difference(own: Tally, other: Tally) -> float:
    """Return the log-likelihood ratio that two loss rates differ by more than chance."""
    common_share = total((own, other)).share
    return _log_likelihood_ratio(own, common_share) + _log_likelihood_ratio(other, common_share)


def _log_likelihood_ratio(tally: Tally, expected_share: float) -> float:
    """Return the log-likelihood ratio of the observed loss rate against the expected one."""
    ratio = 0.0
    if tally.lost:
        ratio += tally.lost * math.log(tally.share / expected_share)
    if tally.answered:
        ratio += tally.answered * math.log((1 - tally.share) / (1 - expected_share))
    return ratio
