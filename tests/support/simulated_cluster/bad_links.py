"""Makes a short story about one bad link from a seed, on sites that can mislead node health."""

from __future__ import annotations

import random
from typing import Final

from msgspec.structs import replace

from tests.support.simulated_cluster import plan, story
from tests.support.simulated_cluster.story import Event, Ip, Layout, Story

KIND: Final = "links"
ABOUT: Final = "A bad link is between the clients and the nodes that the events name."


def generate(seed: int, nodes: int = 0) -> Story:
    """Return the story of a seed. It has two to five nodes, unless their number is given."""
    chance = random.Random(f"{KIND} {seed}")
    drawn_nodes = chance.choice((2, 3, 3, 3, 4, 5))
    names = [f"n{number}" for number in range(1, (nodes or drawn_nodes) + 1)]
    hosts = chance.sample(plan.HOSTS, 3)
    policies = ("Local", "Local", "Cluster")
    ips = [
        Ip(host=host, mode="layer2", policy=policy, workloads=("web",)) for host, policy in zip(hosts, policies, strict=True)
    ]
    gateway_behind_uplink = chance.random() < 0.5
    if not gateway_behind_uplink:  # The clients of a BGP Service come through r1.
        ips[0] = replace(ips[0], mode=chance.choice(("layer2", "bgp", "bgp-graceful")))
    layout = Layout(
        nodes=len(names),
        recommended=chance.random() < 0.5,
        ips=tuple(ips),
        web_on=tuple(names),
        drops_addresses=chance.random() < 0.5,
        delayed=tuple(name for name in names if chance.random() < 0.15),
        in_use=tuple(name for name in names if chance.random() < 0.4),
        gateway_behind_uplink=gateway_behind_uplink,
    )
    return Story(about=ABOUT, seed=seed, layout=layout, events=_events(chance, names))


def _events(chance: random.Random, names: list[str]) -> tuple[Event, ...]:
    count = chance.randint(1, len(names) - 1)
    behind = tuple(sorted(chance.sample(names, count)))
    flaps = {"times": 3, "down_s": round(chance.uniform(3, 7), 1), "up_s": round(chance.uniform(4, 12), 1)}
    lossy_uplink = (story.LoseOnUplink(nodes=behind, seconds=40, share=chance.choice((0.1, 0.15, 0.3))),)
    flapping_uplink = (story.FlapUplink(nodes=behind, **flaps),)
    flapping_cable = (story.FlapLink(node=behind[0], **flaps),)
    flapping_switch = tuple(story.FlapLink(node=name, **flaps) for name in names)
    (events,) = chance.choices((lossy_uplink, flapping_uplink, flapping_cable, flapping_switch), weights=(5, 2, 1, 1))
    return events
