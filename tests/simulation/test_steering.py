"""Traffic steering keeps connections through moves, acts only on them, and ends. See steered.py."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from tests.marks import LONG
from tests.simulation.network import Power
from tests.simulation.steered import Clients, SteeredSite
from tests.simulation.virtual_time import run

SEEDS = range(6 if LONG else 2)
"""A seed also sets the number of nodes, from 2 to 4."""
each_site = pytest.mark.parametrize(("seed", "shared"), [(seed, shared) for seed in SEEDS for shared in (False, True)])


@asynccontextmanager
async def a_site(seed, patch, *, shared=False, without_nft=()):
    site = SteeredSite(2 + (seed + 1) % 3, seed, patch, shared=shared)
    site.without_nft.update(without_nft)
    try:
        await site.up()
        await asyncio.sleep(10)
        clients = Clients(site)
        clients.connect()
        yield site, clients, site.chance.choice(list(site.hosts.values()))
        clients.stop()
    except AssertionError:
        print(*site.log, sep="\n")  # noqa: T201
        raise
    finally:
        await site.down()


async def pause(site, host, seconds):
    site.change(host, silent=True)
    await asyncio.sleep(seconds)
    site.change(host, silent=False)


@each_site
def test_a_pause_of_two_seconds_breaks_nothing_and_the_rules_end_with_the_connections(seed, shared, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch, shared=shared) as (site, clients, host):
            await pause(site, host, 2)
            assert site.moves
            await asyncio.sleep(10)
            assert not clients.reset
            commits = site.commits.copy()
            await asyncio.sleep(10)
            assert site.commits == commits
            clients.close(*site.hosts.values())
            await asyncio.sleep(10)
            assert not any(one.tracks for node in site.hosts.values() for one in site.policies(node).values())
            assert bool(site.tables) == shared

    run(scenario)


@each_site
def test_a_dead_nodes_connections_are_reset_before_tcp_retransmits_at_three_seconds_and_no_others(seed, shared, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch, shared=shared) as (site, clients, host):
            served, began = sum(one is host for one in clients.open.values()), site.loop.time()
            await site.kill(host, Power.HOST_GONE)
            await asyncio.sleep(2.95)
            assert [node for _, _, node in clients.reset] == [host.name] * served
            assert min(at for at, _, _ in clients.reset) > began + 2

            clients.connect()
            await asyncio.sleep(20)
            host.power = Power.PROCESS_KILLED
            site.start(host)
            await asyncio.sleep(15)
            assert (site.owner, len(clients.reset)) == (site.home, served)
            clients.connect(12)
            assert host in clients.open.values()

    run(scenario)


@each_site
def test_a_crash_and_a_rollout_break_nothing_and_without_shares_make_no_rules_and_read_no_conntrack(seed, shared, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch, shared=shared) as (site, clients, first):
            before = site.commits.copy(), site.dumps.copy()
            for host in (first, *site.hosts.values()):
                await (site.kill(host) if len(clients.open) == 4 * len(site.hosts) else site.delete_pod(host))
                await asyncio.sleep(site.chance.uniform(1, 4))
                clients.connect(1)
                site.start(host)
                await asyncio.sleep(7)
            assert not clients.reset
            assert shared or (site.commits, site.dumps) == before

    run(scenario)


@pytest.mark.parametrize("shared", [False, True])
def test_a_failover_does_not_wait_for_a_large_conntrack_table(shared, monkeypatch):
    async def scenario():
        async with a_site(1, monkeypatch, shared=shared) as (site, clients, host):
            site.dump_s = 6
            clients.connect(30)
            served = sum(one is host for one in clients.open.values())
            await site.kill(host, Power.HOST_GONE)
            await asyncio.sleep(1.2)
            clients.connect(30)
            assert None not in clients.open.values()
            await asyncio.sleep(1.75)
            assert len(clients.reset) == served
            await asyncio.sleep(13)
            assert len(clients.reset) == served

    run(scenario)


def test_a_crashed_speaker_that_is_asked_before_it_has_joined_everyone_keeps_its_nodes_connections(monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch, shared=True) as (site, clients, _):
            host, far = site.hosts["n1"], site.hosts["n3"]
            clients.connect(12)
            await site.kill(host)
            await asyncio.sleep(2)
            site.network.set_link(host, far, delay_s=0.04)
            site.start(host)
            await asyncio.sleep(5)
            assert not clients.reset

    run(scenario)


@pytest.mark.parametrize("stop", [SteeredSite.delete_pod, SteeredSite.kill])
def test_a_node_that_finishes_draining_during_a_speaker_restart_breaks_no_other_connection(stop, monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch, shared=True) as (site, clients, _):
            last, restarting, between = site.hosts.values()
            for excluded in ([restarting, between], [restarting, last], []):
                site.exclude(*excluded)
                await asyncio.sleep(3)
                clients.connect()
            await stop(site, restarting)
            clients.close(between)
            await asyncio.sleep(10)
            site.dump_s = 3  # The old rules stay until the new speaker has read conntrack.
            site.start(restarting)
            await asyncio.sleep(0.5)
            site.dump_s = 0.02
            await asyncio.sleep(70)
            assert not clients.reset
            assert not between.speaker.steering.steering._forwarder.to_count()

    run(scenario)


@each_site
def test_no_sequence_of_planned_moves_breaks_a_connection(seed, shared, monkeypatch):
    async def scenario():
        async with a_site(3 * seed + 1, monkeypatch, shared=shared) as (site, clients, _):
            hosts, chance = list(site.hosts.values()), site.chance
            for _ in range(12):
                site.exclude(*chance.sample(hosts, chance.randrange(len(hosts))))
                for _ in range(chance.randint(4, 40)):
                    await asyncio.sleep(0.1)
                    clients.connect(int(chance.random() < 0.15))
                clients.close(chance.choice(hosts))
            await asyncio.sleep(6)
            assert not clients.reset

    run(scenario)


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("drained", ["n1", "n2", "n3"])
def test_a_switch_reboot_while_a_node_drains_breaks_nothing(drained, shared, monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch, shared=shared) as (site, clients, _):
            site.exclude(site.hosts[drained])
            await asyncio.sleep(3)
            await asyncio.gather(*(pause(site, host, 15) for host in site.hosts.values()))
            await asyncio.sleep(10)
            assert not clients.reset

    run(scenario)


@pytest.mark.parametrize("paused", ["n2", "n3"])
def test_a_pause_while_another_node_drains_breaks_nothing(paused, monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch) as (site, clients, _):
            site.exclude(site.hosts["n1"])
            await asyncio.sleep(3)
            site.change(site.hosts[paused], silent=True)
            await asyncio.sleep(1.5)
            clients.connect()
            await pause(site, site.hosts[paused], 0.5)
            await asyncio.sleep(10)
            assert not clients.reset

    run(scenario)


def test_failed_rule_updates_keep_the_old_rules_until_a_retry_succeeds(monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch) as (site, clients, host):
            site.exclude(host)
            await asyncio.sleep(1)
            site.without_nft.add(host.name)
            await asyncio.sleep(9)
            assert not clients.reset
            clients.close(host)
            await asyncio.sleep(10)
            assert host in site.tables
            assert "cannot update the rules: cannot run nft" in host.speaker.steering.report()["problem"]
            site.without_nft.clear()
            await asyncio.sleep(11)
            assert (site.tables, host.speaker.steering.report()["problem"], clients.reset) == ({}, "", [])

    run(scenario)


def test_one_speaker_that_cannot_steer_keeps_all_patient(monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch, without_nft={"n2"}) as (site, clients, _):
            await pause(site, site.hosts["n1"], 1.5)
            await asyncio.sleep(10)
            assert not site.moves + clients.reset
            site.without_nft.clear()
            await asyncio.sleep(20)
            await pause(site, site.hosts["n1"], 1.5)
            assert site.moves

    run(scenario)
