"""Health reports over simulated memberlist.

After partitions, one-way loss, flapping, restarts and mixed versions, each IP has one owner.
"""

import random

import pytest
from msgspec.structs import replace

from memberlist import profiles
from memberlist.effects import UpdateMeta
from speaker.decide.health import Check, Fault
from speaker.decide.plan import decide
from speaker.health.reports import report
from speaker.health.reports.report import HealthReport
from tests.support.builders_speaker import a_service, a_world
from tests.support.marks import LONG
from tests.support.memberlist.network import Power
from tests.support.memberlist.ring import PORT, Ring

NAMES = [f"n{number}" for number in range(1, 6)]
SERVICES = [a_service(f"s{number}", f"192.0.2.{number}") for number in range(20)]
UNPLUGGED = (Fault(Check.NO_CARRIER, "192.0.2.0/24"),)


class History:
    """`reports` is None for a speaker without node health. `away` are nodes whose speaker is being replaced."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)  # noqa: S311
        self.reports: dict[str, HealthReport | None] = dict.fromkeys(NAMES, HealthReport())
        self.away: set[str] = set()
        self.sides = [NAMES]
        self.ring = Ring(
            len(NAMES),
            seed=seed,
            configure=lambda name, ip: profiles.configured("subsecond", name, ip, PORT, meta=self.meta(name)),
        )
        self.ring.join_all()

    def meta(self, name: str) -> bytes:
        return b"" if self.reports[name] is None else report.encode(self.reports[name])

    def publish(self, name: str, **fields) -> None:
        if self.reports[name] is not None and name not in self.away:
            self.reports[name] = replace(self.reports[name], **fields)
            self.ring.give(self.ring[name], UpdateMeta(self.meta(name)))

    def disturb(self) -> None:
        one, other, *rest = self.chance.sample(NAMES, len(NAMES))
        match self.chance.choice(["flap", "flap", "partition", "heal", "one-way", "restart"]):
            case _ if one in self.away:
                self.away.remove(one)
                self.reports[one] = self.chance.choice([HealthReport(), HealthReport(), None])
                self.ring.restart(one)
            case "flap":
                for _ in range(5):
                    self.publish(one, faults=self.chance.choice([(), UNPLUGGED]))
                    self.ring.run(0.05)
            case "partition":
                self.sides = [[one, other], rest]
                self.rewire()
            case "heal":
                self.sides = [NAMES]
                self.rewire()
            case "one-way":
                self.ring.link(one, other, loss=1.0)
            case "restart":
                self.ring.leave(one)
                self.ring.run(self.chance.choice([0, 0.3]))
                self.ring.kill(one, Power.PROCESS_KILLED)
                self.away.add(one)
        self.ring.run(self.chance.uniform(0, 1.5))

    def rewire(self) -> None:
        self.ring.heal()
        self.ring.partition(*self.sides)

    def view(self, name: str) -> dict[str, bytes]:
        return {one.name: one.meta for one in self.ring[name].core.members.usable()}

    def converge(self, side: list[str]) -> None:
        """Speakers join the Pods that they miss; metadata must follow by itself."""
        for _ in range(120):
            if all(self.view(name) == {one: self.meta(one) for one in side} for name in side):
                return
            for name in side:
                for missing in sorted(side - self.view(name).keys()):
                    self.ring.join(name, missing)
            self.ring.run(1)
        pytest.fail(f"the views of {side} do not converge")

    def winners(self, name: str) -> tuple[str, ...]:
        view = self.view(name)
        reports = {node: report.decode(meta) for node, meta in view.items()}
        health = {} if self.reports[name] is None else report.cluster_health(view, reports)
        world = a_world(" ".join(NAMES), *SERVICES, me=name, members=" ".join(view))
        world = replace(world, cluster=replace(world.cluster, health=health))
        return tuple(decide(service, world).winner for service in SERVICES)


@pytest.mark.parametrize("seed", range(300 if LONG else 4))
def test_each_side_elects_one_owner_and_a_healthy_one_if_all_take_part(seed: int) -> None:
    history = History(seed)
    for _ in range(5):
        for _ in range(4):
            history.disturb()
        history.rewire()
        for side in filter(None, ([name for name in side if name not in history.away] for side in history.sides)):
            history.converge(side)
            (winners,) = {history.winners(name) for name in side}
            reports = {name: history.reports[name] for name in side}
            if None in reports.values():
                assert set(winners) <= set(side)
                continue
            healthy = {name for name, one in reports.items() if not one.faults}
            assert set(winners) <= (healthy or set(side))
