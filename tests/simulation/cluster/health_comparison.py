"""Plays a story without node health too, and says where node health does harm."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from tests.support.simulated_cluster import bad_links
from tests.support.simulated_cluster.outcome import Outcome
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.story import Story

WITHOUT_HEALTH: Final = ("--disable-node-health",)
WORSE_FACTOR: Final = 1.5
WORSE_BY_S: Final = 3.0
_GIVES_UP_IPS: Final = ("node_unhealthy", "preempt_delay state=after")


def harms(told: Story, outcome: Outcome) -> Iterator[str]:
    """Yield what is clearly worse in a story's `outcome` than without node health."""
    if told.about == bad_links.ABOUT and (demoted := demoted_on_good_links(told, outcome)):
        site = " (the gateway and most nodes are behind the bad link)" if is_ambiguous_site(told) else ""
        yield f"IPs leave the good link of {', '.join(demoted)}{site}"
    with_s = _lost_s(outcome)
    if with_s <= WORSE_BY_S:
        return
    without_s = _lost_s(run_story(told, WITHOUT_HEALTH))
    if with_s > WORSE_FACTOR * without_s + WORSE_BY_S:
        yield f"new connections lose {with_s:.1f} s with node health, and {without_s:.1f} s without"


def demoted_on_good_links(told: Story, outcome: Outcome) -> list[str]:
    """Return the nodes beside the clients that have published a fault or a preempt delay."""
    lines = [line for line in outcome.timeline if line.at >= 0 and line.text.startswith(_GIVES_UP_IPS)]
    demoted = {line.source.removesuffix(" speaker") for line in lines}
    return sorted(demoted - _behind_bad_link(told))


def is_ambiguous_site(told: Story) -> bool:
    """Return whether the speakers cannot tell the site from one with a bad cable on the clients' side."""
    return told.layout.gateway_behind_uplink and 2 * len(_behind_bad_link(told)) > told.layout.nodes


def _behind_bad_link(told: Story) -> set[str]:
    return {name for event in told.events for name in event.node_names}


def _lost_s(outcome: Outcome) -> float:
    return sum(by_cause.total() for by_cause in outcome.lost_s().values())
