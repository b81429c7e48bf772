"""Traffic steering keeps connections through moves and faults. test_lap.py has what is particular to the lap."""

import asyncio

import pytest

from speaker.decide.time_limits import PREEMPT_DELAY_S
from tests.support.marks import LONG
from tests.support.simulated_cluster.netfilter import CONNTRACK_MAX
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.scripts.connections import Connections
from tests.support.simulated_cluster.scripts.controls import Controls, forwarding_on, run, speaker_on
from tests.support.simulated_cluster.scripts.owners import Owners, layout_with_homes
from tests.support.simulated_cluster.story import Ip, Layout, ReplaceSpeaker, Story, Update

SEEDS = range(6 if LONG else 1)
"""A seed also sets the number of nodes, from 2 to 4."""
TWO_NODES = 2
"""A seed."""
each_cluster = pytest.mark.parametrize(("seed", "direct"), [(seed, direct) for seed in SEEDS for direct in (False, True)])


def simulate(script, seed=0, *, direct=False, without_nft=()):
    """Run a script once there are open connections to one IP of each node."""

    async def with_connections(controls):
        for name in without_nft:
            controls.node(name).quirks.nft_fails = True
        owners = Owners(controls)
        await owners.settle(12)
        connections = Connections(controls)
        connections.connect()
        await script(controls, owners, connections)

    run(layout_with_homes(2 + (seed + 1) % 3, recommended=True, direct=direct), with_connections, seed=seed)


def commits(controls):
    return len(controls.lines("loads the ip table"))


def slow_down_conntrack(controls, seconds):
    for node in controls.nodes:
        node.quirks.conntrack_dump_s = seconds


@each_cluster
def test_a_pause_of_two_seconds_breaks_nothing_and_the_rules_come_to_rest(seed, direct):
    async def script(controls, owners, connections):
        await controls.silence(controls.chance.choice(controls.nodes), 2)
        assert owners.moves
        await asyncio.sleep(10)
        assert not connections.reset
        before = commits(controls)
        await asyncio.sleep(10)
        assert commits(controls) == before > 0

    simulate(script, seed, direct=direct)


@each_cluster
def test_a_dead_nodes_connections_are_reset_before_tcp_retransmits_at_three_seconds_and_no_others(seed, direct):
    async def script(controls, owners, connections):
        node = controls.chance.choice(controls.nodes)
        served = connections.count_on(node)
        began = controls.world.now
        controls.cluster.power_off(node)
        await asyncio.sleep(2.95)
        assert connections.nodes_of_resets() == [node] * served
        assert min(reset.at for reset in connections.reset) > began + 2

        connections.connect()
        await asyncio.sleep(20)
        await controls.start_speaker(node)
        await asyncio.sleep(PREEMPT_DELAY_S + 15)
        assert owners.current == owners.home
        assert len(connections.reset) == served
        connections.connect(12)
        assert connections.count_on(node)

    simulate(script, seed, direct=direct)


@each_cluster
def test_a_crash_and_a_rollout_break_nothing(seed, direct):
    async def script(controls, _owners, connections):
        async def restart(stop, node):
            await stop(node)
            await asyncio.sleep(controls.chance.uniform(1, 4))
            connections.connect(1)
            await controls.start_speaker(node)
            await asyncio.sleep(7)

        await restart(controls.kill_speaker, controls.chance.choice(controls.nodes))
        for node in controls.nodes:
            await restart(controls.delete_speaker, node)
        assert not connections.reset

    simulate(script, seed, direct=direct)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_rollout_waits_for_each_speakers_rules_and_breaks_nothing(seed):
    async def script(controls, _owners, connections):
        for node in controls.nodes:
            await controls.delete_speaker(node)
            await asyncio.sleep(3)
            await controls.start_speaker(node)
            await controls.wait_for_pods()
            assert forwarding_on(node).tables.loaded.ips
            connections.connect()
        await asyncio.sleep(5)
        assert not connections.reset

    simulate(script, seed, direct=True)


@pytest.mark.parametrize("direct", [False, True])
def test_a_hung_conntrack_does_not_delay_readiness(direct):
    async def script(controls, _owners, _connections):
        node = controls.node("n1")
        await controls.kill_speaker(node)  # No IP moves, as it would in a rollout.
        node.quirks.conntrack_dump_s = 1000
        await controls.start_speaker(node)
        started_at = controls.world.now
        await controls.wait_for_pods()
        assert controls.world.now - started_at < 3

    simulate(script, direct=direct)


