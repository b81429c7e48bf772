"""Harmless faults move no IP and withdraw no route, and a real fault moves only the faulty node's IPs."""

import asyncio
import os

import pytest

from lab.clients.kubectl import custom_resource
from memberlist.safeguards import BACK_OFF_S, RESTART_LIMIT_S
from speaker.bgp.advertising import routes
from speaker.bgp.announcer import StartUp
from speaker.decide.time_limits import ANSWER_S
from speaker.layer2.probe.arp_probe import CONFLICT_DETECTION_SCHEDULE
from speaker.steering.forwarding.tunnel.peer_tests import FAST_S, FIRST_ATTEMPTS
from tests.support.marks import LONG
from tests.support.simulated_cluster.plan import FIRST, SECOND
from tests.support.simulated_cluster.scripts.controls import run, speaker_on
from tests.support.simulated_cluster.scripts.owners import POLL_S, Owners, layout_with_homes

SEEDS = range(int(os.environ["SEEDS"])) if "SEEDS" in os.environ else (0, 1, 3, 8) if LONG else (0, 1)
"""A seed also sets the number of nodes, from 2 to 10."""
FAST = ("--fast-failover", "--traffic-steering")
SOME_NETWORKS = ([FIRST], [SECOND], [FIRST, SECOND])


def simulate(script, nodes, seed=0, flags=()):
    """Run a script once every node announces one IP on each of two networks."""

    async def with_owners(controls):
        owners = Owners(controls)
        await owners.settle(6)
        await script(controls, owners)

    run(layout_with_homes(nodes, networks=2), with_owners, seed=seed, flags=flags)


async def slow_link(controls, node, seconds):
    controls.set_delay(node, 0.3)
    await asyncio.sleep(seconds)
    controls.set_delay(node, 0)


async def crash(controls, node, seconds):
    await controls.kill_speaker(node)
    await asyncio.sleep(seconds)
    await controls.start_speaker(node)


async def power_cut(controls, node, seconds):
    controls.cluster.power_off(node)
    await asyncio.sleep(seconds)
    await controls.start_speaker(node)


async def switch_reboot(controls, seconds, *networks):
    """The ports come up within 5 s of each other.

    The control plane goes down with the first network. Otherwise it would mark all Pods as not ready, which is not harmless.
    """
    if FIRST in networks:
        controls.cluster.api.crash()
        controls.world.after(seconds, controls.cluster.api.restart)
    outages = [controls.unplug(node, seconds + controls.chance.uniform(0, 5), *networks) for node in controls.nodes]
    await asyncio.gather(*outages)


async def assert_all_ips_end_at_home(owners):
    await asyncio.sleep(20)
    assert owners.current == owners.home
    assert all(owners.answering(ip) == [node] for ip, node in owners.home.items())


def patience(controls):
    return {speaker.membership.memberlist.patient for speaker in controls.speakers().values()}


