"""Harmless faults move no IP and withdraw no route, and a real fault moves only the faulty node's IPs. See speakers.py."""

import asyncio
import gc
import os
import random
from contextlib import asynccontextmanager

import pytest

from memberlist.safeguards import BACK_OFF_S, RESTART_LIMIT_S
from tests.marks import LONG, system
from tests.simulation.network import Power
from tests.simulation.speakers import Host, Site
from tests.simulation.virtual_time import run

pytestmark = system

SEEDS = range(int(os.environ["SEEDS"])) if "SEEDS" in os.environ else (0, 1, 3, 8) if LONG else (0, 1)
"""A seed also sets the number of nodes, from 2 to 10."""
FAST = ("--fast-failover",)


@asynccontextmanager
async def a_site(size, seed, patch, flags=()):
    site = Site(size, seed, patch, flags)
    try:
        await site.up()
        yield site
    except AssertionError:
        print(*site.log, sep="\n")  # noqa: T201
        raise
    finally:
        await site.down()


async def silence(site: Site, host: Host, seconds: float) -> None:
    site.change(host, silent=True)
    await asyncio.sleep(seconds)
    site.change(host, silent=False)


async def unplug(site: Site, host: Host, seconds: float, *interfaces: str) -> None:
    site.change(host, unplugged=set(interfaces))
    await asyncio.sleep(seconds)
    site.change(host, unplugged=set())


async def slow_link(site: Site, host: Host, seconds: float) -> None:
    site.change(host, delay_s=0.3)
    await asyncio.sleep(seconds)
    site.change(host, delay_s=0.0)


async def crash(site: Site, host: Host, seconds: float, power: Power = Power.PROCESS_KILLED) -> None:
    site.note(f"{host.name} {power}")
    await site.kill(host, power)
    await asyncio.sleep(seconds)
    host.power = Power.PROCESS_KILLED
    site.start(host)


async def switch_reboot(site: Site, seconds: float, chance: random.Random, *interfaces: str) -> None:
    """The ports come up within 5 s of each other."""
    await asyncio.gather(*(unplug(site, host, seconds + chance.uniform(0, 5), *interfaces) for host in site.hosts.values()))


async def settled(site: Site) -> None:
    await asyncio.sleep(20)
    assert site.owner == site.home
    assert all(site.answering(ip) == [host] for ip, host in site.home.items())


class History:
    """One fault after the other, beside an endless rollout."""

    def __init__(self, site: Site, seed: int) -> None:
        self.site, self.chance = site, random.Random(seed)  # noqa: S311
        self.hosts = list(site.hosts.values())
        self.restarting = asyncio.Lock()
        """Held while a speaker is away: a stand-in that crashes takes its hold with it."""

    async def roll_out(self) -> None:
        while True:
            for host in self.chance.sample(self.hosts, len(self.hosts)):
                await asyncio.sleep(self.chance.uniform(0, 3))
                async with self.restarting:
                    self.site.note(f"{host.name} is replaced")
                    await self.site.delete_pod(host)
                    await asyncio.sleep(self.chance.uniform(1, 15))
                    self.site.start(host)
                    await self.ready(host)

    async def ready(self, host: Host) -> None:
        while host.speaker.reconciler.plan_pending():  # noqa: ASYNC110
            await asyncio.sleep(0.5)

    async def harmless(self) -> None:
        site, chance, host = self.site, self.chance, self.chance.choice(self.hosts)
        seconds = chance.choice([0.5, 1, 2, chance.uniform(0, 2)])
        match chance.choice(["silence"] * 4 + ["flap", "flap", "all", "slow", "crash", "switch"]):
            case "silence":
                await silence(site, host, seconds)
            case "flap":
                await unplug(site, host, seconds, *chance.choice([["eth0"], ["eth1"], ["eth0", "eth1"]]))
            case "all":
                await asyncio.gather(*(silence(site, one, seconds) for one in self.hosts))
            case "slow":
                await slow_link(site, host, chance.uniform(1, 10))
            case "crash":
                async with self.restarting:
                    await asyncio.gather(
                        crash(site, host, chance.uniform(0.5, 6)), silence(site, chance.choice(self.hosts), seconds)
                    )
                    await self.ready(host)
            case "switch":
                async with self.restarting:
                    ports = chance.choice([["eth0"], ["eth1"], ["eth0", "eth1"]])
                    await switch_reboot(site, chance.choice([20, 20, 135]), chance, *ports)
                    await asyncio.sleep(3)
        await asyncio.sleep(chance.uniform(1, 4))

    async def real(self, host: Host) -> None:
        site, seconds = self.site, self.chance.uniform(2, 40)
        faults = [
            lambda: crash(site, host, seconds, Power.HOST_GONE),
            lambda: crash(site, host, seconds),
            lambda: unplug(site, host, seconds, "eth0", "eth1"),
            lambda: unplug(site, host, seconds, "eth1"),
        ]
        if len(self.hosts) > 2:  # Of two nodes, a silent one cannot know that it is not the survivor.
            faults += [lambda: silence(site, host, seconds), lambda: silence(site, host, self.chance.uniform(2, 4))]
        async with self.restarting:
            await self.chance.choice(faults)()
            await self.ready(host)
            await asyncio.sleep(3)

    async def play(self, faulty: Host | None) -> None:
        rollout = asyncio.create_task(self.roll_out())
        for turn in range(12):
            await self.harmless()
            if faulty is not None and turn % 4 == 1:
                await self.real(faulty)
        async with self.restarting:
            rollout.cancel()
        await asyncio.gather(rollout, return_exceptions=True)
        await asyncio.sleep(0 if faulty is None else 60)  # Hold-downs.
        await settled(self.site)


