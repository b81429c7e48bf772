"""Each check of an invariant of traffic steering names the node whose table a script has tampered with."""

import asyncio
import math
from ipaddress import IPv4Address, IPv6Address

import pytest

from config.model import AddressRange
from lab.observation.port_security import Offence
from metallb_py.kernel.netfilter.ruleset import Kind, Ruleset
from metallb_py.kernel.packets import arp
from speaker.decide.world import Link, Node
from speaker.steering.forwarding.model.tunnel import DEVICE, mac_of
from speaker.steering.forwarding.tunnel import layout as tunnel_layout
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.invariants import READING_S
from tests.support.simulated_cluster.nftables import CLIENT_TTL, Table
from tests.support.simulated_cluster.outcome import Breach
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.stage import Stage
from tests.support.simulated_cluster.story import Ip, Layout
from tests.support.simulated_cluster.tunnel import End

ONLY_ON_N1 = Ip(host=70, mode="layer2", policy="Local", workloads=("mail",))
LASTING = Kind("netdev", port=0, lease_s=math.inf, hook="")
SYN = "tcp flags & (syn | ack) == syn"
RECORD = "update @open { jhash ip saddr . ip daddr . th sport . th dport mod 1 seed 6 }"
LOWER_TTL = [*(f"ip ttl {old} ip ttl set {old - 1} return" for old in range(CLIENT_TTL, 1, -1)), "drop"]


def load(stage, name: str, *rules: str) -> Table:
    """Give a node rules for all packets. No IP moves, so its speaker has none of its own."""
    table = Table(LASTING, stage.world, stage.world.chance("numgen"))
    hook = f'type filter hook ingress device "{FIRST.interface}" priority 0'
    hooks = {"link": hook, "tunnel": hook.replace(FIRST.interface, DEVICE)}
    table.commit(
        Ruleset({**dict.fromkeys(hooks, rules), "lower-ttl": LOWER_TTL}, hooks, {"open": "timeout 60s"}), partial=False
    )
    stage.cluster.nodes[name].tables["netdev"] = table
    stage.world.changed()
    return table


def pass_to(stage, name: str) -> str:
    """Give all nodes a tunnel, which the basic install lacks, and return the rule that sends a packet to one."""
    nodes = stage.cluster.nodes
    macs = {name: mac_of(Node(name)) for name in nodes}
    peers = {mac: FIRST.address(name, 4) for name, mac in macs.items()}
    link = Link(2, FIRST.interface)
    everything = [(AddressRange(kind(0), kind(2**bits - 1)), link) for kind, bits in ((IPv4Address, 32), (IPv6Address, 128))]
    for node in nodes.values():
        mac = macs[node.name]
        node.tunnel = End(tunnel_layout.Layout(peers[mac], mac, peers, everything), expires_at=math.inf)
    mac = macs[name]
    return f'jump lower-ttl ether daddr set {mac.hex(":")} fwd to "{DEVICE}"'


def send_to_n2(stage, *rules: str) -> None:
    load(stage, "n2", *rules)
    for ip in stage.clients.neighbors:
        stage.clients.neighbors[ip] = stage.cluster.nodes["n2"]


def dead_end(stage):
    send_to_n2(stage, pass_to(stage, "n3"))


def drop(stage):
    load(stage, "n1", "drop")


def pass_own(stage):
    load(stage, "n1", pass_to(stage, "n2"))


def record_only_new(stage):
    load(stage, "n1", f"{SYN} {RECORD}")


def record_only_new_in_a_ring(stage):
    load(stage, "n1", f"{SYN} {RECORD}", f"ip ttl {CLIENT_TTL} {pass_to(stage, 'n2')}")
    load(stage, "n2", pass_to(stage, "n1"))


def record_own_client(stage):
    table = load(stage, "n3")
    for packet in stage.cluster.nodes["n3"].conntrack:
        table.update("open", packet.fingerprint)


def turn_away(stage):
    node = stage.cluster.nodes["n1"]
    node.quirks.holds_speaker = True
    node.speaker.process.kill()
    load(stage, "n1", f"{SYN} {pass_to(stage, 'n2')}")


def detour(stage):
    load(stage, "n1", RECORD)
    send_to_n2(stage, pass_to(stage, "n1"))


def next_hop_dies(stage):
    dead_end(stage)
    stage.cluster.power_off(stage.cluster.nodes["n3"])


def run_with(tamper, *, then=None, recommended=False):
    """Tamper for some seconds. `then` is a way to play a story, which judges the violations."""

    async def script(stage):
        tamper(stage)
        await asyncio.sleep(READING_S + 4)
        for node in stage.cluster.nodes.values():
            node.tables.clear()
        if then is not None:
            await then(stage, [story.Idle(seconds=1)])

    return run_script(Layout(nodes=3, recommended=recommended, ips=(ONLY_ON_N1,), inside_clients=("n3",)), script)


@pytest.mark.parametrize(
    ("tamper", "breach", "node"),
    [
        (dead_end, Breach.DEAD_END, "n3"),
        (drop, Breach.DROPS, "n1"),
        (pass_own, Breach.PASSES_OWN, "n1"),
        (record_only_new_in_a_ring, Breach.DOES_NOT_RECORD, "n1"),
        (record_own_client, Breach.RECORDS_OWN_CLIENT, "n3"),
        (turn_away, Breach.TURNS_AWAY, "n1"),
    ],
)
def test_a_violation_is_reported_with_its_node(tamper, breach, node):
    outcome = run_with(tamper)
    assert {(violation.breach, violation.node) for violation in outcome.violations} == {(breach, node)}
    assert any(line.text.startswith(f"{breach.invariant}: {node} ") for line in outcome.timeline)


@pytest.mark.parametrize("tamper", [detour, record_only_new, next_hop_dies])
def test_harmless_rules_and_a_dead_next_hop_are_no_violation(tamper):
    assert run_with(tamper).violations == []


@pytest.mark.parametrize(
    ("tamper", "play", "recommended", "is_finding"),
    [
        (pass_own, Stage.play_in_sequence, True, True),
        (pass_own, Stage.play_in_sequence, False, False),
        (pass_own, Stage.play_overlapping, True, False),
        (record_own_client, Stage.play_overlapping, True, True),
    ],
)
def test_a_violation_is_a_finding_where_the_promise_holds(tamper, play, recommended, is_finding):
    outcome = run_with(tamper, then=play, recommended=recommended)
    assert outcome.violations
    assert ("invariant: Own connections" in outcome.findings) == is_finding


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
