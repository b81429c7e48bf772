"""One peer that is watched by BFD, and the changes of its path's state."""

from __future__ import annotations

from speaker.bfd.messages import PathName, StateChanged
from speaker.bgp.peers.model import Bfd, Peering
from tests.support.speaker.bgp.neighbors import ROUTER

BFD = Bfd(
    peer=ROUTER.peer,
    local=ROUTER.local,
    interface="",
    multihop=False,
    minimum_ttl=254,
    transmit_interval_ms=100,
    receive_interval_ms=200,
    detect_multiplier=3,
    passive=False,
)
PEERING = Peering("one", ROUTER, {}, BFD)  # type: ignore[arg-type]  # A PeerName is a str.
PATH = PathName(peer="192.0.2.1", local="192.0.2.10")
KEY = ROUTER.key


def goes(state: str, before: str, peer_state: str = "down") -> StateChanged:
    return StateChanged(path=PATH, state=state, before=before, diagnostic="", peer_state=peer_state, peer_diagnostic="")
