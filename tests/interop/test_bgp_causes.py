"""Why a session does not come up: what FRR and the kernel do to each mistake, and what the speaker makes of it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from ipaddress import IPv4Address, ip_address
from pathlib import Path

import pytest
from msgspec.structs import replace

from config.model import PeerName
from lab.routers.model import Kind, Router
from lab.routers.model import Neighbor as Speaker
from lab.routers.process import started
from lab.waiting import wait_for
from speaker.bgp.exabgp.reasons import SILENCES
from speaker.bgp.model import Neighbor
from speaker.bgp.sessions.health import PEER_REQUIRES_GTSM, ConnectResult, SessionLost, cause_of_loss, likely_cause
from speaker.bgp.sessions.probe import probe
from tests.interop.bgp import running
from tests.interop.peers import FRR_NS, US, wired
from tests.support.marks import long
from tests.support.networks.hosts import ip, sysctl

pytestmark = [pytest.mark.needs("root", "vtysh")]

ROUTER = Router(
    kind=Kind.FRR,
    asn=65001,
    router_id="192.0.2.1",
    neighbors=tuple(
        Speaker(
            name=f"s{host}",
            asn=65099 if host == 23 else 65010,
            address=f"192.0.2.{host}",
            password="right" if host in {21, 29} else "",
            ttl_security=host == 25,
            passive=False,
        )
        for host in (21, 22, 23, 24, 25, 26, 28, 29)
    ),
    more="router bgp 65001\n neighbor 192.0.2.26 shutdown",
)


def ours(host: int, **more: object) -> Neighbor:
    source = IPv4Address(f"192.0.2.{host}")
    plain = Neighbor(
        name=str(host),
        peer=ip_address("192.0.2.1"),
        local=source,
        local_as=65010,
        peer_as=65001,
        router_id=source,
        outgoing_ttl=1,
    )
    return replace(plain, **more)  # type: ignore[arg-type]  # Rows name any field.


MISTAKES = {
    "another password": (ours(21, password="wrong"), "port 179 does not respond: the password (MD5) does not match"),
    "no password": (ours(29), "port 179 does not respond: the router requires a password (MD5)"),
    "a password that the router has not": (ours(22, password="x"), "responds only without a password"),
    "an AS that the router does not expect": (ours(23), "wrong AS: the router rejects this node's ASN 65010"),
    "an AS that the router has not": (ours(24, peer_as=65002), "wrong AS: expected 65002, but the router uses 65001"),
    "a router that demands GTSM": (ours(25), "it requires GTSM"),
    "a router that has no session for us": (ours(27), "this node's address 192.0.2.27 is not configured"),
    "a session that was shut down there": (ours(26), "or is shut down"),
    "GTSM that the router does not know": (ours(28, outgoing_ttl=255, incoming_ttl=255), "GTSM is not enabled"),
    "another port": (ours(24, port=1179, router_id=IPv4Address("1.1.1.1")), "connection refused on port 1179"),
    "a closed port, with a password": (
        ours(21, port=1179, password="x", router_id=IPv4Address("1.1.1.2")),
        "connection refused",
    ),
    "nobody there": (ours(24, peer=ip_address("192.0.2.99")), "host unreachable"),
    "an address that we have not": (ours(77, peer=ip_address("192.0.2.98")), "this node cannot connect"),
}


@pytest.fixture
def router(tmp_path: Path) -> Iterator[None]:
    with wired():
        for host in range(21, 30):
            ip(US, f"address add 192.0.2.{host}/24 dev frr")
        sysctl(US, "ipv4/neigh/frr/retrans_time_ms", 200)  # Absence is noticed sooner.
        with started(ROUTER, FRR_NS, tmp_path / "frr") as frr:
            # A new neighbour is idle for a second, and one that was shut down for ever; connections of idle ones are closed.
            wait_for(lambda: frr.query("show bgp neighbors json").count('"bgpState":"Idle"') == 1, "FRR expects the others")
            yield


@pytest.mark.usefixtures("router")
async def test_each_misconfiguration_gets_its_own_diagnosis(tmp_path: Path) -> None:
    neighbors = {name: neighbor for name, (neighbor, _) in MISTAKES.items()}
    async with running(tmp_path / "run") as us:
        us.want(list(neighbors.values()), {})
        states = {name: us.supervisor.sessions.states[neighbor.key] for name, neighbor in neighbors.items()}
        spoken = [name for name in neighbors if "AS" in name]
        await us.until(lambda: all(states[name].down_reason for name in spoken), "both sides have said their AS")
        closed = ("a router that has no session for us", "a session that was shut down there")
        await us.until(lambda: all(states[name].down_reason for name in closed), "the router has closed these")
        await us.until(lambda: states["a router that demands GTSM"].peer, "the router speaks though it hears nothing")
        answers = await asyncio.gather(*(probe(neighbor, 1.0) for neighbor in neighbors.values()))
        # None of them works. But FRR demands a TTL only once it has accepted a connection, and an OPEN may be there before.
        found = {
            name: likely_cause(neighbor, answer, replace(states[name], established=0))
            for (name, neighbor), answer in zip(neighbors.items(), answers, strict=True)
        }
        assert {name: text for name, text in found.items() if MISTAKES[name][1] not in text} == {}


@pytest.mark.usefixtures("router")
@pytest.mark.parametrize("hold_time_s", [3, pytest.param(90, marks=long)])
async def test_gtsm_is_still_named_once_this_node_has_given_the_connection_up(tmp_path: Path, hold_time_s) -> None:
    neighbor = ours(25, hold_time_s=hold_time_s)
    async with running(tmp_path / "run") as us:
        us.want([neighbor], {})
        state = us.supervisor.sessions.states[neighbor.key]
        await us.until(lambda: state.up or state.down_reason in SILENCES, "the end of an attempt")
        if state.up:  # Our OPEN has arrived before FRR demanded the TTL.
            up_at = time.monotonic()
            await us.until(lambda: state.lost_reason, "the end of the session")
            loss = SessionLost(PeerName("router"), time.monotonic() - up_at, state.lost_reason)
            assert cause_of_loss(neighbor, loss, state.hold_time_s) == PEER_REQUIRES_GTSM
        else:
            assert likely_cause(neighbor, ConnectResult.ACCEPTED, state) == PEER_REQUIRES_GTSM
