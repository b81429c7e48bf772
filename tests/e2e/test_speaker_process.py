"""Speakers as processes: real gossip, real sockets, a real API server; what they do when parts of the world are killed.

Two speakers (nodes a and b) share one network namespace with a cable to a client's namespace. Which of them announces is read
from their logs; that the client's kernel believes it is for tests/interop/test_kernel_neighbours.py to show.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest

from config.rules import ELECTION
from lab.waiting import until
from metallb_py.kube.resources import EVENTS, L2_ADVERTISEMENTS, NODES
from speaker.health.service_proxy.kube_proxy import LATE_STARTUP_S
from tests.e2e.processes import ip
from tests.support.marks import LONG
from tests.support.speaker_cluster import NAMESPACE, Cluster, a_cluster

pytestmark = pytest.mark.needs("root")

ROOT = Path(__file__).parents[2]
ADDRESS = {"a": "127.0.0.1", "b": "127.0.0.2"}
HEALTH_PORT = {"a": "17472", "b": "17473"}
GOSSIP_PORT = 7946
VIP = "192.0.2.10"


@contextmanager
def a_namespace() -> Iterator[str]:
    """A network namespace with loopback and one interface that has a neighbour."""
    name = f"lbsp{os.getpid()}"
    with ExitStack() as stack:
        for one in (name, f"{name}c"):
            ip("netns", "add", one)
            stack.callback(ip, "netns", "del", one)
        ip("-n", name, "link", "set", "lo", "up")
        ip("-n", name, "link", "add", "uplink", "type", "veth", "peer", "name", "eth0", "netns", f"{name}c")
        ip("-n", name, "link", "set", "uplink", "up")
        ip("-n", f"{name}c", "link", "set", "eth0", "up")
        yield name


@dataclass
class Speaker:
    """A speaker process and what it said."""

    node: str
    log: Path
    process: asyncio.subprocess.Process

    def lines(self) -> list[Mapping[str, Any]]:
        return [json.loads(line) for line in self.log.read_text(encoding="utf-8").splitlines() if line.endswith("}")]

    def said(self, message: str, **facts: object) -> list[Mapping[str, Any]]:
        return [line for line in self.lines() if line["msg"] == message and all(line.get(key) == facts[key] for key in facts)]

    def owns(self, address: str) -> bool:
        """Whether the last thing it said about an address is that it announces it."""
        about = [line["msg"] for line in self.lines() if line.get("address") == address]
        about = [message for message in about if message.startswith("address_")]
        return bool(about) and about[-1] == "address_announced"

    def kill(self) -> None:
        self.process.kill()


@dataclass
class Stage:
    """The cluster, the namespace and the speakers."""

    namespace: str
    state: Path
    cluster: Cluster
    speakers: dict[str, Speaker] = field(default_factory=dict)

    async def begin(self, node: str, *through: str) -> Speaker:
        """Start the speaker of a node, perhaps through another command."""
        log = self.state / f"{node}-{time.monotonic_ns()}.log"
        arguments = [
            *("--node-name", node, "--namespace", NAMESPACE, "--pod-name", f"speaker-{node}", "--port", "0"),
            *("--health-probe-port", HEALTH_PORT[node], "--status-socket", str(self.state / f"{node}.sock")),
            *("-ml-bindaddr", ADDRESS[node], "-ml-bindport", str(GOSSIP_PORT), "-ml-labels", "app=metallb,component=speaker"),
            *("-ml-secret-key-path", str(self.state)),
        ]
        with log.open("wb") as out:
            process = await asyncio.create_subprocess_exec(
                *("ip", "netns", "exec", self.namespace, *through, sys.executable, "-m", "speaker", *arguments),
                cwd=ROOT,
                env={**os.environ, "KUBECONFIG": str(self.cluster.server.kubeconfig)},
                stdout=out,
            )
        self.speakers[node] = Speaker(node, log, process)
        return self.speakers[node]

    async def status(self, node: str) -> dict[str, Any]:
        """What a speaker says of itself on its Unix socket."""
        reader, writer = await asyncio.open_unix_connection(str(self.state / f"{node}.sock"))
        writer.write(b"GET /status HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        answer = await reader.read()
        writer.close()
        status: dict[str, Any] = json.loads(answer.partition(b"\r\n\r\n")[2])
        return status

    def owners(self, address: str) -> list[str]:
        return [node for node, one in sorted(self.speakers.items()) if one.process.returncode is None and one.owns(address)]

    async def owner(self, address: str, *, but: str = "") -> Speaker:
        """The one speaker that announces an address, once there is exactly one (and it is not `but`)."""
        await until(lambda: self.owners(address) not in ([], [but]) and len(self.owners(address)) == 1, f"{address} owned")
        return self.speakers[self.owners(address)[0]]

    def other(self, speaker: Speaker) -> Speaker:
        return next(one for one in self.speakers.values() if one is not speaker)


@asynccontextmanager
async def a_stage(tmp_path: Path) -> AsyncIterator[Stage]:
    (tmp_path / "secretkey").write_text("QUJDREVGR0hJSktMTU5PUA")
    with a_namespace() as namespace:
        async with a_cluster(tmp_path / "api", also_in=namespace) as cluster:
            stage = Stage(namespace, tmp_path, cluster)
            for node, address in ADDRESS.items():
                await cluster.node(node)
                await cluster.speaker_pod(node, address)
            await cluster.configure()
            try:
                yield stage
            finally:
                for one in stage.speakers.values():
                    if one.process.returncode is None:
                        one.process.kill()
                    await one.process.wait()


@pytest.fixture
async def stage(tmp_path: Path) -> AsyncIterator[Stage]:
    async with a_stage(tmp_path) as made:
        yield made


@pytest.fixture
async def pair(stage: Stage) -> Stage:
    """Both speakers run and know each other."""
    for node in ADDRESS:
        await stage.begin(node)
    await until(lambda: all(one.said("announcing_allowed") for one in stage.speakers.values()), "both may announce")
    return stage


async def test_a_service_is_announced_by_one_of_two_and_reported(pair: Stage) -> None:
    await pair.cluster.service("web")
    await pair.cluster.give("web", VIP)
    owner = await pair.owner(VIP)
    await until(lambda: owner.said("first_garp_sent", address=VIP, interface="uplink"), "a gratuitous ARP")

    async def has_status() -> bool:
        return [one.document.get("status", {}).get("node") for one in await pair.cluster.statuses()] == [owner.node]

    async def has_event() -> bool:
        events, _ = await pair.cluster.client.list(EVENTS, namespace="default")
        return any(f'"{owner.node}"' in one.document["message"] for one in events)

    await until(has_status, "the ServiceL2Status")
    await until(has_event, "the Event")
    assert not pair.other(owner).said("address_announced")


async def test_readiness_needs_a_first_plan_and_survives_an_api_outage(stage: Stage) -> None:
    def get(path: str) -> str:
        curl = ("curl", "-s", "--noproxy", "*", "-w", " %{http_code}", f"http://127.0.0.1:{HEALTH_PORT['a']}/{path}")
        return subprocess.run(
            ["ip", "netns", "exec", stage.namespace, *curl], capture_output=True, text=True, check=False
        ).stdout

    await stage.cluster.server.disconnect()
    first = await stage.begin("a")
    await until(lambda: get("healthz") == "ok 200", "the speaker is live")
    assert get("readyz").startswith("waiting for caches to sync")
    assert get("readyz").endswith(" 503")
    await stage.cluster.server.connect()
    await stage.begin("b")  # No Pod is Ready here, and the two still find each other.
    await until(lambda: get("readyz") == "ok 200", "the speaker is ready")
    assert first.said("announcing_allowed")
    await stage.cluster.server.disconnect()
    assert get("readyz") == "ok 200"


async def test_a_dead_speakers_address_moves_although_the_api_server_is_away(pair: Stage) -> None:
    await pair.cluster.service("web", VIP)
    owner = await pair.owner(VIP)
    heir = pair.other(owner)
    await pair.cluster.server.disconnect()
    owner.kill()
    await until(lambda: heir.said("first_garp_sent", address=VIP), "the other announces")
    await until(lambda: heir.said("address_announced", address=VIP), "it says so")
    (dead,) = heir.said("member_dead", node=owner.node)
    (announced,) = heir.said("address_announced", address=VIP)
    assert (announced["was"], announced["reason"]) == (owner.node, "WON_ELECTION")
    assert heir.said("member_suspected", node=owner.node)[0]["mono"] < dead["mono"] <= announced["mono"]
    await pair.cluster.server.connect()


async def test_a_killed_speaker_takes_its_address_back_only_after_it_has_joined(pair: Stage) -> None:
    await pair.cluster.service("web", VIP)
    owner = await pair.owner(VIP)
    owner.kill()
    await owner.process.wait()
    again = await pair.begin(owner.node)
    await until(lambda: again.said("first_garp_sent", address=VIP), "it announces again")
    (allowed,) = again.said("announcing_allowed")
    assert allowed["cause"] == "joined"
    assert allowed["mono"] <= again.said("first_garp_sent", address=VIP)[0]["mono"]
    assert (await pair.owner(VIP)).node == owner.node


async def test_sticky_election_does_not_fail_back(pair: Stage) -> None:
    annotations = {"metadata": {"annotations": {ELECTION: "sticky"}}}
    await pair.cluster.client.patch(L2_ADVERTISEMENTS, "default", annotations, namespace=NAMESPACE)
    await pair.cluster.service("web", VIP)
    owner = await pair.owner(VIP)
    heir = pair.other(owner)
    owner.kill()
    await owner.process.wait()
    await until(lambda: heir.owns(VIP), "the other announces")
    again = await pair.begin(owner.node)
    await until(lambda: again.said("announcing_allowed"), "it may announce again")

    async def leaves_it() -> bool:
        return f"{heir.node} keeps it" in (await pair.status(again.node))["plan"]["services"]["default/web"]["detail"]

    await until(leaves_it, "it has looked at whom it met")
    assert not again.said("address_announced")
    assert not heir.said("address_withdrawn")


async def test_sigterm_hands_over_within_its_bound_and_ends(pair: Stage) -> None:
    """The two share an interface, so the heir cannot be told from its predecessor by MAC: the wait ends by its bound."""
    await pair.cluster.service("web", VIP)
    owner = await pair.owner(VIP)
    heir = pair.other(owner)
    owner.process.send_signal(signal.SIGTERM)
    assert await owner.process.wait() == 0
    await until(lambda: heir.said("first_garp_sent", address=VIP), "the other announces")
    assert not owner.said("address_handed_over", address=VIP), "it has answered until its end"
    (closed,) = owner.said("interface_closed")
    assert heir.said("first_garp_sent", address=VIP)[0]["mono"] < closed["mono"], "the heir came first"
    assert heir.said("member_left", node=owner.node)
    assert not heir.said("member_dead")


async def test_announcements_survive_an_api_outage(pair: Stage) -> None:
    await pair.cluster.service("web", VIP)
    owner = await pair.owner(VIP)
    await pair.cluster.server.disconnect()
    await until(lambda: owner.said("watch_failed"), "it notices")
    await pair.cluster.server.connect()
    await until(lambda: owner.said("api_answers_again"), "it is back")
    await pair.cluster.service("dns", "192.0.2.11")
    await pair.owner("192.0.2.11")
    assert not [line for one in pair.speakers.values() for line in one.said("address_withdrawn")]


async def test_speaker_waits_for_the_api_server_at_startup(stage: Stage) -> None:
    await stage.cluster.service("web", VIP)
    await stage.cluster.server.disconnect()
    one = await stage.begin("a")
    await until(lambda: one.said("waiting_for_lists"), "it says so")
    assert not one.said("gossip_started"), "a member would be a candidate for the others"
    await stage.cluster.server.connect()
    await until(lambda: one.said("gossip_started"), "it goes on")


async def test_unreachable_peers_delay_startup_by_15_seconds(stage: Stage) -> None:
    """They are more than the descriptors that it may have."""
    host_uptime_s = time.clock_gettime(time.CLOCK_BOOTTIME)
    await asyncio.sleep(LATE_STARTUP_S - host_uptime_s)  # Just after a boot, a speaker waits less.
    listed, descriptors = (1500, 1024) if LONG else (500, 400)
    for number in range(listed - len(ADDRESS)):
        await stage.cluster.speaker_pod(f"n{number}", str(IPv4Address("127.1.0.1") + number))
    await stage.cluster.service("web", VIP)
    began = time.monotonic()
    alone = await stage.begin("a", "prlimit", f"--nofile={descriptors}")
    await until(lambda: alone.said("gossip_started"), "it has started")
    await until(lambda: alone.said("first_garp_sent", address=VIP), "it announces")
    took_s = alone.said("first_garp_sent")[0]["mono"] - began
    sys.stdout.write(f"{listed} Pods, {descriptors} descriptors: announced {took_s:.1f} s after its start\n")
    assert not alone.said("task_failed")
    (allowed,) = alone.said("announcing_allowed")
    assert allowed["cause"] == "nobodyAnswered"
    assert allowed["level"] == "warn"
    assert allowed["mono"] - alone.said("gossip_started")[0]["mono"] >= 15.0


async def test_a_speaker_whose_node_object_is_deleted_falls_silent_and_the_other_takes_over(pair: Stage) -> None:
    await pair.cluster.service("web", VIP)
    owner = await pair.owner(VIP)
    await pair.cluster.client.delete(NODES, owner.node)
    heir = await pair.owner(VIP, but=owner.node)
    assert heir is not owner
    (withdrawn,) = owner.said("address_withdrawn")
    assert withdrawn["reason"] == "NODE_UNKNOWN"


async def test_status_socket_reports_members_decisions_and_reasons(pair: Stage) -> None:
    await pair.cluster.service("web", VIP)
    owner = await pair.owner(VIP)
    status = await pair.status(owner.node)
    assert (status["component"], status["node"], status["gossip"]["hold"]) == ("speaker", owner.node, "")
    assert [one["name"] for one in status["gossip"]["members"]] == ["a", "b"]
    decision = status["plan"]["services"]["default/web"]
    assert (decision["announcing"], decision["winner"], decision["reason"]) == (True, owner.node, "WON_ELECTION")
    assert status["plan"]["owned"] == {VIP: ["uplink"]}
