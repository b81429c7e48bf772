"""The BGP half of a speaker without Kubernetes: YAML and Services go in, and ExaBGP in our namespace tells the routers."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from ipaddress import ip_interface
from pathlib import Path
from typing import Any

from config.compile import compile_config
from config.cross_validation import BASIC_AUTH, PasswordSecret, ValidationContext
from config.model import EMPTY, Config, InterfaceAddress, InterfaceName, NodeName, PeerName, ServiceKey
from config.problem import Problem, Severity
from lab.routers.model import ReceivedRoute
from speaker.bgp.advertising.routes import BgpDecision
from speaker.bgp.announcer import Announcer
from speaker.bgp.peers.model import NodeFacts, Peering
from speaker.bgp.peers.router_watch import RouterWatch
from speaker.bgp.sessions.bfd_watch import PathWatch
from speaker.bgp.state import NeighborState
from speaker.decide.world import Cluster, Node, Service, World
from tests.interop.bgp import Running, running
from tests.interop.peers import US
from tests.support.networks.hosts import ip
from tests.support.wires import at_work

ME = NodeName("node")
NAMESPACE = "metallb-system"


def addresses_of(namespace: str) -> Mapping[InterfaceName, tuple[InterfaceAddress, ...]]:
    """Every interface there, with its addresses."""
    links = json.loads(ip(namespace, "address show", "-j"))
    return {
        InterfaceName(link["ifname"]): tuple(ip_interface(f"{one['local']}/{one['prefixlen']}") for one in link["addr_info"])
        for link in links
    }


class Speaker:
    """Does what a speaker does when its configuration, a Service or a session changes."""

    def __init__(self, us: Running, secrets: Mapping[str, bytes]) -> None:
        self.us = us
        self.site = NodeFacts(node=ME, namespace=NAMESPACE, links=addresses_of(US), secrets=secrets)
        self.routers = RouterWatch(us.changed.set, us.log)
        self.paths = PathWatch(us.log, us.supervisor, us.spawner)
        self.announcer = Announcer(us.supervisor, lambda: self.site, self, self.routers, self.paths.want)
        self._config: Config = EMPTY
        self._services: dict[ServiceKey, Service] = {}

    def decided(self, key: ServiceKey, service: Service | None, before: BgpDecision | None, after: BgpDecision | None) -> None:
        """Nobody is told here."""

    def peers(self, service: ServiceKey, peers: Sequence[PeerName]) -> None:
        """Nobody is told here."""

    def complete(self) -> None:
        """Nobody is told here."""

    def problems(self, problems: Sequence[Problem]) -> None:
        """Nobody is told here."""

    def too_many_routes(self, routes: int) -> None:
        """Nobody is told here."""

    def apply(self, objects: Iterable[Mapping[str, Any]], *services: Service) -> None:
        """Make this the configuration, and these the Services."""
        secrets = {name: PasswordSecret(BASIC_AUTH, has_password=True) for name in self.site.secrets}
        compiled = compile_config(objects, {}, {}, ValidationContext(nodes={ME: {}}, node=ME, secrets=secrets))
        assert not [one for one in compiled.problems if one.severity is Severity.ERROR], compiled.problems
        self._config = compiled.config
        self.serve(*services)

    def serve(self, *services: Service) -> None:
        """Make these the Services."""
        gone = self._services.keys() - {one.key for one in services}
        self._services = {one.key: one for one in services}
        self._look()
        world = World(ME, Cluster(self._config, {ME: Node(ME)}, None))
        for key in gone:
            self.announcer.decide(key, None, world)
        for key, service in self._services.items():
            self.announcer.decide(key, service, world)
        self.announcer.flush(all_decided=True)

    def _look(self) -> None:
        self.announcer.sync(self._config)

    async def follow(self) -> None:
        """Take in what routers say, for ever."""
        while True:
            await self.us.changed.wait()
            self.us.changed.clear()
            self._look()
            self.announcer.flush(all_decided=True)

    def peering(self, peer: str) -> Peering:
        """The session of a peer, as it was decided."""
        return next(one for one in self.announcer.peering_set.peerings if one.peer == peer)

    def state(self, peer: str) -> NeighborState:
        """What is known of a session."""
        state = self.announcer.state_of(self.peering(peer))
        assert state is not None
        return state

    def planned(self, peer: str) -> dict[str, ReceivedRoute]:
        """What a router is to have from a session with a source address, prefix by prefix; nothing where there is none."""
        found: dict[str, ReceivedRoute] = {}
        for neighbor in (one.neighbor for one in self.announcer.peering_set.peerings if one.peer == peer):
            inside = neighbor.local_as == neighbor.peer_as
            for prefix, route in self.announcer.table.routes[neighbor.key].items():
                found[str(prefix)] = ReceivedRoute(
                    neighbor=peer,
                    next_hop=str(route.next_hop or neighbor.local),
                    as_path=() if inside else (neighbor.local_as,),
                    local_pref=(route.local_pref or 100) if inside else None,
                    communities=frozenset(map(str, route.communities)),
                )
        return found


@asynccontextmanager
async def speaking(folder: Path, secrets: Mapping[str, bytes] = {}) -> AsyncIterator[Speaker]:
    """A speaker for the length of the body; at its end it is gone at once, as after a kill."""
    async with running(folder) as us:
        made = Speaker(us, secrets)
        async with at_work(made.follow()), at_work(made.routers.run()) as routers, at_work(made.paths.run()) as paths:
            yield made
            assert not routers.done()
            assert not paths.done()
