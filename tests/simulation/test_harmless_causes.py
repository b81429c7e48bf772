"""Causes that look like a bad node, and are none. docs/development/automatic-actions.md says which action each could set off.

In both installs, no healthy node is blamed, no Pod is marked, no connection breaks,
and nothing is lost that would work without node health.
"""

import asyncio
import math
import os
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

import pytest
from msgspec.structs import replace

from tests.support.simulated_cluster import report, story
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.scripts.controls import Controls
from tests.support.simulated_cluster.scripts.owners import layout_with_homes

SEEDS = range(int(os.environ.get("SEEDS", "1")))
NODES = ("n1", "n2", "n3")
N1_IP, N2_IP, _ = (replace(ip, policy="Local") for ip in layout_with_homes(len(NODES)).ips)
"""Layer 2 IPs for which n1 and n2 win the election."""
CLUSTER_IP = replace(N2_IP, policy="Cluster")
ROUTED_IP = story.Ip(host=126, mode="bgp-graceful", policy="Local", workloads=("web",))
"""Its router is the gateway, so it has only one to probe."""
BFD_IP = replace(ROUTED_IP, mode="bgp-graceful-bfd")
BEHIND_UPLINK = ("n2", "n3")
PAUSE = story.Pause(node="n1", seconds=2)
UPLINK_DOWN_S = 9
"""It outlasts the other side's gratuitous ARP. A frame of that would draw the clients away, which the page lists as a limit."""
PINGS_LOST_S = 25
REQUESTS_END_S = 50
"""After the last lost ping, a node asks for 30 s, and the others for 17 s after its last query."""
SYN_AGAIN_S = 1
RANDOM_LOSS_MARGIN_S = 6
"""A flood costs about 15 s, and chance decides which requests it hits."""
TWO_PAUSES_MARGIN_S = 1.5
"""Traffic steering, which needs node health, passes UDP on to a paused node to keep its flows."""


@dataclass(frozen=True)
class Cause:
    """A harmless cause, and the IPs that it must not harm.

    `margin_s` is how much more may be lost than without node health. One request of a new client stands for 0.4 s.
    """

    play: Callable[[Controls], Awaitable[None]]
    ips: tuple[story.Ip, ...] = (N1_IP, ROUTED_IP)
    margin_s: float = 0.5


def events(*played):
    async def play(controls):
        for event in played:
            await controls.stage.play(event)
            await asyncio.sleep(5)

    return play


async def pause_and_lost_syn(controls):
    """What n3 has to tell n1 about the pause arrives a second late."""
    network = controls.cluster.gossip.network
    connect = network.connect

    def connect_late(sender, number, to, data):
        is_lost = (sender.node.name, to.node.name) == ("n3", "n1")
        controls.world.after(SYN_AGAIN_S if is_lost else 0, connect, sender, number, to, data)

    await controls.stage.play(story.Pause(node="n1", seconds=1))
    network.connect = connect_late
    await asyncio.sleep(1)
    network.connect = connect
    await asyncio.sleep(10)


async def two_hangs(controls):
    """Each outlasts the wait for a restart, so n1 rightly loses its layer 2 IPs."""
    hang = story.StallSpeaker(node="n1", seconds=12)
    await events(hang, hang)(controls)
    assert controls.lines("member_dead node=n1")
    assert controls.lines("cable") == []


async def flapping_switch(controls):
    for _ in range(2):
        await asyncio.gather(*(controls.unplug(node, 4, FIRST) for node in controls.nodes))
        await asyncio.sleep(8)


async def firewall_on_all_nodes(controls):
    """To the probes, this is the same as an application that accepts no connection."""
    for node in controls.nodes:
        node.quirks.drops_new_flows = True
    await asyncio.sleep(25)
    for node in controls.nodes:
        node.quirks.drops_new_flows = False
    await asyncio.sleep(5)


# Gateways. Each function returns whether the gateway answers a node's next request.


def lossy(world):
    chance = world.chance("gateway")
    return lambda _node: chance.random() > 0.3


def rebooting_twice(world):
    began_at = world.now

    def answers(_node):
        elapsed_s = world.now - began_at
        return not (8 < elapsed_s < 13 or 17 < elapsed_s < 22)

    return answers


def mute(_world):
    return lambda _node: False


class TokenBucket:
    def __init__(self, world, per_s):
        self._world = world
        self._per_s = per_s
        self._tokens = 0
        self._filled_at = -math.inf

    def take(self):
        new_tokens = self._per_s * (self._world.now - self._filled_at)
        self._tokens = min(self._per_s, self._tokens + new_tokens)
        self._filled_at = self._world.now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


def one_rate_limit(world):
    bucket = TokenBucket(world, per_s=8)
    return lambda _node: bucket.take()


def rate_limit_per_node(world):
    buckets = defaultdict(partial(TokenBucket, world, per_s=3))
    return lambda node: buckets[node].take()


