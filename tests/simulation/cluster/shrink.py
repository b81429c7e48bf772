"""Shrinks a story to the shortest one that still shows a symptom, at about the same size."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from functools import cache
from typing import Final

from msgspec.structs import replace

from tests.support.losses.allowed_losses import Backends
from tests.support.simulated_cluster.outcome import Finding, Outcome
from tests.support.simulated_cluster.plan import service_name
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.story import Event, Layout, Story

KEPT_SIZE: Final = 0.8
"""A shrunk story keeps this share of the loss. Otherwise a long outage would end up as one lost request."""
LARGEST_LOSS: Final = "largest loss"
"""In place of a symptom: the seconds that the worst Service loses, whether the promise allows them or not."""
_OPTIONS: Final = ("drain", "gracefully", "replaces_speaker", "refuses")
_DELAYS: Final = ("kube_proxy_late_s", "first_sync_s")


def shrink(story: Story, symptom: str) -> Story:
    """Return the shortest story that could be found with the same symptom."""

    @cache
    def findings_of(candidate: Story) -> dict[str, Finding]:
        gc.collect()
        outcome = run_story(candidate)
        _add_largest_loss(outcome)
        return outcome.findings

    def fails(candidate: Story) -> bool:
        finding = findings_of(candidate).get(symptom)
        return finding is not None and finding.size >= KEPT_SIZE * original.size

    original = findings_of(story)[symptom]
    shortcut = _only_ip_of(story, original.service)
    shrunk = shrink_while(shortcut if fails(shortcut) else story, fails)
    symptoms = findings_of(shrunk).keys() - {LARGEST_LOSS}
    return replace(shrunk, fails_with="; ".join(sorted(symptoms)))


def _add_largest_loss(outcome: Outcome) -> None:
    for service, by_cause in outcome.lost_s().items():
        outcome.add(Finding(LARGEST_LOSS, service, 0, service, by_cause.total()))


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


def _only_ip_of(story: Story, service: str) -> Story:
    """Leave out the other IPs at once. That saves most of the runs."""
    for ip in story.layout.ips:
        if any(service == service_name(ip, workload) for workload in ip.workloads):
            return _with_layout(story, ips=(ip,))
    return story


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
    is_needed = last in {layout.mail_on, *layout.control_plane} or (last,) in {layout.web_on, layout.second_network}
    if layout.nodes > 3 and not is_needed:
        remaining = {}
        for field in ("web_on", "second_network", "absent", "inside_clients"):
            remaining[field] = tuple(node for node in getattr(layout, field) if node != last)
        yield _with_layout(story, nodes=layout.nodes - 1, **remaining)
    if all(ip.mode != "layer2-second" for ip in layout.ips):
        yield _with_layout(story, second_network=())
    yield _with_layout(story, proxy_health_port=True)
    yield _with_layout(story, gateway=True)
    yield _with_layout(story, inside_clients=())
    yield _with_layout(story, pod_cidr_unused=False)
    yield _with_layout(story, absent=())
    yield _with_layout(story, control_plane=(), watched="")
    yield _with_layout(story, backends=Backends.DEPLOYMENT)
    for index, ip in enumerate(layout.ips):
        plainer = [replace(ip, direct=False), *(replace(ip, workloads=(workload,)) for workload in ip.workloads)]
        if ip.mode == "layer2-second":
            plainer.append(replace(ip, mode="layer2"))
        for changed in plainer:
            yield _with_layout(story, ips=(*layout.ips[:index], changed, *layout.ips[index + 1 :]))
    yield _with_layout(story, route_failover=False)
    yield _with_layout(story, recommended=False)


def _plainer_events(story: Story) -> Iterator[Story]:
    for index, event in enumerate(story.events):
        plainer = [replace(event, **{option: False}) for option in _OPTIONS if getattr(event, option, False)]
        plainer += [replace(event, **{delay: 0}) for delay in _DELAYS if getattr(event, delay, 0)]
        if getattr(event, "seconds", 0) > 6:
            plainer.append(replace(event, seconds=round(event.seconds / 2, 1)))
        for changed in plainer:
            yield replace(story, events=(*story.events[:index], changed, *story.events[index + 1 :]))


def _with_layout(story: Story, **changes: object) -> Story:
    """Change the layout, and leave out the events whose node, IP or pool is gone."""
    layout = replace(story.layout, **changes)
    return replace(story, layout=layout, events=tuple(event for event in story.events if _fits(event, layout)))


def _fits(event: Event, layout: Layout) -> bool:
    has_ip = any(getattr(event, "host", ip.host) == ip.host and getattr(event, "mode", ip.mode) == ip.mode for ip in layout.ips)
    return has_ip and set(event.node_names) <= set(layout.node_names)
