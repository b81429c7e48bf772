"""The main job from end to end: addresses, answers, frames on the wire, and what happens when processes and nodes die."""

from __future__ import annotations

import itertools
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from lab.cluster.handle import SYSTEM
from lab.harness import events
from lab.harness.stage import NAMESPACE, Stage
from lab.supervision.cleanup import leftovers
from lab.waiting import until, wait_for
from metallb_py.kube.errors import NotFound
from metallb_py.kube.resources import CONFIG_MAPS
from tests.e2e.arp_capture import Frame, a_capture, ask, catch_up
from tests.e2e.stages import a_stage, addresses, good_answers, once_possible
from tests.support.labs import Lab, a_lab
from tests.support.marks import LONG, long
from tests.support.patience import PATIENCE_S

pytestmark = [pytest.mark.needs("root", "nginx", "nft")]

KILLS = ("controller", "speaker", "apiserver")
ORDERS = list(itertools.permutations(KILLS)) if LONG else [KILLS]


# Frames


async def test_ip_is_announced_answered_and_withdrawn(lab: Lab, tmp_path: Path) -> None:
    """Both forms of gratuitous ARP, replies by the owner only and only for owned addresses, silence after withdrawal."""
    async with a_stage(lab) as stage:
        with a_capture(lab, tmp_path / "arp.pcapng") as capture:
            await stage.create_service("frames")
            address = await stage.until_external_ip("frames")
            mac_of = {node.mac: node.name for node in stage.topology.nodes}

            def announced() -> list[Frame] | None:
                found = [f for f in capture.about(address) if f.target == address]
                return found if {f.operation for f in found} == {1, 2} else None

            gratuitous = await until(announced, "both forms of gratuitous ARP")
            owners = {frame.source for frame in gratuitous}
            assert len(owners) == 1
            assert owners <= set(mac_of)
            assert {frame.destination for frame in gratuitous} == {"ff:ff:ff:ff:ff:ff"}

            client = str(stage.topology.client.ip)

            def answered() -> list[Frame] | None:
                ask(lab, address)
                return [f for f in capture.about(address) if f.operation == 2 and f.target == client] or None

            replies = await until(answered, "a reply to the client")
            assert {frame.source for frame in replies} == owners
            assert {frame.destination for frame in replies} == {stage.topology.client.mac}

            unowned = str(stage.topology.network[250])
            ask(lab, unowned)
            catch_up(lab, capture)
            assert [f for f in capture.frames() if f.target == unowned and f.operation == 1]  # It was asked for …
            assert capture.about(unowned) == []  # … and nobody spoke.

            await stage.delete_service("frames")

            def withdrawn() -> bool:
                lines = stage.lines("speaker", after=0.0)
                about = [
                    line.what for line in lines if line.facts.get("address") == address and line.what.startswith("address_")
                ]
                return about[-1] == "address_withdrawn"

            await until(withdrawn, f"{address} withdrawn")
            silent_since = time.time()
            for _ in range(3):
                ask(lab, address)
            catch_up(lab, capture)
            asked = [f for f in capture.frames() if f.target == address and f.sender == client and f.at > silent_since]
            assert len(asked) >= 2
            assert [f for f in capture.about(address) if f.at > silent_since] == []


# Death


def kill(stage: Stage, victim: str, owner: str) -> None:
    """End the API server, the controller, or the owner's speaker with SIGKILL."""
    if victim == "apiserver":
        os.kill(stage.status()["api"]["pid"], signal.SIGKILL)
    elif victim == "controller":
        events.kill_controller(stage)
    else:
        assert owner in stage.speakers()
        events.crash_pod(stage, "speaker", owner)


async def converged(stage: Stage, before: dict[str, str]) -> None:
    """Everything works again: speakers ready, addresses as they were and answering, and a new Service gets one of its own."""
    await stage.until_speakers_ready()
    assert await addresses(stage) == before
    for address in before.values():
        await good_answers(stage, address)
    await once_possible(lambda: stage.create_service("afterwards"), "a new Service")
    try:
        new = await stage.until_external_ip("afterwards")
        assert new not in before.values()
        await good_answers(stage, new)
    finally:
        await stage.delete_service("afterwards")


@pytest.mark.parametrize("order", ORDERS, ids="-".join)
async def test_killed_processes_in_any_order_cost_no_address(lab: Lab, order: Sequence[str]) -> None:
    async with a_stage(lab, "kept-1", "kept-2") as stage:
        before = {name: await stage.until_external_ip(name) for name in ("kept-1", "kept-2")}
        owner = await stage.settled_owner(f"{NAMESPACE}/kept-1")
        for victim in order:
            kill(stage, victim, owner)
        await converged(stage, before)


async def test_without_the_controller_addresses_go_on_answering(lab: Lab) -> None:
    async with a_stage(lab, "kept") as stage:
        before = {"kept": await stage.until_external_ip("kept")}
        await good_answers(stage, before["kept"])
        began = time.monotonic()
        kill(stage, "controller", "")
        await good_answers(stage, before["kept"], 50)
        await stage.until_speakers_ready()
        assert [line for line in stage.lines("speaker", after=began) if line.what.startswith("address_")] == []
        await converged(stage, before)