@pytest.mark.parametrize("seed", SEEDS)
def test_harmless_faults_beside_a_rollout_move_no_ip_and_withdraw_no_route(seed, monkeypatch):
    async def main():
        async with a_site(2 + seed % 9, seed, monkeypatch) as site:
            await History(site, seed).play(None)
            assert (site.moves, site.withdrawals) == ([], [])

    run(main)


@pytest.mark.parametrize("seed", SEEDS)
def test_real_faults_among_harmless_ones_move_only_the_faulty_nodes_ips(seed, monkeypatch):
    async def main():
        async with a_site(2 + seed % 9, seed, monkeypatch) as site:
            await crash(site, site.hosts["n1"], 5, Power.HOST_GONE)
            await asyncio.sleep(3)
            await History(site, 1000 + seed).play(site.hosts["n1"])
            assert {home for _, _, home, _ in site.moves} == {"n1"}
            assert {node for _, _, node in site.withdrawals} <= {"n1"}

    run(main)


@pytest.mark.parametrize(("flags", "least_s", "most_s"), [((), 2.5, 3.5), (FAST, 0.4, 0.8)])
@pytest.mark.parametrize("size", [2, 3, 10] if LONG else [2, 3])
def test_failover_time_after_a_power_cut(size, flags, least_s, most_s, monkeypatch):
    async def main(seed):
        async with a_site(size, seed, monkeypatch, flags) as site:
            await asyncio.sleep(seed * 0.23)
            cut_at = site.loop.time()
            await site.kill(site.hosts["n1"], Power.HOST_GONE)
            await asyncio.sleep(5)
            assert [least_s <= at - cut_at <= most_s for at, *_ in site.moves] == [True, True]

    for seed in range(3):
        run(lambda seed=seed: main(seed))


@pytest.mark.parametrize("size", [3, 4] if LONG else [3])
def test_a_hiccup_with_fast_failover_moves_no_bystanders_ip(size, monkeypatch):
    async def main():
        async with a_site(size, 0, monkeypatch, FAST) as site:
            for step in range(6):
                await silence(site, site.hosts["n1"], 0.45 + step * 0.27)
                await asyncio.sleep(BACK_OFF_S + 6.03)
            assert {home for _, _, home, _ in site.moves} == {"n1"}

    run(main)


def test_fast_failover_backs_off_after_a_false_death_and_then_recovers(monkeypatch):
    async def main():
        async with a_site(3, 0, monkeypatch, FAST) as site:
            moved = []
            for pause_s in (10, 10, BACK_OFF_S, 1):
                site.moves.clear()
                await silence(site, site.hosts["n1"], 1.5)
                await asyncio.sleep(pause_s)
                moved.append(bool(site.moves))
            assert moved == [True, False, False, True]

    run(main)


@pytest.mark.parametrize(("flags", "granted"), [(FAST, True), ((*FAST, "--ml-profile=subsecond"), False)])
def test_one_speakers_request_makes_all_patient_unless_the_profile_is_explicit(flags, granted, monkeypatch):
    async def main():
        async with a_site(4, 0, monkeypatch, flags) as site:
            await site.kill(site.hosts["n4"])
            site.start(site.hosts["n4"])
            asking = site.hosts["n4"].speaker.membership.memberlist
            asking.request_patience("no traffic steering")
            await asyncio.sleep(1)
            assert {one.speaker.membership.memberlist.patient for one in site.hosts.values()} == {granted}
            for host in site.hosts.values():
                await silence(site, host, 1.5)
                await asyncio.sleep(3)
                await unplug(site, host, 1.5, "eth1")
                await asyncio.sleep(3)
            assert (site.moves == []) is granted
            asking.request_patience("")
            await asyncio.sleep(1 if granted else BACK_OFF_S)
            assert not any(one.speaker.membership.memberlist.patient for one in site.hosts.values())

    run(main)


