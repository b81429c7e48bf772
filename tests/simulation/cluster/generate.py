"""Makes a story from a seed. It knows no particular fault, only that events are most dangerous when they overlap."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from tests.e2e.everyday.setups import IP_USERS
from tests.simulation.cluster import plan, story
from tests.simulation.cluster.story import Event, Ip, Layout, Story

BGP_MODES: Final = ("bgp", "bgp-graceful", "bgp-bfd", "bgp-graceful-bfd")
BOTH_ROUTERS: Final = 0.5
IPS: Final = 5
SAME_NODE: Final = 0.5
"""How often an event happens to the node of the one that it is aimed at."""


def generate(seed: int, nodes: int = 0) -> Story:
    """Return the story of a seed. It has two to five nodes, unless their number is given."""
    chance = random.Random(seed)
    layout = _layout(chance, nodes)
    events = _Events(chance, layout).draw()
    if layout.second_network and chance.random() < BOTH_ROUTERS:
        layout = _with_both_routers(layout)
    return Story(seed=seed, layout=layout, events=events)


def _with_both_routers(layout: Layout) -> Layout:
    """Add an IP for the other router, if the layout uses one. The nodes then have a BGP session on each network."""
    routed = next((ip for ip in layout.ips if ip.mode in plan.OTHER_ROUTER), None)
    if routed is None:
        return layout
    host = next(host for host in plan.HOSTS if all(ip.host != host for ip in layout.ips))
    return replace(layout, ips=(*layout.ips, replace(routed, host=host, mode=plan.OTHER_ROUTER[routed.mode])))


def _layout(chance: random.Random, nodes: int) -> Layout:
    drawn_nodes = chance.choice((2, 3, 3, 3, 3, 4, 5))
    names = [f"n{number}" for number in range(1, (nodes or drawn_nodes) + 1)]
    recommended = chance.random() < 0.7
    second_network: tuple[str, ...] = ()
    if chance.random() < 0.3:
        second_network = tuple(names) if chance.random() < 0.6 else _some(chance, names)
    layer2 = chance.choice(("layer2", "layer2-second")) if second_network else "layer2"
    bgp = chance.choice(BGP_MODES)
    modes = chance.choice(([layer2], [layer2], [bgp], [layer2, bgp]))
    ips = []
    for host in chance.sample(plan.HOSTS, IPS):
        mode = chance.choice(modes)
        policy, workloads = chance.choice(IP_USERS)
        can_be_direct = recommended and (mode in BGP_MODES or policy == "Local")
        direct = can_be_direct and chance.random() < 0.35
        ips.append(Ip(host=host, mode=mode, policy=policy, workloads=tuple(each.name for each in workloads), direct=direct))
    # Every Service must have a node that can serve it at the start.
    mail_on = chance.choice(second_network or names)
    web_on = tuple(sorted({chance.choice(second_network or names), chance.choice(names)}))
    return Layout(
        nodes=len(names),
        recommended=recommended,
        ips=tuple(ips),
        mail_on=mail_on,
        web_on=web_on,
        second_network=second_network,
        proxy_health_port=chance.random() < 0.9,
    )


def _some(chance: random.Random, names: list[str]) -> tuple[str, ...]:
    """Return some of the nodes, but not all."""
    return tuple(sorted(chance.sample(names, chance.randint(1, len(names) - 1))))


class _Events:
    def __init__(self, chance: random.Random, layout: Layout) -> None:
        self._chance = chance
        self._layout = layout

    def draw(self) -> tuple[Event, ...]:
        chance = self._chance
        events: list[Event] = []
        for _ in range(chance.choice((2, 2, 3, 3, 4, 5))):
            at = 0.0
            node = chance.choice(self._layout.node_names)
            if events:
                target = chance.choice(events)
                at = self._aim_at(target)
                if chance.random() < SAME_NODE:
                    node = getattr(target, "node", node)
            weights, makers = zip(*self._kinds(at, node), strict=True)
            (make,) = chance.choices(makers, weights)
            events.append(make())
        return tuple(sorted(events, key=lambda event: event.at))

    def _aim_at(self, event: Event) -> float:
        """Return a time soon after an event's start, within it, or soon after its end. A deleted Pod lasts PRE_STOP_S."""
        lasts_s = getattr(event, "seconds", plan.PRE_STOP_S)
        soon_s = self._seconds(0.1, 6)
        offset_s = self._chance.choice((soon_s, self._chance.uniform(0, lasts_s), lasts_s + soon_s))
        return round(event.at + offset_s, 1)

    def _seconds(self, least: float, most: float) -> float:
        """Every order of magnitude is equally likely."""
        return round(least * (most / least) ** self._chance.random(), 1)

    def _kinds(self, at: float, node: str) -> list[tuple[float, Callable[[], Event]]]:
        """Return a weight and a constructor for each kind of event."""
        chance = self._chance
        layout = self._layout
        seconds = self._seconds
        ip = chance.choice(layout.ips)
        workload = chance.choice(ip.workloads)
        minority = tuple(sorted({node, *chance.sample(layout.node_names, (layout.nodes - 1) // 4)}))
        image_pull_s = seconds(60, 140) if chance.random() < 0.1 else seconds(0.5, 20)
        kube_proxy_late_s = chance.choice((0, seconds(2, 20)))
        has_second_link = node in layout.second_network
        return [
            (4, lambda: story.Update(at=at, workload=workload, node=node)),
            (1.5, lambda: story.CrashPod(at=at, workload=workload, node=node)),
            (3, lambda: story.ToggleWebPod(at=at, node=node)),
            (5, lambda: story.ReplaceSpeaker(at=at, node=node, seconds=image_pull_s)),
            (1, lambda: story.RollOutSpeakers(at=at)),
            (1.5, lambda: story.KillSpeaker(at=at, node=node, seconds=seconds(0.5, 20))),
            (1.5, lambda: story.StopSpeaker(at=at, node=node, seconds=seconds(0.5, 10))),
            (1.5, lambda: story.StallSpeaker(at=at, node=node, seconds=seconds(1, 8))),
            (5, lambda: story.Maintain(at=at, node=node, seconds=seconds(2, 20), drain=chance.random() < 0.3)),
            (3, lambda: story.Pause(at=at, node=node, seconds=seconds(0.5, 2))),
            (2, lambda: story.Reboot(at=at, node=node, seconds=seconds(10, 60), kube_proxy_late_s=kube_proxy_late_s)),
            (1, lambda: story.Reboot(at=at, node=node, seconds=seconds(5, 20), gracefully=True, kube_proxy_late_s=kube_proxy_late_s)),
            (0.5, lambda: story.Isolate(at=at, nodes=minority, seconds=seconds(3, 20))),
            (0.5, lambda: story.Partition(at=at, nodes=minority, seconds=seconds(3, 20))),
            (3 * has_second_link, lambda: story.CutSecondLink(at=at, node=node, seconds=seconds(3, 30), keeps_carrier=chance.random() < 0.5)),
            (1, lambda: story.StopApi(at=at, seconds=seconds(2, 20))),
            (1, lambda: story.StallWatches(at=at, node=node, seconds=seconds(0.5, 4))),
            (2.5, lambda: story.StallKubeProxy(at=at, node=node, seconds=seconds(1, 4))),
            (0.3, lambda: story.KillController(at=at, seconds=seconds(1, 10))),
            (2, lambda: story.TogglePolicy(at=at, host=ip.host)),
            (1 * layout.recommended, lambda: story.ToggleDirect(at=at, host=ip.host)),
            (0.5, lambda: story.ChangePrefix(at=at, mode=ip.mode)),
            (1.5, lambda: story.Deselect(at=at, mode=ip.mode, node=node, seconds=seconds(2, 20))),
        ]  # fmt: skip
