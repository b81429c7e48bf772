"""Neighbors whose BGP sessions are watched by BFD, and a fault that hits only BFD."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_address

from msgspec.structs import replace

from config.model import PeerName
from lab.routers import model as router
from speaker.bgp.model import Family, Neighbor
from speaker.bgp.peers.model import Bfd, Peering
from speaker.bgp.sessions.bfd_watch import PathWatch
from tests.interop.bgp import Running
from tests.interop.neighbors import FOUR, SIX, TO_BIRD, TO_FRR
from tests.interop.peers import US
from tests.support.networks.hosts import nft
from tests.support.speaker.bgp.neighbors import table
from tests.support.wires import at_work

BFD = router.Bfd(interval_ms=100, multiplier=3)
FRR_NEAR = replace(TO_FRR, password="", families=(Family.IPV4,))
FRR_FAR = replace(
    FRR_NEAR, name="frr-far", peer=ip_address("2001:db8:1::1"), local=ip_address("2001:db8:1::10"), families=(Family.IPV6,)
)
BIRD_NEAR = replace(
    TO_BIRD,
    name="bird",
    peer=ip_address("198.51.100.1"),
    local=ip_address("198.51.100.10"),
    peer_as=65002,
    families=(Family.IPV4,),
)
BIRD_FAR = replace(BIRD_NEAR, name="bird-far", peer=TO_BIRD.peer, local=ip_address("2001:db8:2::10"), families=(Family.IPV6,))
NEIGHBORS = [FRR_NEAR, FRR_FAR, BIRD_NEAR, BIRD_FAR]
ROUTES = {
    one.key: table(FOUR if one.families == (Family.IPV4,) else replace(SIX, local_pref=0, communities=())) for one in NEIGHBORS
}


def speaker(name: str, asn: int, address: str, local: str, hops: int = 0) -> router.Neighbor:
    return router.Neighbor(name=name, asn=asn, address=address, local=local, hops=hops, bfd=BFD)


def watched(neighbor: Neighbor, detect_multiplier: int = 3) -> Peering:
    """A peer with a BFD profile of 100 ms."""
    bfd = Bfd(
        peer=neighbor.peer,
        local=neighbor.local,
        interface="",
        multihop=neighbor.name.endswith("far"),
        minimum_ttl=60,  # Over several hops BIRD sends with a TTL of 64.
        transmit_interval_ms=100,
        receive_interval_ms=100,
        detect_multiplier=detect_multiplier,
        passive=False,
    )
    return Peering(PeerName(neighbor.name), neighbor, {}, bfd)


@asynccontextmanager
async def watching(us: Running) -> AsyncIterator[PathWatch]:
    made = PathWatch(us.log, us.supervisor, us.spawner)
    async with at_work(made.run()):
        yield made


def deaf(*ports: int) -> None:
    """Drop what arrives for BFD on these ports; BGP goes on."""
    nft(US, "flush ruleset")
    if ports:
        rule = f"add rule inet deaf in udp dport {{ {', '.join(map(str, ports))} }} drop"
        chain = "add table inet deaf; add chain inet deaf in { type filter hook input priority 0; }"
        nft(US, f"{chain}; {rule}")
