"""Lists the speakers with their memberlist state, as each of the others sees it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

from config.model import NodeName
from lbctl.analysis.nodes import node_health
from lbctl.analysis.planners.prediction import excluded_nodes
from lbctl.analysis.services.announcements import LIVE_STATES, live_members
from lbctl.facts.model import Facts

JOIN_ADVICE = "Run `lbctl members` to see why speakers are missing from the memberlist cluster."


@dataclass(frozen=True, slots=True)
class Member:
    """A node and its speaker. `gossip` maps each memberlist state to the speakers that see it; None if none was queried."""

    node: str
    pod: str
    ready: bool | None
    excluded: bool
    gossip: Mapping[str, tuple[str, ...]] | None
    services: int | None
    health: str = "unknown"
    faults: tuple[str, ...] = ()
    preempt_delay: node_health.Delay | None = None

    @property
    def health_text(self) -> str:
        """Its health for people, with its preempt delay."""
        if self.preempt_delay is None:
            return self.health
        text = f"{self.health}, preempt delay"
        seconds = self.preempt_delay.seconds_left
        return text if seconds is None else f"{text} {seconds} s"

    @property
    def state(self) -> str:
        """The memberlist state; if the speakers disagree, each state with those that see it."""
        if self.gossip is None:
            return "unknown"
        if len(self.gossip) < 2:
            return next(iter(self.gossip), "not a member")
        return "; ".join(f"{state} for {', '.join(nodes)}" for state, nodes in sorted(self.gossip.items()))

    @property
    def is_healthy(self) -> bool:
        """Whether nothing known prevents it from announcing."""
        alive_for_all = self.gossip is None or self.gossip.keys() <= LIVE_STATES
        return self.ready is not False and alive_for_all


@lru_cache(maxsize=2)
def members(facts: Facts) -> Sequence[Member]:
    """Return all nodes that have a speaker, or should have one."""
    reports = facts.sections(lambda status: status.gossip)
    views = {node: report.members for node, report in reports.items() if report.members}
    seen: dict[str, dict[str, list[str]]] = {}  # By member and state, the speakers that see it so.
    for viewer, view in sorted(views.items()):
        for entry in view:
            viewers_by_state = seen.setdefault(entry.name, {})
            viewers_by_state.setdefault(entry.state, []).append(viewer)
    pods = {pod.home: pod for pod in facts.daemons_of("speaker") if pod.home}
    excluded = excluded_nodes(facts)
    health = node_health.health(facts)
    listed = []
    for name in sorted({*seen, *pods, *facts.speakers}):
        pod = pods.get(name)
        states = {state: tuple(viewers) for state, viewers in seen.get(name, {}).items()}
        known_to = set[str]().union(*states.values())
        unknown_to = tuple(viewer for viewer in views if viewer not in known_to)
        if unknown_to and pod is not None:
            states["not a member"] = unknown_to
        ready = None
        if facts.daemons is not None:
            ready = pod is not None and pod.ready
        announced = None
        if facts.layer2 is not None:
            announced = sum(announcement.node == name for announcement in facts.layer2)
        its_health = health.get(NodeName(name))
        member = Member(
            node=name,
            pod="" if pod is None else pod.pod,
            ready=ready,
            excluded=name in excluded,
            gossip=states if views else None,
            services=announced,
            health=node_health.summary(name, facts),
            faults=() if its_health is None else tuple(map(str, its_health.faults)),
            preempt_delay=node_health.preempt_delay(name, facts),
        )
        listed.append(member)
    return listed


def non_members(nodes: Iterable[str], facts: Facts) -> set[str]:
    """Return those of the nodes that are outside the largest memberlist cluster; none if no speaker has listed its members."""
    views = [live_members(status) for _, status in sorted(facts.speakers.items())]
    clusters = [view for view in views if view]
    if not clusters:
        return set()
    return set(nodes) - max(clusters, key=len)
