"""Session changes are reported as they happen, and sessions that stay down with a cause. Uses loopback connections."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import ip_address, ip_interface
from pathlib import Path

import msgspec
import pytest

from config.model import InterfaceName, Peer, PeerName
from lab.waiting import until
from speaker.bgp.exabgp.api import Ack, Negotiated, StateChange
from speaker.bgp.model import Family, PeerOpen
from speaker.bgp.sessions import health
from speaker.bgp.sessions.session_watch import MAX_CONCURRENT_PROBES, SessionWatch
from tests.unit.speaker.bgp.builders import SITE, web
from tests.unit.speaker.bgp.stage import WEB, Stage

ONE = PeerName("one")
ONE_PEER = Peer(ONE, 65000, 65001, address=ip_address("192.0.2.1"))


class Recorder:
    """A listener that records the reports."""

    def __init__(self) -> None:
        self.heard: list[tuple[str, str]] = []
        self.took: list[float] = []

    def session_up(self, peer: PeerName) -> None:
        self.heard.append((peer, "up"))

    def session_lost(self, peer: PeerName, lasted_s: float, why: str) -> None:
        self.heard.append((peer, f"lost: {why}"))

    def session_missing(self, peer: PeerName, down_s: float, why: str) -> None:
        self.heard.append((peer, f"missing: {why}"))

    def converged(self, took_s: float) -> None:
        self.took.append(took_s)


@asynccontextmanager
async def watching(stage: Stage, report_after_s: float) -> AsyncIterator[Recorder]:
    recorder = Recorder()
    watch = SessionWatch(stage.announcer, recorder, report_after_s=report_after_s)
    task = asyncio.create_task(watch.run(), name="watch")
    try:
        yield recorder
        assert not task.done(), task
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


def closed_port(*, listens: bool = False) -> tuple[socket.socket, int]:
    """A bound local port, which refuses connections until it listens."""
    taken = socket.socket()
    taken.bind(("127.0.0.1", 0))
    if listens:
        taken.listen()
    return taken, taken.getsockname()[1]


async def test_session_up_and_down_are_reported(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE_PEER)
    stage.announcer.flush(all_decided=True)
    key, sessions = stage.announcer.peering_set.peerings[0].neighbor.key, stage.supervisor.sessions
    async with watching(stage, 3600) as recorder:
        for change in (StateChange(key, up=True), StateChange(key, up=False, reason="notification received (6,4)")):
            sessions.handle(change, 0.0)
            stage.announcer.changed.set()
            await until(lambda: not stage.announcer.changed.is_set(), "it has looked")
    assert [heard for _, heard in recorder.heard] == [
        "up",
        "lost: the router sent NOTIFICATION Cease, Administrative Reset (6/4): the session was reset by an administrator",
    ]


@pytest.mark.parametrize(("reason", "counted"), [("notification received (6,4)", 3), ("stop, message [removed]", 0)])
async def test_status_counts_the_losses_that_this_node_did_not_decide(tmp_path: Path, reason, counted) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE_PEER)
    stage.announcer.flush(all_decided=True)
    key = stage.announcer.peering_set.peerings[0].neighbor.key
    sessions = stage.supervisor.sessions
    sessions.handle(StateChange(key, up=True), 0.0)
    async with watching(stage, 3600) as recorder:
        await until(lambda: recorder.heard, "it is up")
        for _ in range(3):  # Each time, the session is back before the watch looks.
            sessions.handle(StateChange(key, up=False, reason=reason), 0.0)
            sessions.handle(StateChange(key, up=True), 0.0)
            stage.announcer.changed.set()
            await until(lambda: not stage.announcer.changed.is_set(), "it has looked")
    report = stage.announcer.report().peers["one"]
    assert (report.up, report.recent_losses) == (True, counted)
    assert ("Administrative Reset" in report.last_loss) == bool(counted)


async def test_status_and_event_give_the_same_cause_while_new_attempts_fail(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE_PEER)
    stage.announcer.flush(all_decided=True)
    key = stage.announcer.peering_set.peerings[0].neighbor.key
    sessions = stage.supervisor.sessions
    sessions.handle(StateChange(key, up=True), 0.0)
    async with watching(stage, 3600) as recorder:
        await until(lambda: recorder.heard, "it is up")
        sessions.handle(StateChange(key, up=False, reason="notification received (6,2)"), 0.0)
        sessions.handle(StateChange(key, up=False, reason="closing connection"), 0.0)
        stage.announcer.changed.set()
        await until(lambda: len(recorder.heard) == 2, "it is lost")
    cause = stage.announcer.report().peers["one"].cause
    assert "Administrative Shutdown" in cause
    assert recorder.heard[1] == (ONE, f"lost: {cause}")


@pytest.mark.parametrize(("restart_time_s", "offers"), [(120, True), (0, True), (None, False)])
async def test_status_says_whether_the_router_offers_graceful_restart(tmp_path: Path, restart_time_s, offers) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE_PEER)
    stage.announcer.flush(all_decided=True)
    key = stage.announcer.peering_set.peerings[0].neighbor.key
    stage.supervisor.sessions.handle(PeerOpen(key, 65001, "192.0.2.1", 90, restart_time_s), 0.0)
    stage.supervisor.sessions.handle(StateChange(key, up=True), 0.0)
    assert stage.announcer.report().peers["one"].offers_graceful_restart is offers


async def test_a_change_has_converged_when_its_last_command_is_acknowledged(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE_PEER)
    stage.announcer.flush(all_decided=True)
    key, sessions = stage.announcer.peering_set.peerings[0].neighbor.key, stage.supervisor.sessions
    sessions.started()
    up = msgspec.structs.replace(key, local=ip_address("192.0.2.10"))
    async with watching(stage, 3600) as recorder:
        await asyncio.sleep(0)  # A change without any session does not count.
        sessions.handle(Negotiated(up, frozenset({Family.IPV4}), 90), 0.0)
        sessions.handle(StateChange(up, up=True), 0.0)
        stage.decide(WEB, web())
        stage.announcer.flush(all_decided=True)
        while not sessions.idle:
            assert not recorder.took
            stage.supervisor._apply_effects(sessions.handle(Ack(done=True), 0.0))
        await until(lambda: recorder.took, "it is measured")
    assert len(recorder.took) == 1


async def test_down_session_is_diagnosed(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.site = replace(SITE, links={InterfaceName("lo"): (ip_interface("127.0.0.1/8"),)})
    (shut, shut_port), (open_, open_port) = closed_port(), closed_port(listens=True)
    here = ip_address("127.0.0.1")
    with shut, open_:
        async with watching(stage, 0) as recorder:
            await asyncio.sleep(0)  # Peers are added after the first update, and ExaBGP never reports on their sessions.
            stage.look(
                Peer(ONE, 65000, 65001, address=here, port=shut_port),
                Peer(PeerName("two"), 65000, 65001, address=here, port=open_port),
            )
            stage.announcer.flush(all_decided=True)
            await until(lambda: len(recorder.heard) == 2, "both are told of")
    found = dict(recorder.heard)
    assert found[ONE].startswith(f"missing: connection refused on port {shut_port}")
    assert found[PeerName("two")].startswith("missing: the router accepts the connection")
    assert stage.announcer.report().peers["one"].cause in found[ONE]


async def test_changed_cause_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "DIAGNOSIS_INTERVAL_S", 0.01)
    stage = Stage(tmp_path)
    stage.site = replace(SITE, links={InterfaceName("lo"): (ip_interface("127.0.0.1/8"),)})
    router, port = closed_port()
    with router:
        async with watching(stage, 0) as recorder:
            stage.look(Peer(ONE, 65000, 65001, address=ip_address("127.0.0.1"), port=port, connect_time_s=0.01))
            stage.announcer.flush(all_decided=True)
            await until(lambda: recorder.heard, "it is told that nobody listens")
            router.listen()
            await until(lambda: len(recorder.heard) == 2, "it is told that the router sends no OPEN")
    assert "the router accepts the connection" in recorder.heard[1][1]
    assert stage.announcer.report().peers["one"].cause in recorder.heard[1][1]
    assert stage.announcer.report().peers["one"].source == "127.0.0.1"


async def test_concurrent_probes_are_limited(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.site = replace(SITE, links={InterfaceName("lo"): (ip_interface("127.0.0.1/8"),)})
    with contextlib.ExitStack() as opened:
        full = opened.enter_context(socket.create_server(("0.0.0.0", 0), backlog=0))
        port = full.getsockname()[1]
        for _ in range(3):  # These fill the accept queue, so the kernel ignores later connections.
            waits = opened.enter_context(socket.socket())
            waits.setblocking(False)
            waits.connect_ex(("127.0.0.1", port))
        before = open_descriptors()
        async with watching(stage, 0):
            stage.look(
                *(Peer(PeerName(f"p{n}"), 65000, 65001, address=ip_address("127.0.1.0") + n, port=port) for n in range(200))
            )
            stage.announcer.flush(all_decided=True)
            await until(lambda: open_descriptors() >= before + MAX_CONCURRENT_PROBES, "trial connections")
            assert open_descriptors() == before + MAX_CONCURRENT_PROBES


def open_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


async def test_bfd_block_is_reported_as_the_cause(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.look(ONE_PEER)
    stage.announcer.flush(all_decided=True)
    key, sessions = stage.announcer.peering_set.peerings[0].neighbor.key, stage.supervisor.sessions
    sessions.handle(StateChange(key, up=True), 0.0)
    async with watching(stage, 0) as recorder:
        await until(lambda: recorder.heard, "it is up")
        stage.supervisor.block({key})
        sessions.handle(StateChange(key, up=False, reason="stop, message [removed]"), 1.0)
        stage.announcer.changed.set()
        await until(lambda: len(recorder.heard) == 3, "it is lost, and missing")
    assert [text for _, text in recorder.heard[1:]] == [
        "lost: BFD reports the path to the router down",
        "missing: BFD reports the path to the router down; BGP is held down until the path recovers",
    ]


async def test_undiscovered_router_is_reported(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    port = InterfaceName("port")
    stage.site = replace(SITE, links={port: (ip_interface("fe80::10/64"),)})
    stage.look(Peer(PeerName("leaf"), 65000, 65001, interface=port))
    async with watching(stage, 0) as recorder:
        await until(lambda: recorder.heard, "it is told of")
    assert recorder.heard[0][1].startswith("missing: no Router Advertisement received on port (enable IPv6")
