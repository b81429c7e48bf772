"""Starved speakers still fail over, a node with a bad link ranks last, and false alarms move nothing."""

import asyncio
import os

import pytest
from msgspec.structs import replace

from tests.support.marks import LONG
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.plan import FIRST, SECOND
from tests.support.simulated_cluster.scripts.controls import run, speaker_on
from tests.support.simulated_cluster.scripts.owners import Owners, layout_with_homes

SEEDS = range(int(os.environ.get("SEEDS", "3" if LONG else "1")))
SIZES = [2, 3, 5] if LONG or len(SEEDS) > 1 else [2, 3]
both_installs = pytest.mark.parametrize("recommended", [False, True], ids=["basic", "recommended"])


def simulate(script, nodes=3, *, recommended=False, **site):
    """Run a script once every node announces one IP."""

    async def with_owners(controls):
        owners = Owners(controls)
        await owners.settle(6 + controls.chance.random())
        await script(controls, owners)

    layout = replace(layout_with_homes(nodes, recommended=recommended), **site)
    for seed in SEEDS:
        run(layout, with_owners, seed=seed)


def starve(controls, nodes, stall_s, seconds):
    for node in nodes:
        controls.world.spawn(node.starve_speaker(stall_s, seconds))


def set_loss(controls, nodes, share):
    for node in nodes:
        controls.cluster.switch.set_loss(node, sending=share, receiving=share)


async def flap(controls, node, *, times, up_s=10, carrier=False):
    for _ in range(times):
        await (controls.silence(node, 5) if carrier else controls.unplug(node, 5, FIRST))
        await asyncio.sleep(up_s)


def logged(controls, text):
    """Return the nodes whose speaker has logged a text."""
    return {node.name for node in controls.nodes if controls.lines(text, node.name)}


def ever_ranked_last(controls):
    return logged(controls, "node_unhealthy reason=UnreliableLink")


def impaired(controls, reason):
    """Return the nodes whose metric shows an impairment now."""
    names = set()
    for node, speaker in controls.speakers().items():
        (metric,) = speaker.context.metrics.health.node_impaired.collect()
        if any(sample.value and sample.labels["reason"] == reason for sample in metric.samples):
            names.add(node.name)
    return names


def clients_moves(controls, ip):
    """Return the nodes to which the client has sent an IP's traffic, in order."""
    return [line.split()[-1] for line in controls.lines(f"sends {ip} to", "client")]


def announced(node):
    return set(speaker_on(node).layer2.ownership.owned())


# Lack of CPU.


def longest_starved_failover_s(stall_s, size, *, recommended):
    durations_s = []

    async def script(controls, owners):
        dead, *survivors = controls.nodes
        starve(controls, survivors, stall_s, 10)
        await asyncio.sleep(3)
        cut_at = controls.world.now
        controls.cluster.power_off(dead)
        await asyncio.sleep(6)
        assert owners.homes_left() == {"n1"}
        durations_s.append(owners.moves[-1].at - cut_at)

    simulate(script, size, recommended=recommended)
    return max(durations_s)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("stall_s", [0.1, 0.5])
def test_starved_speakers_fail_over_in_time_and_no_later_with_the_recommended_install(stall_s, size):
    default_s = longest_starved_failover_s(stall_s, size, recommended=False)
    recommended_s = longest_starved_failover_s(stall_s, size, recommended=True)
    assert recommended_s <= default_s <= 5


@both_installs
@pytest.mark.parametrize("starved", ["n2", "n3"])
def test_one_starved_speaker_does_not_hold_up_a_failover(starved, recommended):
    async def script(controls, owners):
        starve(controls, [controls.node(starved)], 0.35, 10)
        controls.cluster.power_off(controls.node("n1"))
        await asyncio.sleep(5)
        assert owners.homes_left() == {"n1"}

    simulate(script, recommended=recommended)


@both_installs
@pytest.mark.parametrize("names", [["n1"], ["n1", "n2", "n3"]])
def test_starvation_alone_is_reported_and_moves_nothing(names, recommended):
    async def script(controls, owners):
        starve(controls, map(controls.node, names), 0.5, 30)
        await asyncio.sleep(30)
        assert impaired(controls, "SpeakerStarved") == set(names)
        await asyncio.sleep(21)
        assert impaired(controls, "SpeakerStarved") == set()
        assert logged(controls, "PacketLoss") == set()
        assert owners.moves == []

    simulate(script, recommended=recommended)


