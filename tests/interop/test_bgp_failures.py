"""The table of failures in docs/reference/bgp.md: which routes FRR and BIRD drop, with and without graceful restart and BFD."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from lab.routers import watch
from speaker.bgp.sessions.bfd_watch import PathWatch
from tests.interop.bfd_neighbors import watched, watching
from tests.interop.bgp import Running, running
from tests.interop.peers import BIRD_NS, FRR_NS, packet_loss
from tests.interop.sessions import PATIENT_MULTIPLIER, Sessions, sessions
from tests.support.marks import long

pytestmark = [pytest.mark.needs("root", "vtysh", "bird", "nft")]

PLAIN = {"hold_time_s": 9}
GRACEFUL = PLAIN | {"graceful_restart_s": 120}
BEYOND_BFD_S = 4
SPAWNER_DELAY_S = 0.3


@pytest.fixture
def made(tmp_path: Path) -> Iterator[Sessions]:
    with sessions(tmp_path, {"plain": PLAIN, "plain bfd": PLAIN, "graceful": GRACEFUL, "graceful bfd": GRACEFUL}) as made:
        yield made


def all_up(made: Sessions) -> bool:
    """Whether every BGP and BFD session is up, and every route is in its router's kernel."""
    states = [up for router in made.routers for up in (*router.sessions().values(), *router.bfd_sessions().values())]
    return all(states) and sum(len(router.kernel()) for router in made.routers) == len(made.prefixes)


@asynccontextmanager
async def speaker(made: Sessions, folder: Path) -> AsyncIterator[tuple[Running, PathWatch]]:
    """Its children are killed at the end, as when the speaker or the bgp container crashes."""
    async with running(folder) as us, watching(us) as bfd:
        made.advertise(us)
        bfd.want([watched(made.neighbors[name], PATIENT_MULTIPLIER) for name in made.named("bfd")])
        await us.until(lambda: all_up(made), "all sessions and routes")
        # FRR restarts its BFD sessions once at the beginning, and only those in the latest status can be resumed.
        outdated = bfd.status
        await us.until(lambda: bfd.status is not outdated, "a new status")
        await us.until(lambda: [session.transmit_interval_ms for session in bfd.status.sessions] == [100] * 4, "BFD is up")
        yield us, bfd


@asynccontextmanager
async def dropping(made: Sessions, expected: set[str]) -> AsyncIterator[None]:
    """Check that exactly these sessions lose their route during the body, however briefly."""
    async with watch.watching(FRR_NS) as frr, watch.watching(BIRD_NS) as bird:
        yield
        await asyncio.sleep(1)  # No further route may go.
        dropped = {change.prefix for change in frr.changes + bird.changes if not change.hops}
    assert {name for name, prefix in made.prefixes.items() if prefix in dropped} == expected


async def test_shutdown_withdraws_every_route(made: Sessions, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("speaker.bgp.exabgp.supervisor.LEAVE_TIMEOUT_S", 30)  # For a busy machine.
    async with speaker(made, tmp_path / "run") as (us, bfd):
        for child in (*us.children().values(), bfd.report().pid):  # As systemd does.
            os.kill(child, signal.SIGTERM)
        await us.supervisor.leave(restarting=False)
        await us.until(lambda: made.missing() == made.named(), "no route is left", 30)
        assert us.supervisor.restarts == 0


@pytest.mark.parametrize("end", ["replaced", pytest.param("killed", marks=long)])
async def test_graceful_restart_keeps_routes_for_the_next_speaker(made: Sessions, tmp_path: Path, end: str) -> None:
    async with AsyncExitStack() as first, AsyncExitStack() as second:
        us, bfd = await first.enter_async_context(speaker(made, tmp_path / "first"))
        async with dropping(made, made.named("plain") | made.named("bird", "bfd")):
            if end == "replaced":
                await us.supervisor.leave(restarting=True)
                await bfd.leave()
            else:
                # A killed speaker's pipes close at once. On a busy host the spawner kills ExaBGP only later.
                bfd._process._writer.close()
                await asyncio.sleep(SPAWNER_DELAY_S)
            await first.aclose()
            await asyncio.sleep(BEYOND_BFD_S)
            await second.enter_async_context(speaker(made, tmp_path / "second"))


@long
async def test_dead_node_loses_every_route(made: Sessions, tmp_path: Path) -> None:
    async with speaker(made, tmp_path / "run") as (us, _):
        with packet_loss(FRR_NS, BIRD_NS):
            await us.until(lambda: made.missing() >= made.named("bfd"), "BFD notices", BEYOND_BFD_S + 1)
            await us.until(lambda: made.missing() == made.named(), "the hold timer expires", 15)
        await us.until(lambda: not made.missing(), "the routes return", 10)


@long
async def test_stalled_speaker_loses_no_route(made: Sessions, tmp_path: Path) -> None:
    async with speaker(made, tmp_path / "run") as (us, bfd), dropping(made, set()):
        for _ in range(8):
            time.sleep(2.5)  # noqa: ASYNC251 - This is the fault.
            await asyncio.sleep(0)
        await asyncio.sleep(BEYOND_BFD_S)
        assert (us.supervisor.restarts, bfd.report().restarts) == (0, 0)


@long
@pytest.mark.parametrize(
    ("child", "fault", "dropped"),
    [
        ("exabgp", signal.SIGKILL, ["plain"]),
        ("exabgp", signal.SIGSTOP, []),
        ("bfd", signal.SIGKILL, ["none"]),
        ("bfd", signal.SIGSTOP, ["bfd"]),
    ],
)
async def test_failed_child_is_replaced(made: Sessions, tmp_path: Path, child: str, fault: int, dropped: list[str]) -> None:
    async with speaker(made, tmp_path / "run") as (us, bfd), dropping(made, made.named(*dropped)):
        os.kill(us.children()["exabgp"] if child == "exabgp" else bfd.report().pid, fault)
        await us.until(lambda: us.supervisor.restarts or bfd.report().restarts, "the restart")
        await asyncio.sleep(BEYOND_BFD_S)
        await us.until(lambda: all_up(made), "all sessions and routes")
