"""Says which nodes would take over from the winner of an election. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from metallb_py.status.layer2 import ElectionStatus
from speaker.decide.plan import Decision


@dataclass(frozen=True, slots=True)
class Succession:
    """The successors in order, whether the winner is sticky, and what else its speaker says about the announcement."""

    nodes: Sequence[str] = ()
    sticky: bool = False
    remark: str = ""

    def __str__(self) -> str:
        """Return what follows the winner's name."""
        text = f" (next: {', '.join(self.nodes)})" if self.nodes else ""
        if self.sticky:
            text += ", which keeps it"
        if self.remark:
            text += f"; {self.remark}"
        return text


def succession_of(node: str, speakers: Mapping[str, ElectionStatus], predicted: Decision | None) -> Succession | None:
    """Return the succession of an announcing node: from its own speaker, else as predicted, else from another speaker."""
    if own := speakers.get(node):
        if own.winner != node or not own.ranking_text:
            return None
        remark = own.detail.removeprefix(own.ranking_text).lstrip(";, ")
        return Succession(own.ranking[1:], own.sticky, remark)
    if predicted is not None and predicted.winner == node:
        return Succession(predicted.ranking[1:])
    for _, report in sorted(speakers.items()):
        if report.winner == node and report.ranking:
            return Succession(report.ranking[1:], report.sticky)
    return None