class History:
    """One fault after the other, beside an endless rollout.

    `withdrawing` names the reachable nodes that have decided against a route. No BGPPeer exists, because a session would end
    with its speaker.
    """

    def __init__(self, controls, owners):
        self.withdrawing = set()
        self._judged = {}
        """The last world of each node whose routes were looked at."""
        self._controls = controls
        self._owners = owners
        self._chance = controls.chance
        self._nodes = controls.nodes
        self._restarting = asyncio.Lock()
        """Held while a speaker is away."""
        self._replacements = []
        """Each replaced speaker's node, with the times between which its IPs may be elsewhere."""

    def needless_moves(self):
        def is_in_replacement(move):
            return any(node is move.home and began <= move.at <= ended for node, began, ended in self._replacements)

        return [move for move in self._owners.moves if not is_in_replacement(move)]

    async def watch_routes(self):
        self._controls.cluster.configure(custom_resource("BGPAdvertisement", "all"))
        await asyncio.sleep(1)
        self._controls.world.spawn(self._keep_watching_routes())

    async def play(self, faulty=None):
        rollout = self._controls.world.spawn(self._roll_out())
        for turn in range(12):
            await self._harmless_fault()
            if faulty is not None and turn % 4 == 1:
                await self._real_fault(faulty)
        async with self._restarting:
            rollout.cancel()
        await asyncio.sleep(0 if faulty is None else 60)  # Hold-downs.
        await assert_all_ips_end_at_home(self._owners)
        assert self._judged.keys() == set(self._nodes)

    async def _keep_watching_routes(self):
        while True:
            await asyncio.sleep(POLL_S)
            for node, speaker in self._controls.speakers().items():
                world = speaker.reconciler.world
                has_started = speaker.bgp.announcer.start_up is StartUp.COMPLETE and not speaker.reconciler.plan_pending()
                if not has_started or FIRST in node.dead_links or self._judged.get(node) is world:
                    continue
                self._judged[node] = world
                for service in world.services.values():
                    decision = routes.decide(service, world.cluster, node.name)
                    if not decision.offers:
                        self._controls.world.note(node.name, f"would withdraw {service.key}: {decision}")
                        self.withdrawing.add(node.name)

    async def _roll_out(self):
        controls = self._controls
        while True:
            for node in self._chance.sample(self._nodes, len(self._nodes)):
                await asyncio.sleep(self._chance.uniform(0, 3))
                async with self._restarting:
                    began = controls.world.now
                    await controls.delete_speaker(node)
                    await asyncio.sleep(self._chance.uniform(1, 15))
                    await controls.start_speaker(node)
                    await self._wait_for_plan(node)
                    self._replacements.append((node, began, controls.world.now + ANSWER_S))

    async def _wait_for_plan(self, node):
        for _ in range(600):
            await asyncio.sleep(0.5)
            if not speaker_on(node).reconciler.plan_pending():
                return
        raise AssertionError(f"the speaker on {node} does not start")

    async def _harmless_fault(self):
        controls = self._controls
        chance = self._chance
        node = chance.choice(self._nodes)
        seconds = chance.choice([0.5, 1, 2, chance.uniform(0, 2)])
        match chance.choice(["silence"] * 4 + ["flap", "flap", "all", "slow", "crash", "switch"]):
            case "silence":
                await controls.silence(node, seconds)
            case "flap":
                await controls.unplug(node, seconds, *chance.choice(SOME_NETWORKS))
            case "all":
                await asyncio.gather(*(controls.silence(other, seconds) for other in self._nodes))
            case "slow":
                await slow_link(controls, node, chance.uniform(1, 10))
            case "crash":
                async with self._restarting:
                    silent = chance.choice(self._nodes)
                    await asyncio.gather(crash(controls, node, chance.uniform(0.5, 6)), controls.silence(silent, seconds))
                    await self._wait_for_plan(node)
            case "switch":
                async with self._restarting:
                    await switch_reboot(controls, chance.choice([20, 20, 135]), *chance.choice(SOME_NETWORKS))
                    await asyncio.sleep(3)
        await asyncio.sleep(chance.uniform(1, 4))

    async def _real_fault(self, node):
        controls = self._controls
        seconds = self._chance.uniform(2, 40)
        faults = [
            lambda: power_cut(controls, node, seconds),
            lambda: crash(controls, node, seconds),
            lambda: controls.unplug(node, seconds, FIRST, SECOND),
            lambda: controls.unplug(node, seconds, SECOND),
        ]
        if len(self._nodes) > 2:  # Of two nodes, a silent one cannot know that it is not the survivor.
            faults += [lambda: controls.silence(node, seconds), lambda: controls.silence(node, self._chance.uniform(2, 4))]
        async with self._restarting:
            await self._chance.choice(faults)()
            await self._wait_for_plan(node)
            await asyncio.sleep(3)


@pytest.mark.parametrize("seed", SEEDS)
def test_harmless_faults_beside_a_rollout_move_no_other_ip_and_withdraw_no_route(seed):
    async def script(controls, owners):
        history = History(controls, owners)
        await history.watch_routes()
        await history.play()
        assert history.needless_moves() == []
        assert history.withdrawing == set()

    simulate(script, 2 + seed % 9, seed)


