"""Each check of an invariant of traffic steering names the node whose table a script has tampered with."""

import asyncio
import math
from ipaddress import IPv4Address

import pytest

from config.model import AddressRange
from lab.observation.port_security import Offence
from metallb_py.kernel.netfilter.ruleset import Ruleset
from metallb_py.kernel.packets import arp
from speaker.decide.world import Link, Node
from speaker.steering.forwarding.lap.rules import KINDS
from speaker.steering.forwarding.tunnel import layout as tunnel_layout
from speaker.steering.forwarding.tunnel.state import DEVICE, gateway_of, mac_of
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.nftables import CLIENT_TTL, Table
from tests.support.simulated_cluster.outcome import Breach
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.stage import Stage
from tests.support.simulated_cluster.story import Ip, Layout
from tests.support.simulated_cluster.tunnel import End

ONLY_ON_N1 = Ip(host=70, mode="layer2", policy="Local", workloads=("mail",))
TAMPER_S = 4
MACS = {name: mac_of(Node(name)) for name in ("n1", "n2", "n3")}


def load(stage, name: str, *rules: str) -> None:
    """Give a node rules for all IPv4 packets. In the basic install, its speaker has none of its own."""
    table = Table(KINDS[4], stage.world, stage.world.chance("numgen"))
    gateways = [f"{number} : {gateway_of(mac, 4)}" for number, mac in enumerate(MACS.values(), 1)]
    hooks = {"arrive": "type filter hook prerouting priority 0"}
    table.commit(Ruleset({"arrive": rules}, hooks, maps={"gateways": ""}, elements={"gateways": gateways}))
    stage.cluster.nodes[name].tables["ip"] = table
    stage.world.changed()


def pass_to(stage, name: str) -> str:
    """Give all nodes a tunnel, which the basic install lacks, and return the rule that sends a packet to one."""
    nodes = stage.cluster.nodes
    peers = {mac: FIRST.address(name, 4) for name, mac in MACS.items()}
    link = Link(2, FIRST.interface)
    everything = [(AddressRange(IPv4Address(0), IPv4Address(2**32 - 1)), link)]
    for node in nodes.values():
        mac = MACS[node.name]
        node.tunnel = End(tunnel_layout.Layout(peers[mac], mac, peers, everything), expires_at=math.inf)
    return f'meta priority set {nodes[name].number} dup to meta priority map @gateways device "{DEVICE}" drop'


def send_to_n2(stage, *rules: str) -> None:
    load(stage, "n2", *rules)
    for ip in stage.clients.neighbors:
        if ip.version == 4:
            stage.clients.neighbors[ip] = stage.cluster.nodes["n2"]


def miss(stage):
    send_to_n2(stage, pass_to(stage, "n3"))


def drop(stage):
    load(stage, "n1", "drop")


def pass_own(stage):
    load(stage, "n1", pass_to(stage, "n2"))
    load(stage, "n2", "accept")


def round_trip(stage):
    load(stage, "n1", f"ip ttl {CLIENT_TTL} {pass_to(stage, 'n2')}")
    load(stage, "n2", pass_to(stage, "n1"))


def detour(stage):
    send_to_n2(stage, pass_to(stage, "n1"))


def next_hop_dies(stage):
    miss(stage)
    stage.cluster.power_off(stage.cluster.nodes["n3"])


def run_with(tamper, *, then=None, recommended=False):
    """Tamper for some seconds. `then` is a way to play a story, which judges the violations."""

    async def script(stage):
        tamper(stage)
        await asyncio.sleep(TAMPER_S)
        for node in stage.cluster.nodes.values():
            node.tables.clear()
        if then is not None:
            await then(stage, [story.Idle(seconds=1)])

    return run_script(Layout(nodes=3, recommended=recommended, ips=(ONLY_ON_N1,)), script)


@pytest.mark.parametrize(
    ("tamper", "breach", "node"),
    [
        (miss, Breach.MISSES, "n3"),
        (drop, Breach.DROPS, "n1"),
        (pass_own, Breach.PASSES_OWN, "n2"),
    ],
)
def test_a_violation_is_reported_with_its_node(tamper, breach, node):
    outcome = run_with(tamper)
    assert {(violation.breach, violation.node) for violation in outcome.violations} == {(breach, node)}
    assert any(line.text.startswith(f"{breach.invariant}: {node} ") for line in outcome.timeline)


@pytest.mark.parametrize("tamper", [detour, round_trip, next_hop_dies])
def test_harmless_rules_and_a_dead_next_hop_are_no_violation(tamper):
    assert run_with(tamper).violations == []


@pytest.mark.parametrize(
    ("tamper", "play", "recommended", "is_finding"),
    [
        (pass_own, Stage.play_in_sequence, True, True),
        (pass_own, Stage.play_in_sequence, False, False),
        (pass_own, Stage.play_overlapping, True, False),
    ],
)
def test_a_violation_is_a_finding_where_the_promise_holds(tamper, play, recommended, is_finding):
    outcome = run_with(tamper, then=play, recommended=recommended)
    assert outcome.violations
    assert ("invariant: Complete lap" in outcome.findings) == is_finding


def test_the_switch_drops_a_frame_for_another_hosts_ip_and_the_story_fails():
    forged = []
    received = []

    def forge(stage):
        switch = stage.cluster.switch
        sender = stage.cluster.nodes["n2"]
        switch.attach(stage.cluster.nodes["n3"], FIRST, received.append)
        forged.append(arp.announcement(sender.macs[FIRST], FIRST.address("n1", 4), arp.REPLY))
        switch.send(sender, FIRST, forged[0])

    (finding,) = run_with(forge).findings.values()
    assert f"a node sends {Offence.PROXY_ANSWER}" in str(finding)
    assert forged[0] not in received