def test_short_waits_for_cpu_are_not_reported():
    async def script(controls, _owners):
        starve(controls, controls.nodes, 0.07, 40)
        await asyncio.sleep(40)
        assert logged(controls, "SpeakerStarved") == logged(controls, "PacketLoss") == set()

    simulate(script, recommended=True)


# Flapping.


@both_installs
@pytest.mark.parametrize(
    ("size", "times", "up_s", "carrier"), [(3, 8, 10, False), (2, 3, 10, False), (3, 3, 30, True), (5, 3, 3, True)]
)
def test_a_flapping_link_causes_two_failovers(size, times, up_s, carrier, recommended):
    async def script(controls, owners):
        ips = controls.cluster.services[0].addresses

        async def moves_during_flaps(count):
            """Return for each IP whether each of the client's moves led to n1."""
            earlier = {ip: len(clients_moves(controls, ip)) for ip in ips}
            await flap(controls, controls.node("n1"), times=count, up_s=up_s, carrier=carrier)
            return [[node == "n1" for node in clients_moves(controls, ip)[start:]] for ip, start in earlier.items()]

        away_and_back = [False, True]
        for moves in await moves_during_flaps(1):
            # The replacement's last gratuitous ARP can fall between n1's return and its rejoining.
            assert moves in (away_and_back, away_and_back * 2)
        for moves in await moves_during_flaps(times - 1):
            assert moves == [False]
        assert owners.homes_left() == {"n1"}
        assert ever_ranked_last(controls) == (set() if carrier else {"n1"})
        assert logged(controls, "node_impaired reason=LinkFlapping") == {"n1"}
        await controls.wait_for(lambda: logged(controls, "preempt_delay_ended"))
        await asyncio.sleep(2)
        assert owners.current == owners.home

    simulate(script, size, recommended=recommended)


def test_after_an_outage_the_crash_of_the_only_other_speaker_is_no_flap():
    async def script(controls, owners):
        n1, n2 = controls.nodes
        await flap(controls, n1, times=1)
        await controls.kill_speaker(n2)
        await asyncio.sleep(15)
        assert ever_ranked_last(controls) == set()
        assert set(owners.current.values()) == {n1}

    simulate(script, 2)


@both_installs
def test_after_an_outage_the_last_survivor_keeps_its_ips_without_an_api_server(recommended):
    async def script(controls, _):
        n1, *others = controls.nodes
        own = announced(n1)
        await flap(controls, n1, times=1, carrier=True)
        controls.cluster.api.crash()
        for node in others:
            controls.cluster.power_off(node)
        for _ in range(100):
            await asyncio.sleep(0.1)
            assert announced(n1) == own

    simulate(script, recommended=recommended)


@pytest.mark.parametrize("gateway", [False, True])
def test_with_two_nodes_flapping_with_carrier_is_only_reported(gateway):
    async def script(controls, _):
        await flap(controls, controls.node("n1"), times=3, up_s=5, carrier=True)
        assert logged(controls, "node_impaired reason=LinkFlapping") == {"n1", "n2"}
        assert ever_ranked_last(controls) == set()
        assert logged(controls, "preempt_delay") == set()

    simulate(script, 2, gateway=gateway)


def test_lost_carrier_shows_which_of_two_nodes_flaps():
    async def script(controls, _):
        await flap(controls, controls.node("n1"), times=2, up_s=5)
        assert ever_ranked_last(controls) == {"n1"}

    simulate(script, 2, gateway=False)


@pytest.mark.parametrize(("networks", "expected"), [((FIRST, SECOND), {"n1"}), ((FIRST,), set())], ids=["both", "memberlist's"])
def test_with_clients_on_a_second_network_carrier_counts_only_if_that_loses_it_too(networks, expected):
    async def script(controls):
        await controls.wait_for_pods()
        for _ in range(2):
            await asyncio.sleep(6)
            await controls.unplug(controls.node("n1"), 5, *networks)
        assert ever_ranked_last(controls) == expected

    layout = layout_with_homes(3, networks=2)
    run(replace(layout, ips=layout.ips[-1:]), script)


