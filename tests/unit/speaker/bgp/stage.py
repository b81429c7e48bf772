"""A BGP announcer for tests that need no running ExaBGP."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from config.model import Config, Peer, PeerName, ServiceKey
from config.problem import Problem
from speaker.bgp.advertising.routes import BgpDecision
from speaker.bgp.announcer import Announcer
from speaker.bgp.exabgp.supervisor import Supervisor
from speaker.bgp.peers.router_watch import RouterWatch
from speaker.decide.world import Service, World
from speaker.processes.child import Spawner
from tests.support.wires import Lines
from tests.unit.speaker.bgp.builders import ME, SITE, a_cluster, an_ad

WEB, OTHER = ServiceKey("default/web"), ServiceKey("default/other")


class Stage:
    """An announcer with a real supervisor whose ExaBGP does not run."""

    def __init__(self, folder: Path) -> None:
        self.site = SITE
        self.cluster = a_cluster(an_ad(aggregation_length=24))
        self.heard: list[tuple[str, tuple[str, ...]]] = []
        self.completed = 0
        self.many: list[int] = []
        self.said: Sequence[Problem] = ()
        self.supervisor = Supervisor(Spawner(folder), Lines(), on_change=lambda: None)
        self.announcer = Announcer(self.supervisor, lambda: self.site, self, RouterWatch(lambda: None, Lines()))

    def decided(self, key: ServiceKey, service: Service | None, before: BgpDecision | None, after: BgpDecision | None) -> None:
        """Reporting is tested separately."""

    def peers(self, service: ServiceKey, peers: Sequence[PeerName]) -> None:
        self.heard.append((service, tuple(peers)))

    def complete(self) -> None:
        self.completed += 1

    def problems(self, problems: Sequence[Problem]) -> None:
        self.said = problems

    def too_many_routes(self, routes: int) -> None:
        self.many.append(routes)

    def decide(self, key: ServiceKey, service: Service | None) -> None:
        self.announcer.decide(key, service, World(ME, self.cluster))

    def wanted(self) -> dict[str, list[str]]:
        return {str(key.peer): sorted(map(str, one.desired)) for key, one in self.supervisor.sessions.states.items()}

    def look(self, *peers: Peer) -> None:
        self.announcer.sync(Config(peers=peers))
