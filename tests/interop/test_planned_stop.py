"""What routers hear when a speaker stops on purpose: notice, withdrawal, Cease; or nothing, if they keep routes over a restart.

BIRD logs every route as it comes and goes. FRR and one of BIRD's sessions take part in graceful restart. BFD runs beside all
three; to BIRD's session with graceful restart it makes no difference, so that what becomes of its routes is our doing.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Iterator
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import msgspec
import pytest

from lab.routers.model import Kind, Router
from lab.routers.process import Daemon, started
from lab.waiting import wait_for
from speaker.bfd.hub import SINGLE_HOP_PORT
from speaker.bgp.model import Family
from tests.interop.bfd_neighbors import BIRD_NEAR, FRR_NEAR, deaf, speaker, watched, watching
from tests.interop.bgp import running
from tests.interop.neighbors import TO_BIRD
from tests.interop.peers import BIRD_NS, FRR_NS, wired
from tests.support.speaker.bgp.neighbors import route, table

pytestmark = [pytest.mark.needs("root", "vtysh", "bird", "nft")]

SESSIONS = """
log "{log}" all;
protocol bfd {{ interface "port" {{ interval 100 ms; multiplier 3; }}; neighbor 2001:db8:2::10 dev "port"; }}
ipv4 table plain4; ipv4 table keeps4;
filter heard {{ print proto, " hears ", net, " ", bgp_community; accept; }}
template bgp ours {{
  passive on; error wait time 1, 2; error forget time 1; connect delay time 1; debug {{ routes }};
}}
protocol bgp plain from ours {{
  local 198.51.100.1 as 65002;
  neighbor 198.51.100.10 as 65000;
  graceful restart off;
  bfd on;
  ipv4 {{ table plain4; import filter heard; export none; }};
}}
protocol bgp keeps from ours {{
  local 2001:db8:2::1 as 65002;
  neighbor 2001:db8:2::10 as 65000;
  graceful restart on;
  ipv4 {{ table keeps4; import filter heard; export none; extended next hop on; }};
}}
"""
PLAIN = BIRD_NEAR
KEEPS = msgspec.structs.replace(
    BIRD_NEAR, name="keeps", peer=TO_BIRD.peer, local=ip_address("2001:db8:2::10"), extended_next_hop=True,
    families=(Family.IPV4, Family.IPV6), graceful_restart_s=60,
)  # fmt: skip
FRR = msgspec.structs.replace(FRR_NEAR, graceful_restart_s=60)
NEIGHBORS = [PLAIN, KEEPS, FRR]
ONE, TWO, THREE = (f"198.18.0.{host}/32" for host in (1, 2, 3))


def routes(*prefixes: str) -> dict[Any, Any]:
    """The same prefixes for all; over IPv6 IPv4 routes need a next hop of their own."""
    near, far = table(*map(route, prefixes)), table(*(route(one, "2001:db8:2::10") for one in prefixes))
    return {PLAIN.key: near, KEEPS.key: far, FRR.key: near}


class Witnesses:
    """FRR, and BIRD with a log."""

    def __init__(self, frr: Daemon, bird: Daemon, log: Path) -> None:
        self.frr, self.bird, self.file, self.seen = frr, bird, log, 0

    def log(self) -> str:
        """What BIRD has said since clear()."""
        return self.file.read_text()[self.seen :]

    def clear(self) -> None:
        self.seen = len(self.file.read_text())

    def has(self, table: str) -> set[str]:
        """The prefixes in one of BIRD's tables."""
        shown = self.bird.query(f"show route table {table}")
        return {line.partition(" ")[0] for line in shown.splitlines() if line.startswith("198.18.")}

    def everywhere(self, *prefixes: str) -> bool:
        """Whether all three sessions have brought these routes, and no others."""
        return self.has("plain4") == self.has("keeps4") == self.frr.routes().keys() == set(prefixes)


@pytest.fixture
def routers(tmp_path: Path) -> Iterator[Witnesses]:
    log = tmp_path / "routes.log"
    near = replace(speaker("near", 4200000001, "192.0.2.10", "192.0.2.1"), graceful_restart_s=60)
    to_frr = Router(kind=Kind.FRR, asn=65001, router_id="192.0.2.1", neighbors=(near,))
    to_bird = Router(kind=Kind.BIRD, asn=65002, router_id="198.51.100.1", more=SESSIONS.format(log=log))
    with wired(), started(to_frr, FRR_NS, tmp_path / "frr") as frr, started(to_bird, BIRD_NS, tmp_path / "bird") as bird:
        yield Witnesses(frr, bird, log)


def said(log: str, *phrases: str) -> list[str]:
    """Which phrases a log has, in the order in which they came first."""
    return sorted((one for one in phrases if one in log), key=log.index)


