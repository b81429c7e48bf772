"""After any history of changes, deciding only what they affect gives the same plan as deciding everything."""

from __future__ import annotations

import random
from ipaddress import ip_interface

import pytest

from config.model import EXCLUDE_LABEL
from metallb_py.kube import objects
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.resources import L2_ADVERTISEMENTS
from speaker.decide.backlog import Backlog
from speaker.decide.health import Check, Fault, NodeHealth
from speaker.decide.plan import NAMED_MAX, decide
from speaker.decide.world import Speakers
from speaker.inputs.observe import Observer
from speaker.inputs.stores import Stores
from tests.support.builders_speaker import a_link
from tests.support.marks import LONG
from tests.support.speaker.objects import advertisement, endpoints, pool, service, view
from tests.support.wires import Lines

SPECS = [
    {},
    {"nodeSelectors": [{"matchLabels": {"rack": "1"}}]},
    {"preferredNodeSelectors": [{"weight": 10, "preference": {"matchLabels": {"rack": "2"}}}]},
]


class Speaker:
    def __init__(self, chance: random.Random, size: int) -> None:
        self.chance, self.stores, self.backlog = chance, Stores(), Backlog()
        self.names = [f"n{number}" for number in range(size)]
        self.observer = Observer(
            self.stores, "n0", lb_class="", honour_exclude_label=True, excluded=None, failures=Failures(Lines())
        )
        for store in (*(getattr(self.stores, name) for name in Stores.__slots__ if name != "bgp"), *self.stores.bgp.values()):
            store.replace([], id)
        self.health = {name: self.a_health() for name in self.names}
        self.announcers, self.decisions, self.decided = {}, {}, 0
        self.stores.pools.put(pool("all", "192.0.2.0/24"), id)
        self.stores.advertisements.put(advertisement("all"), id)
        for name in self.names:
            self.put_node(name, rack="1")

    def a_health(self, *faults: Fault, subnet: str = "192.0.2.1/24") -> NodeHealth:
        return NodeHealth(faults, (ip_interface(subnet),))

    def put_node(self, name: str, address: str = "198.51.100.1", **labels: str) -> None:
        status = {"addresses": [{"type": "InternalIP", "address": address}]}
        self.stores.nodes.put(view(objects.Node, metadata={"name": name, "labels": labels}, status=status), id)

    def put_service(self, number: int, host: int, policy: str) -> None:
        name = f"s{number}"
        self.stores.services.put(service(name, f"192.0.2.{host}", spec={"externalTrafficPolicy": policy}), id)
        self.stores.slices.put(endpoints(*self.chance.sample(self.names, self.chance.randint(1, 3)), name=name, of=name), id)

    def change(self) -> None:
        chance, name = self.chance, self.chance.choice(self.names)
        match chance.choice(["member"] * 4 + ["health"] * 3 + ["node"] * 3 + ["delete", "service", "config", "announcer"]):
            case "member":
                name = chance.choice([name, *sorted(set(self.names) - self.health.keys())])
                self.health = (
                    {**self.health, name: self.a_health()}
                    if name not in self.health
                    else {other: one for other, one in self.health.items() if other != name}
                )
            case "health":
                faults = chance.choice([(), (), (Fault(Check.NODE_DRAINING),), (Fault(Check.NOT_FORWARDING),)])
                subnet = chance.choice(["192.0.2.1/24"] * 5 + ["192.0.2.1/27", "203.0.113.1/24"])
                self.health = {**self.health, name: self.a_health(*faults, subnet=subnet)}
            case "node":
                labels = chance.choice([{"rack": "1"}, {"rack": "1", "other": "x"}, {"rack": "2"}, {EXCLUDE_LABEL: ""}])
                self.put_node(name, chance.choice(["198.51.100.1"] * 3 + [f"192.0.2.{chance.randint(10, 40)}"]), **labels)
            case "delete":
                self.stores.nodes.delete(name)
            case "service":
                self.put_service(chance.randrange(30), chance.randint(10, 40), chance.choice(["Cluster", "Local"]))
            case "announcer":
                self.announcers = {**self.announcers, chance.choice(sorted(self.observer.world.sharers)): name}
            case _:
                document = advertisement("all", **chance.choice(SPECS)).document
                mode = chance.choice([None, None, "sticky", "balanced"])
                metadata = {**document["metadata"], "annotations": {"lb.metallb-py.io/election": mode} if mode else {}}
                self.stores.advertisements.put(L2_ADVERTISEMENTS.from_mapping({**document, "metadata": metadata}), id)

    def reconcile(self) -> None:
        changes = self.observer.observe(
            Speakers(frozenset(self.health), all_ours=True, health=self.health),
            links=(a_link(),),
            announcers=self.announcers,
        )
        world = self.observer.world
        self.backlog.add(changes, self.decisions, world.services, world.me)
        self.decided = len(self.backlog)
        while self.backlog:
            self.decisions |= {key: decide(world.services[key], world) for key in self.backlog.take(1)}


@pytest.mark.parametrize("seed", range(200 if LONG else 8))
def test_the_incremental_plan_equals_a_full_one(seed: int) -> None:
    chance = random.Random(seed)  # noqa: S311
    speaker = Speaker(chance, chance.choice([4, NAMED_MAX + 2, 3 * NAMED_MAX]))
    for number in range(30):
        speaker.put_service(number, chance.randint(10, 40), "Cluster" if number % 3 else "Local")
    for _ in range(60):
        speaker.reconcile()
        world = speaker.observer.world
        for key, one in world.services.items():
            kept, full = speaker.decisions[key], decide(one, world)
            assert kept == full or kept.ranking == full.ranking == (), "only the reason for having no candidate may be older"
        for _ in range(chance.choice([1, 1, 3])):
            speaker.change()
    assert not speaker.observer.failures.total


def test_node_recovery_replans_few_services() -> None:
    speaker = Speaker(random.Random(0), 400)  # noqa: S311
    for number in range(200):
        speaker.put_service(number, number + 1, "Cluster" if number % 3 else "Local")
    everybody = speaker.health
    speaker.health = {name: one for name, one in everybody.items() if name != "n7"}
    speaker.reconcile()
    for health in (speaker.a_health(Fault(Check.KUBE_PROXY_STARTING)), speaker.a_health()):
        speaker.health = {**everybody, "n7": health}
        speaker.reconcile()
        assert 0 < speaker.decided < 25