@pytest.mark.parametrize("seed", SEEDS)
def test_real_faults_among_harmless_ones_move_only_the_faulty_nodes_ips(seed):
    async def script(controls, owners):
        history = History(controls, owners)
        await history.watch_routes()
        await power_cut(controls, controls.node("n1"), 5)
        await asyncio.sleep(3)
        await history.play(faulty=controls.node("n1"))
        assert {move.home.name for move in history.needless_moves()} == {"n1"}
        assert history.withdrawing <= {"n1"}

    simulate(script, 2 + seed % 9, 1000 + seed)


@pytest.mark.parametrize(("flags", "least_s", "most_s"), [((), 2.5, 3.5), (FAST, 0.4, 0.8)])
@pytest.mark.parametrize("size", [2, 3, 10] if LONG else [2, 3])
@pytest.mark.parametrize("seed", range(3))
def test_failover_time_after_a_power_cut(seed, size, flags, least_s, most_s):
    async def script(controls, owners):
        await asyncio.sleep(seed * 0.23)
        cut_at = controls.world.now
        controls.cluster.power_off(controls.node("n1"))
        await asyncio.sleep(5)
        assert [least_s <= move.at - cut_at <= most_s for move in owners.moves] == [True, True]

    simulate(script, size, seed, flags)


@pytest.mark.parametrize("size", [3, 4] if LONG else [3])
def test_a_hiccup_with_fast_failover_moves_no_bystanders_ip(size):
    async def script(controls, owners):
        for step in range(6):
            await controls.silence(controls.node("n1"), 0.45 + step * 0.27)
            await asyncio.sleep(BACK_OFF_S + 6.03)
        assert owners.homes_left() == {"n1"}

    simulate(script, size, flags=FAST)


def test_with_fast_failover_but_no_traffic_steering_a_pause_moves_no_ip():
    async def script(controls, owners):
        await controls.silence(controls.node("n1"), 2)
        await asyncio.sleep(5)
        assert owners.moves == []

    simulate(script, 3, flags=("--fast-failover",))


def test_fast_failover_backs_off_after_a_false_death_and_then_recovers():
    async def script(controls, owners):
        moved = []
        for pause_s in (10, 10, BACK_OFF_S, 1):
            owners.moves.clear()
            await controls.silence(controls.node("n1"), 1.5)
            await asyncio.sleep(pause_s)
            moved.append(bool(owners.moves))
        assert moved == [True, False, False, True]

    simulate(script, 3, flags=FAST)


@pytest.mark.parametrize(("flags", "granted"), [(FAST, True), ((*FAST, "--ml-profile=subsecond"), False)])
def test_one_speakers_request_makes_all_patient_unless_the_profile_is_explicit(flags, granted):
    async def script(controls, owners):
        n4 = controls.node("n4")
        n4.quirks.nft_fails = True  # Its next speaker cannot steer, and so asks for patience.
        await crash(controls, n4, 0.1)
        await asyncio.sleep(1)
        assert patience(controls) == {granted}
        for node in controls.nodes:
            await controls.silence(node, 1.5)
            await asyncio.sleep(3)
            await controls.unplug(node, 1.5, SECOND)
            await asyncio.sleep(3)
        assert (owners.moves == []) is granted
        n4.quirks.nft_fails = False
        await asyncio.sleep(BACK_OFF_S)
        assert patience(controls) == {False}

    simulate(script, 4, flags=flags)


@pytest.mark.parametrize("flags", [(), FAST])
@pytest.mark.parametrize("size", [2, 4, 8] if LONG else [2, 4])
@pytest.mark.parametrize("seed", range(3 if LONG else 1))
def test_a_slow_link_moves_nothing(seed, size, flags):
    async def script(controls, owners):
        await asyncio.sleep(seed * 0.07)
        await slow_link(controls, controls.node("n1"), 30)
        await assert_all_ips_end_at_home(owners)
        assert owners.moves == []

    simulate(script, size, seed, flags)


