"""Shrinks a story to the shortest one that still shows a symptom."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from functools import cache

from msgspec.structs import replace

from tests.simulation.cluster.oracle import Finding
from tests.simulation.cluster.plan import service_name
from tests.simulation.cluster.run import judge
from tests.simulation.cluster.story import Event, Layout, Story


def shrink(story: Story, symptom: str) -> Story:
    """Return the shortest story that could be found with the same symptom."""

    @cache
    def finding_of(candidate: Story) -> Finding | None:
        gc.collect()
        return judge(candidate, stop_at=symptom).findings.get(symptom)

    assert finding_of(story), f"the story does not show: {symptom}"
    shortcut = _only_what_is_concerned(story, finding_of(story))
    shrunk = shrink_while(shortcut if finding_of(shortcut) else story, finding_of)
    return replace(shrunk, fails_with=symptom)


def shrink_while(story: Story, fails: Callable[[Story], object]) -> Story:
    """Make one simplification after the other, until none is left with which the story still fails."""
    before = None
    while story != before:
        before = story
        for step in (_fewer_events, _fewer_ips, _plainer_layout, _plainer_events):
            story = _repeat(step, story, fails)
    return story


def _repeat(step: Callable[[Story], Iterator[Story]], story: Story, fails: Callable[[Story], object]) -> Story:
    for candidate in step(story):
        if candidate != story and fails(candidate):
            return _repeat(step, candidate, fails)
    return story


def _only_what_is_concerned(story: Story, finding: Finding) -> Story:
    """Leave out the other IPs, and the events after the fault. That saves most of the runs."""
    ips = [ip for ip in story.layout.ips if finding.services & {service_name(ip, workload) for workload in ip.workloads}]
    story = replace(story, events=tuple(event for event in story.events if event.at <= finding.first_at))
    return _with_layout(story, ips=tuple(ips[:1] or story.layout.ips))


def _fewer_events(story: Story) -> Iterator[Story]:
    for index in reversed(range(len(story.events))):
        yield _from_time_zero(replace(story, events=(*story.events[:index], *story.events[index + 1 :])))


def _from_time_zero(story: Story) -> Story:
    first_at = min((event.at for event in story.events), default=0)
    return replace(story, events=tuple(replace(event, at=round(event.at - first_at, 1)) for event in story.events))


def _fewer_ips(story: Story) -> Iterator[Story]:
    ips = story.layout.ips
    if len(ips) > 1:
        for ip in ips:
            yield _with_layout(story, ips=(ip,))
    if len(ips) > 2:
        for ip in ips:
            yield _with_layout(story, ips=tuple(other for other in ips if other is not ip))


def _plainer_layout(story: Story) -> Iterator[Story]:
    layout = story.layout
    last = layout.node_names[-1]
    if layout.nodes > 3 and last != layout.mail_on and layout.web_on != (last,) and layout.second_network != (last,):
        web_on = tuple(node for node in layout.web_on if node != last)
        second_network = tuple(node for node in layout.second_network if node != last)
        yield _with_layout(story, nodes=layout.nodes - 1, web_on=web_on, second_network=second_network)
    if all(ip.mode != "layer2-second" for ip in layout.ips):
        yield _with_layout(story, second_network=())
    yield _with_layout(story, proxy_health_port=True)
    for index, ip in enumerate(layout.ips):
        plainer = [replace(ip, direct=False), *(replace(ip, workloads=(workload,)) for workload in ip.workloads)]
        if ip.mode == "layer2-second":
            plainer.append(replace(ip, mode="layer2"))
        for changed in plainer:
            yield _with_layout(story, ips=(*layout.ips[:index], changed, *layout.ips[index + 1 :]))
    yield _with_layout(story, recommended=False)


def _plainer_events(story: Story) -> Iterator[Story]:
    for index, event in enumerate(story.events):
        plainer = [replace(event, **{option: False}) for option in ("drain", "gracefully") if getattr(event, option, False)]
        if getattr(event, "kube_proxy_late_s", 0):
            plainer.append(replace(event, kube_proxy_late_s=0))
        if getattr(event, "seconds", 0) > 6:
            plainer.append(replace(event, seconds=round(event.seconds / 2, 1)))
        for changed in plainer:
            yield replace(story, events=(*story.events[:index], changed, *story.events[index + 1 :]))


def _with_layout(story: Story, **changes: object) -> Story:
    """Change the layout, and leave out the events whose node, IP or pool is gone."""
    layout = replace(story.layout, **changes)
    return replace(story, layout=layout, events=tuple(event for event in story.events if _fits(event, layout)))


def _fits(event: Event, layout: Layout) -> bool:
    nodes = getattr(event, "nodes", [getattr(event, "node", "n1")])
    has_ip = any(getattr(event, "host", ip.host) == ip.host and getattr(event, "mode", ip.mode) == ip.mode for ip in layout.ips)
    return has_ip and set(nodes) <= set(layout.node_names)