async def test_retained_ip_survives_a_controller_kill(lab: Lab) -> None:
    async with a_stage(lab) as stage:
        await stage.create_service("sticky", {"lb.metallb-py.io/keep-address-for": "24h"})
        address = await stage.until_external_ip("sticky")
        await good_answers(stage, address)
        await until(lambda: noted(stage, "sticky"), "a note")
        kill(stage, "controller", "")
        await stage.delete_service("sticky")
        await stage.create_service("other")
        assert await stage.until_external_ip("other") != address
        await stage.create_service("sticky")
        assert await stage.until_external_ip("sticky") == address
        await good_answers(stage, address)


async def noted(stage: Stage, service: str) -> str | None:
    """What the controller remembers of a Service, if it does."""
    try:
        found = await stage.kube.get(CONFIG_MAPS, "metallb-py-remembered-addresses", SYSTEM)
    except NotFound:
        return None
    return (found.data or {}).get(f"{NAMESPACE}.{service}")


async def test_while_the_api_server_is_away_addresses_are_answered_and_taken_over(lab: Lab) -> None:
    async with a_stage(lab, "kept") as stage:
        address = await stage.until_external_ip("kept")
        owner = await stage.settled_owner(f"{NAMESPACE}/kept")
        await good_answers(stage, address)
        await stage.until_proxied("kept")
        lab.command("api", "stop")
        ask(lab, address)
        await good_answers(stage, address)
        assert stage.owner_by_mac(stage.client.mac_of(address)) == owner
        lab.command("kill", owner)
        try:
            since = time.monotonic()
            stage.client.start(address)
            await stage.client.first_good(after=since)
            assert stage.owner_by_mac(stage.client.mac_of(address)) not in {None, owner}
            lab.command("api", "start")
        finally:
            _restore(lab, owner)
        assert await stage.settled_owner(f"{NAMESPACE}/kept") == owner
        await converged(stage, {"kept": address})


def _restore(lab: Lab, node: str) -> None:
    """Give a node its power back."""
    if not lab.status()["nodes"][node]["powered"]:
        lab.command("restore", node)


# Scenarios and the demo, as a user runs them


@long
def test_failover_takes_under_ten_seconds(lab: Lab, tmp_path: Path) -> None:
    drawn = tmp_path / "death.svg"
    printed = lab.command("run", "node_death", "--runs", "2", "-o", "json", "--picture", str(drawn))
    runs = [json.loads(line) for line in printed.splitlines()]
    assert len(runs) == 2
    for run in runs:
        assert 0 < run["outage_s"] <= 10, str(run)
        assert run["owner_before"] != run["owner_after"]
        order = [run[name] for name in ("last_good", "suspected", "declared_dead", "takeover")]
        assert order == sorted(order)
        assert run["declared_dead"] <= run["first_garp"]
        assert run["neighbour_updated"] is not None
    picture = drawn.read_text(encoding="utf-8")
    assert all(words in picture for words in ("powered off", "member_dead", "address_announced", "first successful request"))


def test_the_first_answer_of_a_new_service_is_measured(lab: Lab) -> None:
    result = json.loads(lab.command("run", "first_service", "--runs", "1", "-o", "json"))
    assert result["created"] < min(result["assigned"], result["first_good"])


@long
def test_a_demo_that_is_interrupted_leaves_nothing(tmp_path: Path) -> None:
    demo = a_lab("interrupted")
    heeds = ("env", "--default-signal=INT")  # Which a shell lets its background jobs ignore, and what they start.
    words = [*heeds, sys.executable, "-m", "lab", "--state", str(demo.paths.root), "demo"]
    with (tmp_path / "out").open("wb") as out, subprocess.Popen(words, stdout=out, stderr=out) as process:
        wait_for(lambda: b"[2/7" in (tmp_path / "out").read_bytes() or process.poll() is not None, "the second step")
        assert process.poll() is None
        process.send_signal(signal.SIGINT)
        assert process.wait(timeout=PATIENCE_S) == 1
    assert re.search(r"^demo: failed in step \d .*KeyboardInterrupt$", (tmp_path / "out").read_text(), re.MULTILINE)
    assert leftovers(demo.paths) == []


@long
@pytest.mark.needs("conntrack")
def test_demo_continues_without_traffic_steering() -> None:
    demo = a_lab("unsteered")
    without_conntrack = ("unshare", "--mount", "sh", "-ec", 'mount --bind /bin/false "$(command -v conntrack)"; exec "$@"', "-")
    words = [*without_conntrack, sys.executable, "-m", "lab", "--state", str(demo.paths.root), "demo"]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Skipped, because traffic steering does not work on n1: cannot keep connections: conntrack: " in done.stdout
    assert done.stdout.splitlines()[-1].startswith("demo: ok service=")
