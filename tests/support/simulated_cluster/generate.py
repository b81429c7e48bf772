"""Makes a story from a seed. It knows no particular fault."""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from typing import Final

from msgspec.structs import asdict, replace

from tests.support.losses.allowed_losses import HEAVY_LOSS, MODERATE_LOSS, Backends
from tests.support.losses.setups import IP_USERS
from tests.support.simulated_cluster import bad_links, plan, story
from tests.support.simulated_cluster.story import Event, Ip, Layout, Story

BGP_MODES: Final = ("bgp", "bgp-graceful", "bgp-bfd", "bgp-graceful-bfd")
BOTH_ROUTERS: Final = 0.5
POD_CIDR_UNUSED: Final = 0.25
NO_GATEWAY: Final = 0.15
INGRESS_SITE: Final = 0.2
"""How often a site has an ingress controller, and its control plane on the nodes."""
ONE_SERVER: Final = 0.5
"""How often such a site has a single server, as in stock k3s, although it has more than two nodes."""
REUSED_IPS: Final = 0.2
"""How often a node's Pods get each other's old IPs after a boot."""
ROUTE_FAILOVER: Final = 0.5
"""How often a site with BGP has route failover."""
SHARED_UPLINK: Final = 0.35
"""How often a bad link is one that two nodes share."""
MODERATE: Final = 0.25
"""How often a lossy link loses only MODERATE_LOSS, for long enough to be noticed."""
HARMLESS: Final = 0.25
KILLED: Final = 0.25
K3S_EXITS_S: Final = (0, 0, 3, 4.1, 9)
"""An agent exits at once. The others were measured on a server."""
HALTS_S: Final = (2, 10, 30, 90)
"""How long shutdowns take: at best, with the grace period of Traefik or of a Pod, and at systemd's timeout."""
LONG_IMAGE_PULL_S: Final = 60
KINDS: Final = ("sequential", "overlapping")
IPS: Final = 5
SAME_NODE: Final = 0.5
"""How often an event happens to the node of the one that it is aimed at."""


def generate(seed: int, nodes: int = 0, *, sequential: bool = False) -> Story:
    """Return the story of a seed. It has two to five nodes, unless their number is given."""
    chance = random.Random(f"sequential {seed}" if sequential else seed)
    layout = _layout(chance, nodes)
    if sequential:
        layout = replace(layout, proxy_health_port=True)  # It is a condition of the limits.
        events = _Events(chance, layout).sequential()
    else:
        events = _Events(chance, layout).overlapping()
    if layout.second_network and chance.random() < BOTH_ROUTERS:
        layout = _with_both_routers(layout)
    site_chance = random.Random(f"site {seed}")  # With a generator of its own, no choice above depends on these.
    layout = replace(layout, pod_cidr_unused=site_chance.random() < POD_CIDR_UNUSED)
    layout = replace(layout, gateway=site_chance.random() >= NO_GATEWAY)
    events = tuple(_varied(event, layout, site_chance, needs_limits=sequential) for event in events)
    events = tuple(_perhaps_harmless(event, layout, site_chance) for event in events)
    shutdown_chance = random.Random(f"shutdown {seed}")
    events = tuple(_with_length_of_shutdown(event, shutdown_chance) for event in events)
    k3s_chance = random.Random(f"k3s {seed}")
    events = tuple(_on_k3s(event, k3s_chance, may_kill=not sequential) for event in events)  # The limits assume SIGTERM.
    reuse_chance = random.Random(f"reuse {seed}")
    events = tuple(_perhaps_reusing_ips(event, reuse_chance) for event in events)
    ingress_chance = random.Random(f"ingress {seed}")
    if ingress_chance.random() < INGRESS_SITE:
        layout = _with_ingress(layout, events, ingress_chance)
    has_bgp = any(ip.mode in BGP_MODES for ip in layout.ips)
    if has_bgp and random.Random(f"route failover {seed}").random() < ROUTE_FAILOVER:
        layout = replace(layout, route_failover=True)
    return Story(sequential=sequential, seed=seed, layout=layout, events=events)


def _with_length_of_shutdown(event: Event, chance: random.Random) -> Event:
    if isinstance(event, story.PowerOff):
        return replace(event, halt_s=chance.choice(HALTS_S))
    return event


def _on_k3s(event: Event, chance: random.Random, *, may_kill: bool) -> Event:
    if not isinstance(event, story.PowerOff):
        return event
    if may_kill and chance.random() < KILLED:
        return replace(event, killed=True)
    return replace(event, embedded_s=chance.choice(K3S_EXITS_S))


def _perhaps_reusing_ips(event: Event, chance: random.Random) -> Event:
    if isinstance(event, story.Downtime):
        return replace(event, reuses_ips=chance.random() < REUSED_IPS)
    return event