@pytest.mark.parametrize("direct", [False, True])
def test_a_failover_does_not_wait_for_a_large_conntrack_table(direct):
    async def script(controls, _owners, connections):
        node = controls.chance.choice(controls.nodes)
        slow_down_conntrack(controls, 6)
        connections.connect(30)
        served = connections.count_on(node)
        controls.cluster.power_off(node)
        await asyncio.sleep(1.2)
        connections.connect(30)
        assert not connections.unanswered
        await asyncio.sleep(1.75)
        assert len(connections.reset) == served
        await asyncio.sleep(13)
        assert len(connections.reset) == served

    simulate(script, 1, direct=direct)


def test_a_crashed_speaker_that_is_asked_before_it_has_joined_everyone_keeps_its_nodes_connections():
    async def script(controls, _owners, connections):
        crashed, _, far = controls.nodes
        connections.connect(12)
        await controls.kill_speaker(crashed)
        await asyncio.sleep(2)
        gossip = controls.cluster.gossip
        ports = {port.node: port for port in gossip.ports.values()}
        gossip.network.set_link(ports[crashed], ports[far], delay_s=0.04)
        await controls.start_speaker(crashed)
        await asyncio.sleep(5)
        assert not connections.reset

    simulate(script, direct=True)


@pytest.mark.parametrize("stop", [Controls.delete_speaker, Controls.kill_speaker])
def test_a_node_that_finishes_draining_during_a_speaker_restart_breaks_no_other_connection(stop):
    async def script(controls, _owners, connections):
        last, restarting, between = controls.nodes
        for in_maintenance in ([restarting, between], [restarting, last], []):
            controls.set_maintenance(*in_maintenance)
            await asyncio.sleep(3)
            connections.connect()
        await stop(controls, restarting)
        connections.close(between)
        await asyncio.sleep(10)
        await controls.start_speaker(restarting)
        await asyncio.sleep(70)
        assert not connections.reset
        assert not any(forwarding_on(between).drains.counts.values())

    simulate(script, direct=True)