def gateway(behaviour):
    """The speakers ask the gateway only while memberlist loses pings.

    Its fault outlasts that, and must not keep them asking.
    """

    async def play(controls):
        world = controls.world
        answers = behaviour(world)
        unanswered = Counter()
        asked_at = []

        def answers_arp(node):
            asked_at.append(world.now)
            is_answered = answers(node)
            unanswered[node.name] += not is_answered
            return is_answered

        controls.cluster.switch.outsiders["r1"].answers_arp = answers_arp
        await controls.stage.play(story.DropDatagrams(node="n1", seconds=PINGS_LOST_S, share=0.5))
        repaired_at = world.now
        await asyncio.sleep(REQUESTS_END_S + 3)
        assert all(unanswered[node] >= 20 for node in NODES), unanswered
        assert asked_at[-1] < repaired_at + REQUESTS_END_S

    return play


CAUSES = {
    "dropped-datagrams": Cause(events(story.DropDatagrams(node="n1", seconds=35))),
    "half-dropped-datagrams": Cause(events(story.DropDatagrams(node="n1", seconds=35, share=0.5))),
    "flood": Cause(events(story.Flood(host=N1_IP.host, seconds=25)), margin_s=RANDOM_LOSS_MARGIN_S),
    "pause-and-lost-syn": Cause(pause_and_lost_syn),
    "two-hangs": Cause(two_hangs, (N2_IP, ROUTED_IP)),
    "lossy-gateway": Cause(gateway(lossy)),
    "rebooting-gateway": Cause(gateway(rebooting_twice)),
    "mute-gateway": Cause(gateway(mute)),
    "one-rate-limit": Cause(gateway(one_rate_limit)),
    "rate-limit-per-node": Cause(gateway(rate_limit_per_node)),
    "lossy-uplink": Cause(events(story.LoseOnUplink(nodes=BEHIND_UPLINK, seconds=30, share=0.15)), (N1_IP,)),
    "flapping-uplink": Cause(events(story.FlapUplink(nodes=BEHIND_UPLINK, times=2, down_s=UPLINK_DOWN_S, up_s=5)), (N1_IP,)),
}
FURTHER_CAUSES = {
    "two-pauses": Cause(events(PAUSE, PAUSE), (N1_IP, CLUSTER_IP, ROUTED_IP), margin_s=TWO_PAUSES_MARGIN_S),
    "short-carrier-loss": Cause(events(story.FlapLink(node="n1", times=2, down_s=1.5, up_s=5)), margin_s=TWO_PAUSES_MARGIN_S),
    "flapping-switch": Cause(flapping_switch),
    "firewall-on-all-nodes": Cause(firewall_on_all_nodes),
    "starved-speaker": Cause(events(story.StarveSpeaker(node="n1", seconds=15, stall_s=0.5)), (N1_IP, CLUSTER_IP, BFD_IP)),
    "short-hang": Cause(events(story.StallSpeaker(node="n1", seconds=6)), (N1_IP, CLUSTER_IP, BFD_IP)),
    "crashed-speaker": Cause(events(story.KillSpeaker(node="n1", seconds=4)), (N1_IP, CLUSTER_IP, ROUTED_IP)),
    "stalled-kube-proxy": Cause(events(story.StallKubeProxy(node="n1", seconds=20))),
    "api-outage": Cause(events(story.StopApi(seconds=20))),
}
CASES = [*CAUSES, *FURTHER_CAUSES]


def simulate(cause, seed, *, recommended, flags=()):
    """The clients start when the IPs have settled, so that no connection is left on an earlier owner."""

    async def script(stage):
        controls = Controls(stage)
        await controls.wait_for_pods()
        await asyncio.sleep(5)
        await stage.warm_up()
        await cause.play(controls)

    layout = story.Layout(nodes=len(NODES), recommended=recommended, ips=cause.ips, web_on=NODES)
    return run_script(layout, script, seed=seed, flags=flags, warm=False)


def blamed_nodes(outcome):
    """Return the nodes that have ranked last, or have told the user to check their own cable."""
    lines = [line for line in outcome.timeline if line.at >= 0]
    blaming = [line for line in lines if "node_unhealthy" in line.text or "this node's cable" in line.text]
    return {line.source.removesuffix(" speaker") for line in blaming}


def lost_s(outcome):
    return {service: by_cause.total() for service, by_cause in outcome.lost_s().items()}


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("recommended", [False, True], ids=["basic", "recommended"])
@pytest.mark.parametrize("name", CASES)
def test_a_harmless_cause_does_no_harm(name, recommended, seed):
    cause = (CAUSES | FURTHER_CAUSES)[name]
    outcome = simulate(cause, seed, recommended=recommended)
    timeline = report.timeline(outcome.timeline)
    assert list(outcome.findings) == [], timeline
    assert blamed_nodes(outcome) == set(), timeline
    assert "pods_marked_not_ready" not in timeline
    assert outcome.breaks == [], timeline
    if not outcome.failures:
        return

    unavoidable_s = lost_s(simulate(cause, seed, recommended=recommended, flags=["--disable-node-health"]))
    for service, seconds in lost_s(outcome).items():
        assert service in unavoidable_s, timeline
        assert seconds <= unavoidable_s[service] + cause.margin_s, timeline