async def test_routers_have_notice_withdrawal_and_cease_or_keep_the_routes_until_the_next_speaker_is_done(
    routers: Witnesses, tmp_path: Path
) -> None:
    async with running(tmp_path / "run") as us, watching(us) as watch:
        us.want(NEIGHBORS, routes(ONE, TWO))
        watch.want([watched(one) for one in NEIGHBORS])
        await us.until(lambda: routers.everywhere(ONE, TWO), "all have both routes")
        await us.until(lambda: [one.state for one in watch.status.sessions] == ["up"] * 3, "BFD is up")

        # A broken path is no restart: nobody keeps the routes.
        deaf(SINGLE_HOP_PORT)
        await us.until(routers.everywhere, "nobody has a route")
        deaf()
        await us.until(lambda: routers.everywhere(ONE, TWO), "all have both routes again")
        await us.until(lambda: [one.state for one in watch.status.sessions] == ["up"] * 3, "BFD is up again")

        # Nor is the end of a BGPPeer.
        us.want([], {})
        await us.until(routers.everywhere, "nobody has a route of a speaker that has no peers")
        us.want(NEIGHBORS, routes(ONE, TWO))
        await us.until(lambda: routers.everywhere(ONE, TWO), "all have both routes once more")

        routers.clear()
        await us.supervisor.leave()
        assert not us.children()
        await watch.leave()
    notice, withdrawal = f"plain hears {ONE} (clist (65535,0))", f"plain.ipv4 > removed [sole] {ONE}"
    cease = "plain: Received: Administrative shutdown"
    await us.until(lambda: cease in routers.log(), "BIRD hears a Cease")
    assert said(routers.log(), cease, withdrawal, notice) == [notice, withdrawal, cease]
    assert not routers.has("plain4")
    assert "keeps hears 198.18.0.1/32 (clist (65535,0))" not in routers.log()

    # The next speaker has one route more and one less.
    async with running(tmp_path / "run") as us, watching(us) as watch:
        assert routers.has("keeps4") == routers.frr.routes().keys() == {ONE, TWO}
        watch.want([watched(one, detect_multiplier=30) for one in NEIGHBORS])  # FRR 10.3 admits no neighbor whose BFD is down.
        us.want(NEIGHBORS, routes(ONE, THREE))
        await us.until(lambda: routers.everywhere(ONE, THREE), "all have what the next speaker announces")
    gone, new = f"keeps.ipv4 > removed [sole] {TWO}", f"keeps.ipv4 > added [best] {THREE}"
    await us.until(lambda: gone in routers.log(), "BIRD logs the withdrawal")
    assert said(routers.log(), gone, new) == [new, gone]
    assert f"keeps.ipv4 > removed [sole] {ONE}" not in routers.log()


async def test_a_busy_frr_keeps_the_routes_although_bfd_ends(routers: Witnesses, tmp_path: Path) -> None:
    bgpd = int((routers.frr.folder / "bgpd.pid").read_text())
    # FRR replaces its BFD session when BGP first comes up. If that session was up, BGP flaps.
    async with running(tmp_path / "run") as us, watching(us) as watch:
        watch.want([watched(FRR, detect_multiplier=30)])  # FRR 10.3 admits no neighbor whose BFD is down.
        us.want([FRR], {})
        await us.until(lambda: "interface port" in routers.frr.query("show bfd peers"), "FRR's final BFD session")
        await us.supervisor.leave()
        await watch.leave()
    await us.until(lambda: "Status: Up" not in routers.frr.query("show bgp neighbors"), "bgpd knows that BFD has ended")

    async with running(tmp_path / "run") as us, watching(us) as watch:
        watch.want([watched(FRR, detect_multiplier=30)])
        await us.until(lambda: "Status: Up" in routers.frr.query("show bgp neighbors"), "bgpd knows that BFD is up")
        us.want([FRR], {FRR.key: table(route(ONE))})
        await us.until(lambda: ONE in routers.frr.routes(), "FRR has the route")

        os.kill(bgpd, signal.SIGSTOP)
        await us.supervisor.leave()
        leaving = asyncio.create_task(watch.leave())
        await asyncio.sleep(0.1)
        bfd_meanwhile = routers.frr.bfd_sessions()
        os.kill(bgpd, signal.SIGCONT)
        # This blocks the event loop, so that a busy host cannot make the router's delay any longer.
        wait_for(lambda: routers.frr.sessions() == {"near": False}, "the end of the BGP session")
        await leaving
    await us.until(lambda: "Status: Up" not in routers.frr.query("show bgp neighbors"), "bgpd knows that BFD has ended")
    assert ONE in routers.frr.routes()
    assert list(bfd_meanwhile.values()) == [True], "bgpd had both events waiting, and chance decides their order"