def _with_ingress(layout: Layout, events: tuple[Event, ...], chance: random.Random) -> Layout:
    """Add an IP for an ingress controller, and put the control plane on three nodes, or on one that reboots if any does."""
    present = [name for name in layout.node_names if name not in layout.absent]
    control_plane = chance.sample(present, 3 if len(present) >= 3 else 1)
    policy = chance.choice(("Local", "Local", "Cluster"))
    ip = Ip(host=_free_host(layout), mode=chance.choice(layout.ips).mode, policy=policy, workloads=(plan.INGRESS,))
    (backends,) = chance.choices(list(Backends), weights=(4, 1, 1))
    if chance.random() < ONE_SERVER:
        rebooting = [event.node for event in events if isinstance(event, story.Downtime) and event.node in present]
        control_plane = (rebooting or control_plane)[:1]
    return replace(layout, ips=(*layout.ips, ip), backends=backends, control_plane=tuple(control_plane))


def _free_host(layout: Layout) -> int:
    return next(host for host in plan.HOSTS if all(ip.host != host for ip in layout.ips))


def _varied(event: Event, layout: Layout, chance: random.Random, *, needs_limits: bool) -> Event:
    """Give some bad links a moderate loss, and let some be the uplink of two nodes."""
    if not isinstance(event, story.LosePackets | story.FlapLink):
        return event
    if isinstance(event, story.LosePackets) and chance.random() < MODERATE:
        event = replace(event, share=MODERATE_LOSS, seconds=event.seconds + 90)
    neighbors = [name for name in layout.node_names if name != event.node]
    if len(neighbors) < 2 or chance.random() >= SHARED_UPLINK:
        return event
    fields = asdict(event)
    nodes = tuple(sorted((fields.pop("node"), chance.choice(neighbors))))
    kind = story.LoseOnUplink if isinstance(event, story.LosePackets) else story.FlapUplink
    on_uplink = kind(nodes=nodes, **fields)
    return event if needs_limits and on_uplink.disruption is None else on_uplink


def _perhaps_harmless(event: Event, layout: Layout, chance: random.Random) -> Event:
    """Replace some lossy links by causes that only look like one."""
    if not isinstance(event, story.LosePackets) or chance.random() >= HARMLESS:
        return event
    firewall = story.DropDatagrams(at=event.at, node=event.node, seconds=event.seconds)
    flood = story.Flood(at=event.at, host=chance.choice(layout.ips).host, seconds=event.seconds)
    return chance.choice((firewall, flood))


def name_of(generated: Story) -> str:
    if generated.about == bad_links.ABOUT:
        return f"{bad_links.KIND}/{generated.seed}"
    return f"{'sequential' if generated.sequential else 'overlapping'}/{generated.seed}"


def by_name(name: str, nodes: int = 0) -> Story | None:
    """Return a story such as `sequential/17`, or `overlapping/17/basic` with that install. `17` is `overlapping/17`."""
    match = re.fullmatch(r"(?:(sequential|overlapping|links)/)?(\d+)(?:/(basic|recommended))?", name)
    if match is None:
        return None
    kind, seed, install = match.groups()
    if kind == bad_links.KIND:
        generated = bad_links.generate(int(seed), nodes)
    else:
        generated = generate(int(seed), nodes, sequential=kind == "sequential")
    if install is None:
        return generated
    layout = replace(generated.layout, recommended=install != "basic")
    return replace(generated, layout=layout)


def _with_both_routers(layout: Layout) -> Layout:
    """Add an IP for the other router, if the layout uses one. The nodes then have a BGP session on each network."""
    routed = next((ip for ip in layout.ips if ip.mode in plan.OTHER_ROUTER), None)
    if routed is None:
        return layout
    return replace(layout, ips=(*layout.ips, replace(routed, host=_free_host(layout), mode=plan.OTHER_ROUTER[routed.mode])))


def _layout(chance: random.Random, nodes: int) -> Layout:
    drawn_nodes = chance.choice((2, 2, 3, 3, 3, 3, 4, 5))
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
    spare = [name for name in names[2:] if name != mail_on and name not in web_on]
    return Layout(
        nodes=len(names),
        recommended=recommended,
        ips=tuple(ips),
        mail_on=mail_on,
        web_on=web_on,
        second_network=second_network,
        proxy_health_port=chance.random() < 0.9,
        absent=tuple(spare[-1:]) if chance.random() < 0.25 else (),
        inside_clients=(chance.choice(names),) if chance.random() < 0.4 else (),
    )


def _some(chance: random.Random, names: list[str]) -> tuple[str, ...]:
    """Return some of the nodes, but not all."""
    return tuple(sorted(chance.sample(names, chance.randint(1, len(names) - 1))))


