"""The ExaBGP patches, tested on its own objects: fewer copies change no UPDATE, and removal sends a NOTIFICATION."""

from __future__ import annotations

import itertools
import socket
import subprocess
import sys
from collections import defaultdict
from copy import deepcopy
from types import SimpleNamespace

from exabgp.bgp.message import Action
from exabgp.bgp.message.update.attribute import Attributes
from exabgp.bgp.message.update.nlri.cidr import CIDR
from exabgp.bgp.message.update.nlri.inet import INET
from exabgp.bgp.neighbor import Neighbor
from exabgp.environment import getenv
from exabgp.logger import log
from exabgp.protocol.family import AFI, SAFI
from exabgp.protocol.ip import IP, IPSelf
from exabgp.reactor.network.incoming import Incoming
from exabgp.reactor.peer import Peer
from exabgp.reactor.protocol import Protocol
from exabgp.rib import outgoing
from exabgp.rib.change import Change

from speaker.bgp.exabgp import patches
from tests.support.patience import PATIENCE_S


def a_route(next_hop: object) -> Change:
    nlri = INET(AFI.ipv4, SAFI.unicast, Action.ANNOUNCE)
    nlri.cidr, nlri.nexthop = CIDR(IP.pton("198.51.100.1"), 32), next_hop
    return Change(nlri, Attributes())


def a_neighbor() -> Neighbor:
    made = Neighbor()
    made["local-address"] = IP.create("192.0.2.10")
    return made


def test_route_with_explicit_next_hop_is_not_copied() -> None:
    route = a_route(IP.create("192.0.2.1"))
    made = patches.for_neighbor(a_neighbor(), route)
    assert made is route
    assert made == a_neighbor().remove_self(route)


def test_next_hop_self_is_resolved_on_a_copy() -> None:
    route = a_route(IPSelf(AFI.ipv4))
    assert str(patches.for_neighbor(a_neighbor(), route).nlri.nexthop) == "192.0.2.10"
    assert route.nlri.nexthop.SELF


def test_withdrawal_does_not_modify_the_announced_route() -> None:
    assert outgoing.deepcopy is deepcopy  # What main() replaces, and where ExaBGP looks it up.
    route = a_route(IP.create("192.0.2.1"))
    made = patches.to_withdraw(route)
    assert (made, made.index()) == (route, route.index())
    made.nlri.action = Action.WITHDRAW
    assert route.nlri.action == Action.ANNOUNCE


def test_removed_neighbor_gets_a_cease() -> None:
    log.init(getenv())
    neighbor = a_neighbor()
    neighbor["peer-address"], neighbor.api = IP.create("192.0.2.1"), defaultdict(bool)
    neighbor.make_rib()
    peer = Peer(neighbor, None)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as ours:
        router, _ = server.accept()
        ours.setblocking(False)
        peer.proto = Protocol(peer).accept(Incoming(AFI.ipv4, "192.0.2.1", "192.0.2.10", ours))
        patches.remove(peer)
        with router, router.makefile("rb") as heard:
            marker, _, kind, *what = heard.read(16), heard.read(2), *heard.read()
    assert (marker, kind, tuple(what[:2])) == (b"\xff" * 16, 3, patches.DECONFIGURED)
    patches.remove(peer)  # There is no connection to send it on.


def test_only_the_first_sleeps_are_short(monkeypatch) -> None:
    monkeypatch.setattr(patches, "_sleeps", itertools.count())
    slept_ms = []
    poller = SimpleNamespace(poll=lambda sleep_ms: slept_ms.append(sleep_ms) or ())
    for sleep_ms in [0, *[70] * patches.SHORT_SLEEPS, 70]:
        list(patches.wait_for_io(SimpleNamespace(_poller=poller), sleep_ms))
    assert slept_ms == [0, *[patches.SHORT_SLEEP_MS] * patches.SHORT_SLEEPS, 70]


UNUSED = """
import sys
sys.addaudithook(lambda event, _: print(event) if event.startswith(("socket.gethostby", "socket.getaddrinfo")) else None)
from speaker.bgp import exabgp_main
from speaker.bgp.exabgp import patches
patches.UNUSED_MAX_S = 0.01
exabgp_main.run()
"""


def test_preloaded_exabgp_asks_no_dns_and_exits_if_unused() -> None:
    spawner, stdin = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with spawner, stdin:
        ended = subprocess.run(
            [sys.executable, "-c", UNUSED], stdin=stdin, capture_output=True, check=False, timeout=PATIENCE_S
        )
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, b"", b"")