@pytest.mark.parametrize("flags", [(), FAST])
def test_a_crashed_speakers_ips_wait_a_bounded_time_for_its_restart(flags):
    async def script(controls, owners):
        await crash(controls, controls.node("n1"), RESTART_LIMIT_S - 1)
        await assert_all_ips_end_at_home(owners)
        assert owners.moves == []
        await crash(controls, controls.node("n1"), RESTART_LIMIT_S + 2)
        assert owners.homes_left() == {"n1"}

    simulate(script, 3, flags=flags)


@pytest.mark.parametrize("flags", [(), FAST])
@pytest.mark.parametrize("seconds", [20, 135])
@pytest.mark.parametrize("networks", [(FIRST, SECOND), (SECOND,)])
def test_a_switch_reboot_leaves_one_owner_and_no_hold_down(networks, seconds, flags):
    async def script(controls, owners):
        await switch_reboot(controls, seconds, *networks)
        await asyncio.sleep(2)
        for speaker in controls.speakers().values():
            faults = {name: health.faults for name, health in speaker.reconciler.world.cluster.health.items()}
            assert faults == dict.fromkeys(controls.cluster.nodes, ())
        await assert_all_ips_end_at_home(owners)
        assert owners.moves == []

    simulate(script, 3, flags=flags)


@pytest.mark.parametrize("absent", [0, 1])
def test_speakers_that_start_together_announce_each_ip_only_where_it_stays(absent):
    async def crash_at_start(controls, node):
        """Its Pod then counts as running."""
        await controls.wait_for(lambda: node.speaker)
        await controls.kill_speaker(node)

    async def script(controls):
        owners = Owners(controls)
        await asyncio.gather(*(crash_at_start(controls, node) for node in controls.nodes))
        await asyncio.sleep(2)
        for node in controls.nodes[absent:]:
            await controls.start_speaker(node)
            await asyncio.sleep(2)
        await asyncio.sleep(FIRST_ATTEMPTS * FAST_S)  # Each has waited that long for a node without a tunnel.
        await asyncio.sleep(1.5 + CONFLICT_DETECTION_SCHEDULE.max_duration_s)  # No node has announced these IPs yet.
        assert owners.current.keys() == owners.home.keys()
        assert owners.homes_left() == {node.name for node in controls.nodes[:absent]}

    run(layout_with_homes(6, networks=2), script, flags=FAST)


def test_a_node_that_was_cut_off_draws_no_clients_from_the_others_when_it_returns():
    """Without the partition guard, it would come back as the owner of every IP."""

    async def script(controls, owners):
        await controls.silence(controls.node("n2"), 8)
        await asyncio.sleep(5)
        assert owners.homes_left() == {"n2"}

    simulate(script, 3)


def test_a_survivor_on_the_network_takes_over_from_two_dead_nodes():
    async def script(controls, owners):
        *dead, survivor = controls.nodes
        for node in dead:
            controls.cluster.power_off(node)
        await asyncio.sleep(7)
        assert set(owners.current.values()) == {survivor}

    simulate(script, 3)


@pytest.mark.parametrize("seed", SEEDS)
def test_owner_reannounces_when_its_path_heals_last(seed):
    """n2 hears of n1's return from n3, and misses n1's broadcasts: a neighbor entry can take a second longer to resolve."""

    async def script(controls, owners):
        n1, n2, n3 = controls.nodes
        controls.block_memberlist(n1, [n2, n3])
        await asyncio.sleep(90)
        owners.current = dict.fromkeys(owners.home, n1)
        assert all(n1 in owners.answering(ip) for ip in owners.home)
        controls.block_memberlist(n1, [n2])
        memberlist = speaker_on(n1).membership.memberlist
        async with asyncio.timeout(120):
            while memberlist.peers.members.keys() != {"n2", "n3"}:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        await asyncio.sleep(0.9)
        controls.block_memberlist(n1, [])
        await asyncio.sleep(1)
        assert owners.current == owners.home

    simulate(script, 3, seed)
