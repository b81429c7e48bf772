"""The ExaBGP patches, tested on its own objects: fewer copies change no UPDATE, and removal sends a NOTIFICATION."""

from __future__ import annotations

import socket
from collections import defaultdict
from copy import deepcopy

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