@pytest.mark.parametrize("flags", [(), FAST])
@pytest.mark.parametrize("size", [2, 4, 8] if LONG else [2, 4])
def test_a_slow_link_moves_nothing(size, flags, monkeypatch):
    async def main(seed):
        async with a_site(size, seed, monkeypatch, flags) as site:
            await asyncio.sleep(seed * 0.07)
            await slow_link(site, site.hosts["n1"], 30)
            await settled(site)
            assert site.moves == []

    for seed in range(3 if LONG else 1):
        run(lambda seed=seed: main(seed))


@pytest.mark.parametrize("flags", [(), FAST])
def test_a_crashed_speakers_ips_wait_a_bounded_time_for_its_restart(flags, monkeypatch):
    async def main():
        async with a_site(3, 0, monkeypatch, flags) as site:
            await crash(site, site.hosts["n1"], RESTART_LIMIT_S - 1)
            await settled(site)
            assert site.moves == []
            await crash(site, site.hosts["n1"], RESTART_LIMIT_S + 2)
            assert {home for _, _, home, _ in site.moves} == {"n1"}

    run(main)


@pytest.mark.parametrize("flags", [(), FAST])
@pytest.mark.parametrize("seconds", [20, 135])
@pytest.mark.parametrize("ports", [("eth0", "eth1"), ("eth1",)])
def test_a_switch_reboot_leaves_one_owner_and_no_hold_down(ports, seconds, flags, monkeypatch):
    async def main():
        async with a_site(3, 0, monkeypatch, flags) as site:
            await switch_reboot(site, seconds, random.Random(seconds), *ports)  # noqa: S311
            await asyncio.sleep(2)
            for host in site.hosts.values():
                health = host.speaker.reconciler.world.cluster.health
                assert {name: one.faults for name, one in health.items()} == dict.fromkeys(site.hosts, ())
            await settled(site)
            assert site.moves == []

    run(main)


@pytest.mark.parametrize("absent", [0, 1])
def test_speakers_that_start_together_announce_each_ip_only_where_it_stays(absent, monkeypatch):
    async def main():
        site = Site(6, 0, monkeypatch, FAST)
        hosts = list(site.hosts.values())
        for host in hosts:
            site.set_pod(host, running=True)
        try:
            for host in hosts[absent:]:
                site.start(host)
                await asyncio.sleep(2)
            await asyncio.sleep(1.5)
            gc.unfreeze()
            assert site.owner.keys() == site.home.keys()
            assert {home for _, _, home, _ in site.moves} == {host.name for host in hosts[:absent]}
        finally:
            await site.down()

    run(main)


def test_a_survivor_on_the_network_takes_over_from_two_dead_nodes(monkeypatch):
    async def main():
        async with a_site(3, 0, monkeypatch) as site:
            for name in ("n1", "n2"):
                await site.kill(site.hosts[name], Power.HOST_GONE)
            await asyncio.sleep(7)
            assert set(site.owner.values()) == {site.hosts["n3"]}

    run(main)


@pytest.mark.parametrize("seed", SEEDS)
def test_owner_reannounces_when_its_path_heals_last(seed, monkeypatch):
    """n2 hears of n1's return from n3, and misses n1's broadcasts: a neighbor entry can take a second longer to resolve."""

    def set_path(site: Site, a: Host, b: Host, *, cut: bool) -> None:
        for one, other in ((a, b), (b, a)):
            site.network.set_link(one, other, cut=cut)

    async def main():
        async with a_site(3, seed, monkeypatch) as site:
            n1, n2, n3 = site.hosts.values()
            for other in (n2, n3):
                set_path(site, n1, other, cut=True)
            await asyncio.sleep(90)
            site.owner = dict.fromkeys(site.home, n1)
            assert all(n1 in site.answering(ip) for ip in site.home)
            set_path(site, n1, n3, cut=False)
            while n1.speaker.membership.memberlist.view.others.keys() != {"n2", "n3"}:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.9)
            set_path(site, n1, n2, cut=False)
            await asyncio.sleep(1)
            assert site.owner == site.home

    run(main)