@pytest.mark.parametrize("direct", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_sequence_of_planned_moves_breaks_a_connection(seed, direct):
    async def script(controls, _owners, connections):
        nodes = controls.nodes
        chance = controls.chance
        for _ in range(12):
            controls.set_maintenance(*chance.sample(nodes, chance.randrange(len(nodes))))
            for _ in range(chance.randint(4, 40)):
                await asyncio.sleep(0.1)
                connections.connect(int(chance.random() < 0.15))
            connections.close(chance.choice(nodes))
        await asyncio.sleep(6)
        assert not connections.reset

    simulate(script, 3 * seed + 1, direct=direct)


@pytest.mark.parametrize("direct", [False, True])
@pytest.mark.parametrize("drained", ["n1", "n2", "n3"] if LONG else ["n1"])
def test_a_switch_reboot_while_a_node_drains_breaks_nothing(drained, direct):
    async def script(controls, _owners, connections):
        controls.set_maintenance(controls.node(drained))
        await asyncio.sleep(3)
        await asyncio.gather(*(controls.silence(node, 15) for node in controls.nodes))
        await asyncio.sleep(10)
        assert not connections.reset

    simulate(script, direct=direct)


@pytest.mark.parametrize("seed", SEEDS)
def test_udp_flows_that_began_while_a_node_had_no_carrier_survive_its_return(seed):
    async def script(controls, owners, _connections):
        node = controls.chance.choice(controls.nodes)
        unplugged = controls.world.spawn(controls.unplug(node, 6, *node.networks))
        await asyncio.sleep(5)
        assert owners.current != owners.home
        flows = Connections(controls, protocol="udp")
        flows.connect()
        assert not flows.unanswered

        await unplugged
        await asyncio.sleep(0.001)  # Its speaker has seen the carrier, but has yet to rejoin.
        flows.send_on_all()
        await asyncio.sleep(10)
        assert owners.current == owners.home
        assert not flows.reset

    simulate(script, seed)


def test_a_node_with_a_bouncing_link_takes_its_ip_back_from_a_dead_replacement():
    async def script(controls, owners, _connections):
        node, replacement = controls.nodes
        service = next(service for service in controls.cluster.services if owners.home[service.addresses[0]] is node)
        unplugged = controls.world.spawn(controls.unplug(node, 4, *node.networks))
        await asyncio.sleep(3)
        assert controls.stage.clients.first_hops(service, service.addresses[0]) == [replacement]
        controls.cluster.power_off(replacement)

        await unplugged
        for _ in range(3):
            await asyncio.sleep(0.7)
            await controls.unplug(node, 0.4, *node.networks)
        assert controls.stage.clients.first_hops(service, service.addresses[0]) == [node]

    simulate(script, TWO_NODES)


@pytest.mark.parametrize("paused", ["n2", "n3"])
def test_a_pause_while_another_node_drains_breaks_nothing(paused):
    async def script(controls, _owners, connections):
        controls.set_maintenance(controls.node("n1"))
        await asyncio.sleep(3)
        controls.set_silent(controls.node(paused), silent=True)
        await asyncio.sleep(1.5)
        connections.connect()
        await controls.silence(controls.node(paused), 0.5)
        await asyncio.sleep(10)
        assert not connections.reset

    simulate(script)


def test_failed_rule_updates_keep_the_old_rules_until_a_retry_succeeds():
    async def script(controls, _owners, connections):
        node, other, _ = controls.nodes
        steering = speaker_on(node).steering
        node.quirks.nft_fails = True
        controls.set_maintenance(node, other)  # The move of its own IP alone would need no update.
        await asyncio.sleep(20)
        assert not connections.reset
        assert not connections.count_lost()
        assert "cannot run nft" in steering.report().problem
        node.quirks.nft_fails = False
        await asyncio.sleep(11)
        assert not steering.report().problem
        assert not connections.reset

    simulate(script)


def test_one_speaker_that_cannot_steer_keeps_all_patient():
    async def script(controls, owners, connections):
        await controls.silence(controls.node("n1"), 1.5)
        await asyncio.sleep(10)
        assert not owners.moves
        assert not connections.reset
        controls.node("n2").quirks.nft_fails = False
        await asyncio.sleep(20)
        await controls.silence(controls.node("n1"), 1.5)
        assert owners.moves

    simulate(script, without_nft=["n2"])


@pytest.mark.parametrize("direct", [False, True])
def test_the_ports_of_forwarded_connections_can_be_reused_on_another_node(direct):
    async def script(controls, _owners, lasting):
        first, _second = controls.nodes
        short = Connections(controls, first_port=20_000)
        short.connect(20)
        controls.set_maintenance(first)
        await asyncio.sleep(5)
        assert short.count_on(first)
        short.close(*controls.nodes)

        later = Connections(controls, first_port=20_000)
        later.connect(20)
        assert (later.count_on(first), later.unanswered) == (0, 0)
        controls.set_maintenance()
        await asyncio.sleep(5)
        assert not later.reset
        assert not lasting.reset

    simulate(script, TWO_NODES, direct=direct)


@pytest.mark.parametrize("direct", [False, True])
def test_new_connections_follow_the_only_pod_to_a_node_once_its_next_speaker_runs(direct):
    ip = Ip(host=103, mode="layer2", policy="Local", workloads=("mail", "dns"), direct=direct)
    layout = Layout(nodes=3, recommended=True, ips=(ip,), mail_on="n3")
    events = (ReplaceSpeaker(node="n2", seconds=40), Update(at=5, workload="mail", node="n2"))
    outcome = run_story(Story(seed=910244, layout=layout, events=events))
    assert [violation.detail for violation in outcome.violations] == []
    assert outcome.failed.keys() == {"mail-103"}
    assert outcome.failures[-1].at < 45


@pytest.mark.parametrize(("entries", "survive"), [(CONNTRACK_MAX, True), (CONNTRACK_MAX // 2, False)])
def test_connections_through_a_node_that_fails_probes_survive_only_if_its_conntrack_table_is_full(entries, survive):
    async def script(controls, owners, connections):
        node = controls.node("n1")
        served = connections.count_on(node)
        assert served
        node.quirks.drops_new_flows = True
        node.quirks.conntrack_entries = entries
        await controls.wait_for(lambda: controls.lines("NotForwarding", "n1"))
        await asyncio.sleep(1)
        node.quirks.conntrack_entries = 0  # It empties before probes pass again.
        await asyncio.sleep(6)
        assert owners.moves
        assert connections.nodes_of_resets() == ([] if survive else [node] * served)

    simulate(script)