@both_installs
@pytest.mark.parametrize("size", [3, 4])
def test_repeated_partitions_of_one_node_are_no_other_nodes_flapping(size, recommended):
    async def script(controls, _):
        n1, *others = controls.nodes
        for _ in range(4):
            with controls.cluster.switch.cut([n1], others):
                await asyncio.sleep(10)
            await asyncio.sleep(3)
        assert logged(controls, "node_impaired") == {"n1"}

    simulate(script, size, recommended=recommended)


@both_installs
def test_one_outage_and_short_pauses_are_no_flapping(recommended):
    async def script(controls, owners):
        n1 = controls.node("n1")
        for seconds in (4.5, 2, 2):
            n1.pause()
            await asyncio.sleep(seconds)
            n1.resume()
            await asyncio.sleep(3)
            assert owners.current == owners.home
        assert logged(controls, "node_impaired") == set()

    simulate(script, recommended=recommended)


@both_installs
@pytest.mark.parametrize("size", SIZES)
def test_a_flapping_switch_is_no_nodes_fault(size, recommended):
    async def script(controls, owners):
        await asyncio.gather(*(flap(controls, node, times=3, up_s=5) for node in controls.nodes))
        assert ever_ranked_last(controls) == set()
        assert owners.current == owners.home

    simulate(script, size, recommended=recommended)


def test_a_flapping_switch_blames_no_node_that_drops_its_addresses():
    async def script(controls, owners):
        await controls.stage.play(story.Reboot(node="n2", seconds=10))  # It makes n1 ask the gateway.
        await asyncio.sleep(90)
        await asyncio.gather(*(flap(controls, node, times=2, up_s=20) for node in controls.nodes))
        assert ever_ranked_last(controls) == set()
        assert owners.current == owners.home

    simulate(script, 2, drops_addresses=True)


# Packet loss.


@both_installs
@pytest.mark.parametrize(("size", "sending", "receiving"), [(3, 0.3, 0.3), (4, 0.2, 0.2), (3, 0.3, 0), (5, 0, 0.3)])
def test_a_lossy_node_gives_up_its_ips_until_it_is_repaired(size, sending, receiving, recommended):
    async def script(controls, owners):
        n1 = controls.node("n1")
        controls.cluster.switch.set_loss(n1, sending=sending, receiving=receiving)
        await asyncio.sleep(30)
        assert n1 not in owners.current.values()
        assert impaired(controls, "PacketLoss") == {"n1"}
        await asyncio.sleep(10)
        assert announced(n1) == set()
        set_loss(controls, [n1], 0)
        await asyncio.sleep(65)
        assert owners.current == owners.home
        assert owners.homes_left() == {"n1"}

    simulate(script, size, recommended=recommended)


@both_installs
@pytest.mark.parametrize(
    ("size", "lossy", "share", "gateway", "reporting"),
    [
        (3, 1, 0.01, True, set()),
        (3, 3, 0.2, True, {"n1", "n2", "n3"}),
        (3, 3, 0.2, False, {"n1", "n2", "n3"}),
        (2, 1, 0.2, False, {"n1", "n2"}),
    ],
    ids=["slight", "everywhere", "no router", "two nodes without a router"],
)
def test_loss_without_evidence_against_a_node_moves_nothing(size, lossy, share, gateway, reporting, recommended):
    async def script(controls, owners):
        set_loss(controls, controls.nodes[:lossy], share)
        await asyncio.sleep(60)
        await controls.wait_for(lambda: logged(controls, "node_impaired reason=PacketLoss") >= reporting)
        assert impaired(controls, "PacketLoss") == reporting
        assert ever_ranked_last(controls) == set()
        assert owners.moves == []

    simulate(script, size, recommended=recommended, gateway=gateway)


@both_installs
def test_the_highest_tolerated_loss_moves_nothing(recommended):
    """It may be reported: in about one minute of a hundred, chance doubles the share of lost pings."""

    async def script(controls, owners):
        set_loss(controls, [controls.node("n1")], 0.02)
        await asyncio.sleep(60)
        assert ever_ranked_last(controls) == set()
        assert owners.moves == []

    simulate(script, recommended=recommended)


@both_installs
@pytest.mark.parametrize("gateway", [True, False], ids=["router", "no router"])
def test_a_loss_of_five_percent_is_reported(gateway, recommended):
    async def script(controls, _):
        set_loss(controls, [controls.node("n1")], 0.05)
        await controls.wait_for(lambda: "n1" in logged(controls, "node_impaired reason=PacketLoss"))

    simulate(script, recommended=recommended, gateway=gateway)


