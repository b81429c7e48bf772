"""Partitions of the lab: every side has one owner, an isolated side keeps what it had, and after the cut one owner remains.

Who answers for an address is found by asking from a machine that sees all sides, and what was said is read from a capture by
tshark: neither is the product's code. With METALLB_LONG_TESTS=1 it is a matrix of cuts and their lengths; else one of them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from pathlib import Path

import pytest

from lab.harness.stage import NAMESPACE
from lab.network.topology import CONTROL_PLANE
from lab.observation import daemons
from lab.waiting import until
from speaker.health.link import flapping
from tests.e2e.arp_capture import a_capture, catch_up
from tests.e2e.owners import ALL, SERVICES, answering, owners, split, until_answered_by
from tests.support.labs import Lab
from tests.support.marks import LONG

pytestmark = [pytest.mark.needs("root", "nginx", "nft", "tshark")]

SILENT_S = 2.0
"""By which a loser is silent: after the cut in the long form, which has the machine to itself, else once the gossip agrees."""
CUTS: Mapping[str, tuple[tuple[str, ...], tuple[frozenset[str], ...]]] = {
    "A|BC": (("partition", "n1 | n2,n3"), (frozenset({"n1"}), frozenset({"n2", "n3"}))),
    "AB|C": (("partition", "n1,n2 | n3"), (frozenset({"n1", "n2"}), frozenset({"n3"}))),
    "A-B cut, C sees both": (("partition", "n1 | n2"), (ALL,)),
    "one way A to B": (("one-way", "n1", "n2"), (ALL,)),
    "client cut from A": (("partition", "n1 | client"), (ALL,)),
}
"""What is cut, and the sides that can talk among themselves afterwards."""
MATRIX = [(cut, after) for cut in CUTS for after in (1.0, 5.0, 30.0)] if LONG else [("A|BC", 5.0)]


@pytest.mark.parametrize(("cut", "after_s"), MATRIX, ids=[f"{cut}, healed after {after:g} s" for cut, after in MATRIX])
async def test_one_owner_per_partition_and_one_after_healing(lab: Lab, tmp_path: Path, cut: str, after_s: float) -> None:
    words, sides = CUTS[cut]
    loses_a_node = len(sides) > 1 and after_s >= 5.0
    if LONG and loses_a_node:
        # Soon after an earlier test's cut, this one would be a flap, and the IPs would not return at once.
        await asyncio.sleep(flapping.WINDOW_S)
    async with split(lab) as (stage, addresses):
        before = await owners(stage)
        with a_capture(lab, tmp_path / "arp.pcapng") as capture:
            lab.command(*words)
            begun = time.monotonic()
            if after_s >= 5.0:
                asker = CONTROL_PLANE if "client" in cut else "client"
                for address in addresses.values():
                    await until_answered_by(stage, address, sides, asker)
            await asyncio.sleep(max(0.0, begun + after_s - time.monotonic()))
            cut_until = time.time()
            lab.command("heal")
            healed = time.time()
            assert await owners(stage) == before
            agreed = time.time()
            for name, address in addresses.items():

                async def one(address: str = address, name: str = name) -> bool:
                    return answering(stage, address) == {before[name]}

                await until(one, f"only {before[name]} at {address}")
            catch_up(lab, capture)
            frames = capture.frames()
    nodes = {node.mac: node.name for node in stage.topology.nodes}
    pool = {str(stage.topology.network[last]) for last in range(20, 255)}
    spoken = [frame for frame in frames if frame.sender in pool]
    assert {frame.sender for frame in spoken} <= set(addresses.values()), "somebody spoke for an address that nobody has"
    assert {frame.source for frame in spoken} <= set(nodes), "somebody who is no speaker spoke"
    name_of = {address: name for name, address in addresses.items()}
    losers = [frame for frame in spoken if nodes[frame.source] != before[name_of[frame.sender]]]
    last = max((frame.at for frame in losers), default=cut_until)
    assert last <= (healed if LONG else agreed) + SILENT_S, "a loser spoke on"
    contested = {frame.sender for frame in losers}
    again = {frame.sender for frame in spoken if frame.sender == frame.target and frame.at > cut_until and frame not in losers}
    assert contested <= again, "an owner did not announce again what a loser had answered for"
    text = f"{cut}, healed after {after_s:g} s: {len(contested)} of {len(addresses)} addresses had two owners, "
    text += f"agreed {agreed - healed:.2f} s later, the last frame of a loser {last - healed:+.2f} s"
    print(text)  # noqa: T201 - with -s, for whoever measures


async def test_isolated_speaker_keeps_its_ips_and_takes_no_others(lab: Lab) -> None:
    async with split(lab) as (stage, addresses):
        before = await owners(stage)
        lab.command("api", "stop")
        lab.command("partition", "n1 | n2,n3")

        async def isolated() -> bool:
            found = {status["node"]: status for status in await daemons.statuses(stage.paths) if "node" in status}
            return found["n1"]["gossip"]["isolated"] and found["n1"]["gossip"]["takeovers_held"] != ""

        await until(isolated, "n1 isolated")
        for name, address in addresses.items():
            sides = (frozenset({"n2", "n3"}), *((frozenset({"n1"}),) if before[name] == "n1" else ()))
            await until_answered_by(stage, address, sides)
        kept = {name for name, owner in before.items() if owner == "n1"}
        for status in await daemons.statuses(stage.paths):
            if status.get("node") == "n1":
                plan = status["plan"]["services"]
                held = {name for name in SERVICES if plan[f"{NAMESPACE}/{name}"]["reason"] == "ISOLATED"}
                assert not held & kept
                assert {name for name in SERVICES if plan[f"{NAMESPACE}/{name}"]["announcing"]} == kept
        for name, address in addresses.items():
            assert ("n1" in answering(stage, address)) == (name in kept)
        lab.command("api", "start")

        async def allowed() -> bool:
            return all("n1" in answering(stage, address) for address in addresses.values())

        await until(allowed, "n1 takes over once the API server answers")
        lab.command("heal")
        assert await owners(stage) == before
