"""Packet loss between a node and a router, with the router configurations and the hold time that the manual recommends."""

from __future__ import annotations

import asyncio
import os
import signal
from ipaddress import IPv4Address, ip_address, ip_network
from pathlib import Path

import pytest
from msgspec.structs import replace

from lab.routers.model import Kind, Neighbor, Router
from lab.routers.process import started
from speaker.bgp.model import Route
from speaker.bgp.peers.peering import RECOMMENDED_HOLD_TIME_S
from tests.interop.bfd_neighbors import BIRD_NEAR, FRR_NEAR, ROUTES, watched, watching
from tests.interop.bgp import running
from tests.interop.peers import BIRD_NS, FRR_NS, GOBGP_NS, packet_loss, wired
from tests.support.marks import LONG
from tests.support.patience import PATIENCE_S
from tests.support.speaker.bgp.neighbors import table

pytestmark = [pytest.mark.needs("root", "vtysh", "bird", "nft")]

DOCS = Path(__file__).parents[2] / "docs"
SILENCE_S = 2.0
ROUNDS = 50 if LONG else 1


@pytest.mark.parametrize("kind", [Kind.FRR, Kind.BIRD])
async def test_routes_return_after_a_bfd_failure_with_a_router_that_has_dynamic_neighbors(
    kind: Kind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such a router (`bgp listen range`) runs BFD only for established sessions. These also accept only the pool's routes."""
    monkeypatch.setattr("speaker.bgp.sessions.bfd_gate.BLOCK_MAX_S", 10 * PATIENCE_S)  # Only a probe can end the block.
    example = Router(kind=kind, asn=0, router_id="", more=(DOCS / f"examples/routers/{kind}.conf").read_text(encoding="utf-8"))
    assert example.more in (DOCS / "how-to/routers.md").read_text(encoding="utf-8")
    if kind is Kind.FRR:
        example = Router(kind=kind, asn=0, router_id="", more=f"{example.more}router bgp 64513\n neighbor nodes bfd\n")
    here = IPv4Address("192.168.20.10")
    neighbor = replace(FRR_NEAR, peer=ip_address("192.168.20.1"), local=here, local_as=64512, peer_as=64513, router_id=here)
    with wired(), started(example, GOBGP_NS, tmp_path / kind) as router:
        async with running(tmp_path / "run") as us, watching(us) as watch:
            us.want([neighbor], {neighbor.key: table(*(Route(ip_network(one)) for one in ("198.18.0.1/32", "203.0.113.1/32")))})
            watch.want([watched(neighbor, detect_multiplier=10)])

            def routed() -> bool:
                bfd = [(one.state, one.peer_state) for one in watch.status.sessions]
                return bfd == [("up", "up")] and router.kernel() == {"203.0.113.1/32": [str(here)]}

            await us.until(routed, "BGP and BFD are up")
            with packet_loss(GOBGP_NS):
                await us.until(lambda: us.supervisor.active.blocked and not router.kernel(), "both ends notice the loss")
            await us.until(routed, "BGP and BFD are up again")


async def test_the_recommended_hold_time_rides_out_short_silence_and_detects_a_dead_node(tmp_path: Path) -> None:
    """The routers keep their own 90 s. The sleeps are the faults, and the time between them."""
    neighbors = [replace(one, hold_time_s=RECOMMENDED_HOLD_TIME_S) for one in (FRR_NEAR, BIRD_NEAR)]
    frr_end, bird_end = (
        Router(
            kind=kind,
            asn=one.peer_as or 0,
            router_id=str(one.peer),
            neighbors=(Neighbor(name="node", asn=one.local_as, address=str(one.local)),),
        )
        for kind, one in zip((Kind.FRR, Kind.BIRD), neighbors, strict=True)
    )
    with wired(), started(frr_end, FRR_NS, tmp_path / "frr") as frr, started(bird_end, BIRD_NS, tmp_path / "bird") as bird:
        async with running(tmp_path / "run") as us:
            us.want(neighbors, ROUTES)
            await us.until(lambda: frr.routes() and bird.routes(), "both routers have the route")
            exabgp = us.children()["exabgp"]
            for _ in range(ROUNDS):
                with packet_loss(FRR_NS, BIRD_NS):
                    await asyncio.sleep(SILENCE_S)
                await asyncio.sleep(SILENCE_S)
                os.kill(exabgp, signal.SIGSTOP)
                await asyncio.sleep(SILENCE_S)
                os.kill(exabgp, signal.SIGCONT)
                await asyncio.sleep(1)
            assert [(one.up, one.established) for one in us.supervisor.sessions.states.values()] == [(True, 1)] * 2
            assert [len(one.routes()) for one in (frr, bird)] == [1, 1]
            with packet_loss(FRR_NS, BIRD_NS):
                await us.until(lambda: not frr.routes() and not bird.routes(), "the routes are gone well before 90 s")