def test_moderate_loss_on_the_uplink_of_a_minority_counts_against_it():
    async def script(controls, _):
        await controls.stage.play(story.LoseOnUplink(nodes=("n2", "n3"), seconds=90, share=0.1))
        assert ever_ranked_last(controls) == {"n2", "n3"}

    simulate(script, 5)


@pytest.mark.parametrize(
    ("size", "behind", "with_gateway", "sides"),
    [
        (2, ("n2",), False, "of n2 unanswered, and answers n1;"),
        (3, ("n2", "n3"), False, "of n2, n3 unanswered, and answers n1;"),
        (3, ("n1",), True, "of n2, n3 unanswered, and answers n1;"),
    ],
    ids=["two nodes", "an uplink of two", "a router VM beside one"],
)
def test_without_a_healthy_majority_both_sides_are_named_and_nothing_moves(size, behind, with_gateway, sides):
    async def script(controls, owners):
        await controls.stage.play(story.LoseOnUplink(nodes=behind, seconds=45, share=0.15))
        (warning,) = controls.lines(sides, "n2")
        assert "lbctl maintenance start" in warning
        assert ever_ranked_last(controls) == set()
        assert owners.moves == []

    simulate(script, size, gateway_behind_uplink=with_gateway)


def test_bursts_of_traffic_do_not_excuse_a_lossy_link():
    async def script(controls, owners):
        await controls.stage.play(story.LosePackets(node="n1", seconds=30, share=0.15))
        assert owners.homes_left() == {"n1"}

    simulate(script, in_use=("n1",))


def test_loss_on_a_steadily_busy_link_is_only_reported():
    async def script(controls, owners):
        n1 = controls.node("n1")
        set_loss(controls, [n1], 0.15)
        for _ in range(1200):  # The report waits for twenty lost pings, which by chance takes from 35 to 70 s.
            n1.received_bytes += 700_000
            await asyncio.sleep(0.1)
        assert "n1" in impaired(controls, "PacketLoss")
        assert owners.moves == []

    simulate(script)


def test_late_answers_of_the_gateway_are_no_loss():
    async def script(controls, _):
        await controls.stage.play(story.DropDatagrams(node="n1", seconds=60, share=0.5))
        assert ever_ranked_last(controls) == set()

    simulate(script, delayed=("n1",))


@both_installs
def test_a_lossy_node_keeps_the_ips_that_only_it_can_serve(recommended):
    async def script(controls):
        n1 = controls.node("n1")
        await controls.wait_for_pods()
        set_loss(controls, [n1], 0.3)
        await asyncio.sleep(40)
        assert ever_ranked_last(controls) == {"n1"}
        assert announced(n1) == set(controls.cluster.services[0].addresses)

    layout = layout_with_homes(3, recommended=recommended)
    local = replace(layout.ips[0], policy="Local")
    run(replace(layout, ips=(local,), web_on=("n1",)), script)


@both_installs
def test_a_lossy_node_withdraws_its_routes(recommended):
    async def script(controls):
        def next_hops():
            service = controls.cluster.services[0]
            return [{node.name for node in controls.stage.clients.first_hops(service, ip)} for ip in service.addresses]

        await controls.wait_for(lambda: next_hops() == [{"n1", "n2", "n3"}] * 2)
        await asyncio.sleep(10)
        set_loss(controls, [controls.node("n1")], 0.3)
        await asyncio.sleep(30)
        assert next_hops() == [{"n2", "n3"}] * 2

    layout = layout_with_homes(3, recommended=recommended)
    routed = replace(layout.ips[0], mode="bgp")
    run(replace(layout, ips=(routed,)), script)


@both_installs
def test_of_two_nodes_the_healthy_one_wins_the_clients_back_from_a_deaf_one(recommended):
    async def script(controls, _):
        deaf, healthy = controls.nodes
        controls.cluster.switch.set_loss(deaf, sending=0, receiving=1)
        await asyncio.sleep(18)
        for service in controls.cluster.services:
            for ip in service.addresses:
                assert list(controls.stage.clients.first_hops(service, ip)) == [healthy]

    simulate(script, 2, recommended=recommended)
