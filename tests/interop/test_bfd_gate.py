"""A BGP session ends as soon as BFD finds its path broken, and is back with it: FRR and BIRD, over one hop and several.

The end of the BFD process alone ends none.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.routers import model as router
from lab.routers.process import Daemon, started
from speaker.bgp.sessions.bfd_gate import BLOCK_MAX_S
from tests.interop.bfd_neighbors import (
    BIRD_FAR,
    BIRD_NEAR,
    FRR_FAR,
    FRR_NEAR,
    NEIGHBORS,
    ROUTES,
    deaf,
    speaker,
    watched,
    watching,
)
from tests.interop.bgp import running
from tests.interop.peers import BIRD_NS, FRR_NS, wired

pytestmark = [pytest.mark.needs("root", "vtysh", "bird", "nft")]


FRR = router.Router(
    kind=router.Kind.FRR,
    asn=65001,
    router_id="192.0.2.1",
    neighbors=(
        speaker("near", 4200000001, "192.0.2.10", "192.0.2.1"),
        speaker("far", 4200000001, "2001:db8:1::10", "2001:db8:1::1", 5),
    ),
)
BIRD = router.Router(
    kind=router.Kind.BIRD,
    asn=65002,
    router_id="198.51.100.1",
    neighbors=(
        speaker("near", 65000, "198.51.100.10", "198.51.100.1"),
        speaker("far", 65000, "2001:db8:2::10", "2001:db8:2::1", 5),
    ),
)
PREFIXES = {"198.18.0.1/32", "2001:db8:9::1/128"}


@pytest.fixture
def routers(tmp_path: Path) -> Iterator[tuple[Daemon, Daemon]]:
    with wired(), started(FRR, FRR_NS, tmp_path / "frr") as frr, started(BIRD, BIRD_NS, tmp_path / "bird") as bird:
        yield frr, bird


def waits_s(frr: Daemon) -> list[float]:
    """How long FRR waits for our packets, for each BFD session that is up."""
    peers = [peer for peer in json.loads(frr.query("show bfd peers json")) if peer["status"] == "up"]
    return [peer["remote-detect-multiplier"] * peer["remote-transmit-interval"] / 1000 for peer in peers]


async def test_bfd_timeout_ends_bgp_but_a_bfd_crash_does_not(
    routers: tuple[Daemon, Daemon], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "speaker.bgp.sessions.bfd_gate.PROBE_DELAY_S", BLOCK_MAX_S
    )  # Only BFD fails here, so a probe would succeed.
    frr, bird = routers
    async with running(tmp_path / "run") as us, watching(us) as watch:
        us.want(NEIGHBORS, ROUTES)
        watch.want([watched(one) for one in NEIGHBORS])

        def up() -> set[str]:
            return {one.path.peer for one in watch.status.sessions if one.state == "up"}

        def whole() -> bool:
            return (
                len(up()) == 4
                and waits_s(frr) == [0.3, 0.3]
                and bird.query("show bfd sessions").count(" Up ") == 2
                and us.established(*NEIGHBORS)
                and frr.routes().keys() == PREFIXES
                and bird.routes().keys() == PREFIXES
            )

        await us.until(whole, "everything is up and routed")

        # The BFD process is killed: the next one goes on where it was, and no router notices.
        sessions = us.supervisor.sessions.states

        def patient() -> bool:
            return (
                waits_s(frr) == [20.0, 20.0]
                and bird.query("show bfd sessions").count("20.000") == 2
                and len(up()) == 4
                and us.established(*NEIGHBORS)
            )

        watch.want([watched(one, detect_multiplier=200) for one in NEIGHBORS])
        await us.until(patient, "the routers wait longer")
        came_up = {one.key: sessions[one.key].established for one in NEIGHBORS}
        os.kill(watch.report().pid, signal.SIGKILL)
        await us.until(lambda: watch.report().restarts == 1 and len(up()) == 4, "BFD runs again")
        assert {one.key: sessions[one.key].established for one in NEIGHBORS} == came_up
        watch.want([watched(one) for one in NEIGHBORS])
        await us.until(whole, "the routers wait as before")

        # It is stopped: the routers give up, but nothing here keeps sessions down.
        os.kill(watch.report().pid, signal.SIGSTOP)
        await us.until(lambda: watch.report().restarts == 2 and whole(), "BFD runs again, and BGP with it")
        assert not us.supervisor.active.blocked

        # Packets no longer arrive, first of one hop, then of several.
        for port, lost, near in ((3784, "198.18.0.1/32", True), (4784, "2001:db8:9::1/128", False)):
            concerned = [FRR_NEAR, BIRD_NEAR] if near else [FRR_FAR, BIRD_FAR]
            deaf(port)
            await us.until(lambda: lost not in bird.routes() | frr.routes(), f"{lost} is gone")  # noqa: B023
            assert us.established(*[one for one in NEIGHBORS if one not in concerned])
            # A router that hears of it may end the session first. It would take the next one at once, and there is none.
            keys = {one.key for one in concerned}

            def ended() -> bool:
                return us.supervisor.active.blocked == keys and not any(us.established(one) for one in concerned)  # noqa: B023

            await us.until(ended, "the sessions are over and not begun again")
            deaf()
            await us.until(whole, f"{lost} is back")
