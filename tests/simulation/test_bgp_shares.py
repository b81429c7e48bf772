"""With BGP and direct server return, the router's choice of node does not matter. See routed.py."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from metallb_kernel.netlink.routing import ReturnRoute
from speaker.steering.forwarding.forward_rules import IDLE_S
from speaker.steering.probe.frames import Kind
from tests.marks import LONG, long
from tests.simulation.network import Power
from tests.simulation.routed import RoutedSite
from tests.simulation.steered import Clients
from tests.simulation.virtual_time import run

each_seed = pytest.mark.parametrize("seed", range(9 if LONG else 1))


@asynccontextmanager
async def a_site(seed, patch, size=0, **settings):
    site = RoutedSite(size or 2 + (seed + 1) % 3, seed, patch)
    vars(site).update(settings)
    try:
        await site.up()
        clients = Clients(site)
        clients.connect(16)
        yield site, clients, site.chance.choice(list(site.hosts.values()))
        clients.stop()
    except AssertionError:
        print(*site.log, sep="\n")  # noqa: T201
        raise
    finally:
        await site.down()


async def keep_connecting(clients, seconds, interval_s=0.25):
    for _ in range(round(seconds / interval_s)):
        clients.connect(1)
        await asyncio.sleep(interval_s)


def test_without_the_annotation_a_rehash_resets_connections_and_no_probe_is_sent(monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch, annotated=False) as (site, clients, _):
            await asyncio.sleep(1)
            assert not clients.open
            assert not site.sent
            assert not site.tables

    run(scenario)


@each_seed
def test_maintenance_breaks_no_connection(seed, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch) as (site, clients, _):
            hosts = list(site.hosts.values())
            for _ in range(8):
                site.exclude(*site.chance.sample(hosts, site.chance.randrange(len(hosts))))
                await asyncio.sleep(0.5)  # A node that has not seen the change cannot know of connections that are newer.
                await keep_connecting(clients, site.chance.uniform(0.5, 3))
                clients.close(site.chance.choice(hosts))
            assert not clients.reset

    run(scenario)


@each_seed
def test_speaker_crash_and_rollout_break_no_connection(seed, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch) as (site, clients, host):
            for stop in (site.kill, site.delete_pod):
                await stop(host)
                await keep_connecting(clients, 2)
                site.start(host)
                await keep_connecting(clients, 7)
            assert not clients.reset

    run(scenario)


@each_seed
def test_power_cut_and_boot_break_only_the_nodes_own_connections(seed, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch) as (site, clients, host):
            served = sum(server is host for server in clients.open.values())
            await site.kill(host, Power.HOST_GONE)
            await asyncio.sleep(12)
            assert [node for _, _, node in clients.reset] == [host.name] * served
            host.power = Power.PROCESS_KILLED
            site.start(host)
            await keep_connecting(clients, 8)
            assert len(clients.reset) == served
            assert host in clients.open.values()

    run(scenario)


@pytest.mark.parametrize("seed", range(9) if LONG else [4])  # With seed 4, the node does not notice a short pause.
@pytest.mark.parametrize("seconds", [1.5, 6])
def test_pause_within_the_hold_time_breaks_no_connection(seed, seconds, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch, sprays=False) as (site, clients, host):
            site.change(host, silent=True)
            await asyncio.sleep(seconds)
            clients.connect(16)
            clients.close(None)  # The router sent these to the silent node.
            site.change(host, silent=False)
            await keep_connecting(clients, 3, interval_s=0.1)
            await asyncio.sleep(8)
            assert not clients.reset

    run(scenario)


@each_seed
def test_closed_memberlist_port_breaks_no_connection(seed, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch, sprays=False) as (site, clients, host):
            for closed in (True, False):
                site.note(f"the port of {host.name} is closed: {closed}")
                for other in site.hosts.values():
                    site.network.set_link(host, other, cut=closed)
                    site.network.set_link(other, host, cut=closed)
                await keep_connecting(clients, 20, interval_s=0.5)
                assert (len(host.speaker.reconciler.world.cluster.members) == 1) == closed
            assert not clients.reset

    run(scenario)


@each_seed
def test_turning_on_and_off_breaks_no_connection(seed, monkeypatch):
    async def scenario():
        async with a_site(seed, monkeypatch, annotated=False, sprays=False) as (site, clients, _):
            site.annotate(on=True)
            await keep_connecting(clients, 1.5, interval_s=0.02)
            await asyncio.sleep(3)
            site.sprays = True
            await asyncio.sleep(1)
            site.sprays = False
            site.annotate(on=False)
            await keep_connecting(clients, 1, interval_s=0.02)
            await asyncio.sleep(3)
            assert not clients.reset

    run(scenario)


@long
def test_turning_on_with_more_nodes_than_a_ring_holds(monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch, size=9, annotated=False, sprays=False) as (site, clients, _):
            clients.connect(200)
            site.annotate(on=True)
            await asyncio.sleep(8)
            assert len(site.tables) == 9
            assert not clients.reset

    run(scenario)


@long
def test_rules_end_after_turning_off(monkeypatch):
    async def scenario():
        async with a_site(2, monkeypatch) as (site, clients, _):
            clients.stop()
            site.annotate(on=False)
            await asyncio.sleep(IDLE_S - 5)
            assert site.tables
            await asyncio.sleep(10)
            assert not site.tables

    run(scenario)


def test_node_behind_a_source_filter_neither_forwards_nor_holds_a_share(monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch, dropped={("n2", "eth0"): {Kind.PROBE}}, sprays=False) as (site, _, _):
            assert not site.commits["n2"]
            (shares,) = site.hosts["n1"].speaker.layer2.direct_return.shares.values()
            assert set(shares.weights) == {"n1", "n3"}
            assert site.gets_traffic(site.hosts["n2"])
            assert not site.hosts["n1"].speaker.membership.memberlist.patient

    run(scenario)


def test_connections_of_a_node_that_lost_the_router_are_reset(monkeypatch):
    async def scenario():
        async with a_site(0, monkeypatch) as (site, clients, host):
            served = sum(server is host for server in clients.open.values())
            site.routes[host.name] = ReturnRoute.MISSING
            await asyncio.sleep(6)
            assert served
            assert [node for _, _, node in clients.reset] == [host.name] * served

    run(scenario)
