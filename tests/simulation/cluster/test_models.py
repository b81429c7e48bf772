"""The simulated cluster keeps its own promises: it is repeatable, and its processes die and stall as real ones do."""

import asyncio
import gc
import os
import socket
import subprocess
import sys
import weakref
from ipaddress import ip_address
from pathlib import Path

import msgspec
import pytest

from metallb_py.kernel.netfilter.flows import Flow
from metallb_py.kernel.netfilter.ruleset import Ruleset
from speaker.steering.forwarding.lap.rules import KINDS
from tests.support import virtual_time
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.generate import generate
from tests.support.simulated_cluster.nftables import Packet, Table
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.story import Ip, Layout
from tests.support.simulated_cluster.world import Process, World

ROOT = Path(__file__).parents[3]
SMALL = Layout(nodes=2, recommended=False, ips=(Ip(host=70, mode="layer2", policy="Local", workloads=("dns",)),))


def show(*arguments: str, hash_seed: str = "0") -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.simulation.cluster", "show", *arguments]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


def test_a_seed_gives_the_same_trace_with_another_hash_seed():
    first, second = (show("21", "--logs", hash_seed=hash_seed).stdout for hash_seed in ("1", "2"))
    assert "first_garp_sent" in first
    assert "BGP session established" in first
    assert first == second


def test_a_finished_story_leaves_no_cluster_in_memory():
    worlds = []

    async def script(stage):
        worlds.append(weakref.ref(stage.world))

    routed = Ip(host=70, mode="bgp", policy="Local", workloads=("mail", "dns"))
    run_script(Layout(nodes=2, recommended=True, ips=(routed,)), script)
    gc.collect()
    assert worlds[0]() is None


def test_a_story_with_an_unknown_field_is_rejected_with_its_path(tmp_path):
    path = tmp_path / "story.yaml"
    path.write_text(story.dump(generate(0)).replace("seconds:", "second:"))
    with pytest.raises(msgspec.ValidationError, match=r"`second` - at `\$.events\[\d\]`"):
        story.load(path)


def test_stories_survive_a_file_and_cover_all_events_and_sizes(tmp_path):
    stories = [generate(seed, sequential=seed % 2 == 0) for seed in range(600)]
    assert {type(event) for told in stories for event in told.events} == set(story.AnyEvent.__args__)
    assert {told.layout.nodes for told in stories} == {2, 3, 4, 5}
    path = tmp_path / "story.yaml"
    for told in stories[:50]:
        path.write_text(story.dump(told))
        assert story.load(path) == told


def test_a_stopped_process_runs_nothing_and_a_killed_one_no_cleanup():
    steps = []

    async def work():
        try:
            for _ in range(2):
                await asyncio.sleep(1)
                steps.append(round(asyncio.get_running_loop().time()))
        finally:
            steps.append("cleanup")

    async def main():
        world = World(asyncio.get_running_loop(), seed=0)
        process = Process(world, "worker")
        process.at_exit.append(lambda: steps.append("sockets closed"))
        process.spawn(work())
        await asyncio.sleep(0.5)
        process.stop()
        await asyncio.sleep(4.5)
        process.resume()
        await asyncio.sleep(0.5)
        process.kill()
        await asyncio.sleep(10)
        assert steps == [5, "sockets closed"]
        world.loop.open(process)  # So that the loop can end.

    virtual_time.run(main)


def test_a_daemon_that_opens_a_real_socket_ends_the_run():
    async def script(stage):
        stage.cluster.nodes["n1"].speaker.process.soon(socket.socket)
        await asyncio.sleep(1)

    with pytest.raises(SystemExit, match="n1 speaker has gone around speaker/edges"):
        run_script(SMALL, script)


def test_an_exception_in_a_daemon_is_a_finding():
    async def script(stage):
        stage.cluster.nodes["n1"].speaker.process.soon(int, "no number")
        await asyncio.sleep(1)

    (finding,) = run_script(SMALL, script).findings.values()
    assert "ValueError" in finding.detail


def test_an_unknown_nftables_expression_is_rejected():
    world = World(virtual_time.VirtualLoop(), seed=0)
    world.loop.close()
    table = Table(KINDS[4], world, world.chance("numgen"))
    table.commit(Ruleset({"pass": ["ct state new accept"]}, {"pass": "type filter hook prerouting priority 0"}))
    flow = Flow("tcp", "", ip_address("192.0.2.1"), 1024, ip_address("192.0.2.2"), 80)
    with pytest.raises(NotImplementedError, match="ct state new"):
        table.run("hook prerouting", Packet(flow).reset("syn"))