def _has_limits(event: Event) -> bool:
    match event:
        case story.ReplaceSpeaker():
            return event.seconds < LONG_IMAGE_PULL_S
        case story.Isolate():
            return len(event.nodes) == 1
        case story.LosePackets():
            return event.share >= HEAVY_LOSS
    return event.disruption is not None


class _Events:
    def __init__(self, chance: random.Random, layout: Layout) -> None:
        self._chance = chance
        self._layout = layout
        self._absent = set(layout.absent)

    def sequential(self) -> tuple[Event, ...]:
        """Return events that meet the conditions of the promise."""
        events: list[Event] = []
        wanted = self._chance.choice((2, 3, 4))
        while len(events) < wanted:
            event = self._draw(0, self._chance.choice(self._layout.node_names))
            if _has_limits(event):
                events.append(event)
        return tuple(events)

    def overlapping(self) -> tuple[Event, ...]:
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
            event = self._draw(at, node)
            while isinstance(event, story.Idle):
                event = self._draw(at, node)
            events.append(event)
        return tuple(sorted(events, key=lambda event: event.at))

    def _draw(self, at: float, node: str) -> Event:
        if node in self._absent:
            self._absent.remove(node)
            return story.AddNode(at=at, node=node, first_sync_s=self._delay_s())
        weights, makers = zip(*self._kinds(at, node), strict=True)
        (make,) = self._chance.choices(makers, weights)
        event = make()
        if isinstance(event, story.RemoveNode):
            self._absent.add(node)
        return event

    def _delay_s(self) -> float:
        return self._chance.choice((0, self._seconds(2, 20)))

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
        image_pull_s = seconds(LONG_IMAGE_PULL_S, 140) if chance.random() < 0.1 else seconds(0.5, 20)
        downtime = {"at": at, "node": node, "kube_proxy_late_s": self._delay_s(), "first_sync_s": self._delay_s()}
        stall_s = seconds(0.1, 0.5)
        is_routed = ip.mode in BGP_MODES
        can_shrink = layout.nodes - len(self._absent) > 2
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
            (3, lambda: story.Reboot(**downtime, seconds=seconds(10, 60))),
            (1, lambda: story.Reboot(**downtime, seconds=seconds(5, 20), gracefully=True)),
            (4, lambda: story.PowerOff(**downtime, seconds=seconds(10, 60))),
            (1.5, lambda: story.StarvedReboot(**downtime, seconds=seconds(10, 60), stall_s=stall_s)),
            (1, lambda: story.StarveSpeaker(at=at, node=node, seconds=seconds(5, 30), stall_s=stall_s)),
            (1.5 * can_shrink, lambda: story.RemoveNode(at=at, node=node)),
            (
                1.5,
                lambda: story.FlapLink(at=at, node=node, times=chance.randint(3, 8), down_s=seconds(3, 6), up_s=seconds(5, 10)),
            ),
            (
                1.5,
                lambda: story.LosePackets(
                    at=at, node=node, seconds=seconds(35, 60), share=chance.choice((0.02, HEAVY_LOSS, HEAVY_LOSS))
                ),
            ),
            (
                1,
                lambda: story.CutOneWay(
                    at=at, node=node, seconds=seconds(5, 30), direction=chance.choice(("sending", "receiving"))
                ),
            ),
            (
                3 * is_routed,
                lambda: story.RefuseSession(
                    at=at, mode=ip.mode, node=node, seconds=seconds(20, 60), replaces_speaker=chance.random() < 0.5
                ),
            ),
            (0.7, lambda: story.AddPeer(at=at, refuses=chance.random() < 0.5)),
            (0.3, lambda: story.Idle(at=at, seconds=chance.choice((130, 620)))),
            (1, lambda: story.Isolate(at=at, nodes=minority, seconds=seconds(3, 20))),
            (0.5, lambda: story.Partition(at=at, nodes=minority, seconds=seconds(3, 20))),
            (
                3 * has_second_link,
                lambda: story.CutSecondLink(at=at, node=node, seconds=seconds(3, 30), keeps_carrier=chance.random() < 0.5),
            ),
            (1, lambda: story.StopApi(at=at, seconds=seconds(2, 20))),
            (1, lambda: story.StallWatches(at=at, node=node, seconds=seconds(0.5, 4))),
            (2.5, lambda: story.StallKubeProxy(at=at, node=node, seconds=seconds(1, 4))),
            (0.3, lambda: story.KillController(at=at, seconds=seconds(1, 10))),
            (2, lambda: story.TogglePolicy(at=at, host=ip.host)),
            (1 * layout.recommended, lambda: story.ToggleDirect(at=at, host=ip.host)),
            (0.5, lambda: story.ChangePrefix(at=at, mode=ip.mode)),
            (1.5, lambda: story.Deselect(at=at, mode=ip.mode, node=node, seconds=seconds(2, 20))),
        ]
