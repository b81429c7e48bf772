"""`lbctl diff` and `lbctl what-if` predict what the daemons do when the change is applied.

The controller and one speaker per node run as their run modules assemble them; the API server is a few dictionaries.
"""

from __future__ import annotations

import copy
import json
import os
import random
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from functools import partial
from typing import Any

import pytest

from config.model import EXCLUDE_LABEL, ServiceKey
from config.rules import MAINTENANCE
from controller.apply import UNKNOWN_TIME, replacement
from lbctl.analysis.planners.changes import LAST_APPLIED, ServiceState, applied, deleted, outcome, with_node
from lbctl.facts.api import facts_of, kinds
from lbctl.facts.model import Announcement, Facts
from metallb_py.kube.auth import Access, Credentials
from metallb_py.kube.client import KubeClient
from tests.properties.daemons import OWN, Controller, Node
from tests.support.marks import LONG

EXAMPLES = int(os.environ.get("EXAMPLES", "15" if LONG else "6"))
SEED = int(os.environ.get("SEED", "1"))
pytestmark = [pytest.mark.timeout(0)] if "EXAMPLES" in os.environ else []

NODES = ("n1", "n2", "n3")
WRONG = 0.08
"""How often an invalid object is written. After that, the effect of the next change cannot be predicted."""
RANGES = {"a": ("192.0.2.10-192.0.2.11", "192.0.2.10-192.0.2.12"), "bb": ("192.0.2.13-192.0.2.14", "198.51.100.0/30")}
WRONG_RANGES = ("192.0.2.14-192.0.2.10", "192.0.2.10-192.0.2.14")
"""One is reversed, and one overlaps others."""
SELECTORS = ([], [{"matchLabels": {"rack": "1"}}], [{"matchLabels": {"rack": "2"}}])
Objects = dict[str, dict[str, dict[str, Any]]]
"""Kind → name → object, as the API server has them."""


def an_object(name: str, namespace: str = OWN, **members: Any) -> dict[str, Any]:
    metadata = {
        "name": name,
        "namespace": namespace,
        "uid": f"uid-{name}",
        "creationTimestamp": f"2026-01-01T00:00:0{len(name) % 10}Z",
    }
    return {"metadata": metadata | members.pop("metadata", {}), **members}


def by_apply(document: dict[str, Any]) -> dict[str, Any]:
    """The object as `kubectl apply` leaves it, with the last-applied annotation."""
    noted = {**document["metadata"], "annotations": {LAST_APPLIED: json.dumps(document)}}
    return {**document, "metadata": noted}


class World:
    """The API server's objects, and all daemons that follow them."""

    def __init__(self, client: KubeClient, chosen: random.Random) -> None:
        self.objects = a_cluster(chosen)
        start = {kind: list(some.values()) for kind, some in self.objects.items()}
        self.controller = Controller(client, start)
        self.nodes = {name: Node(client, start, name) for name in NODES}
        self.settle()

    def tell(self, kind: str, document: dict[str, Any], event: str = "MODIFIED") -> None:
        """Update or (with DELETED) remove an object, and deliver the event to all daemons."""
        if event == "DELETED":
            self.objects[kind].pop(document["metadata"]["name"], None)
        else:
            self.objects[kind][document["metadata"]["name"]] = document
        for one in (self.controller, *self.nodes.values()):
            if kind in one.reflectors:
                one.tell(kind, document, event)

    def lose(self, node: str, state: str) -> None:
        """Remove a node's endpoints, and its speaker too if the node is down."""
        for part in list(self.objects["EndpointSlice"].values()):
            self.tell("EndpointSlice", part | {"endpoints": [one for one in part["endpoints"] if one["nodeName"] != node]})
        if state == "down":
            self.tell("Node", self.objects["Node"][node], "DELETED")
            del self.nodes[node]

    def settle(self) -> None:
        """Until the controller has nothing left to write."""
        self.controller.settle()
        planner = self.controller.reconciler.planner
        while writes := [write for key in planner.services if (write := planner.pending(key)) is not None]:
            for write in writes:
                document = self.objects["Service"][write.service.partition("/")[2]]
                self.tell("Service", replacement(write, document, UNKNOWN_TIME))
            self.controller.settle()
        for node in self.nodes.values():
            node.settle()

    def standing(self) -> Mapping[str, ServiceState]:
        """The IPs of each Service, and the nodes that announce them."""
        found = {}
        for name, one in self.objects["Service"].items():
            key = f"web/{name}"
            addresses = tuple(entry["ip"] for entry in one.get("status", {}).get("loadBalancer", {}).get("ingress", ()))
            who = [node for node, daemon in self.nodes.items() if daemon.announces(key)]
            assert len(who) < 2
            routers: dict[str, tuple[str, ...]] = {}
            for node, daemon in self.nodes.items():
                for peer in daemon.speaker.bgp.announcer.table.peers_of(ServiceKey(key)):
                    routers[peer] = (*routers.get(peer, ()), node)
            found[key] = ServiceState(addresses, who[0] if who else None, routers)
        return found

    def facts(self) -> Facts:
        """What lbctl reads."""
        found: dict[str, tuple[Any, ...] | None] = {}
        for kind, (resource, _) in kinds(OWN).items():
            some = self.objects.get(kind, {}).values()
            found[kind] = tuple(resource.from_mapping({"kind": kind, **copy.deepcopy(one)}) for one in some)
        found["Pod"] = None  # memberlist is off: every node counts.
        facts = facts_of(found, OWN)
        own = tuple(Announcement(key, one.node) for key, one in self.standing().items() if one.node)
        of_controller, _ = self.controller.status()
        return Facts(**{name: getattr(facts, name) for name in Facts.__slots__} | {"layer2": own}).with_statuses(
            (of_controller, *(node.status() for node in self.nodes.values())), ()
        )


def a_cluster(chosen: random.Random) -> Objects:
    """Some nodes, pools, advertisements and Services."""
    services = {}
    slices = {}
    for number in range(chosen.randint(1, 6)):
        name = f"s{'x' * number}"
        services[name] = a_service(name, chosen)
        slices[f"{name}-1"] = endpoints(name, chosen)
    return {
        "Node": {
            name: an_object(name, "", metadata={"labels": {"rack": str(1 + place % 2)}}) for place, name in enumerate(NODES)
        },
        "Namespace": {"web": an_object("web", "")},
        "IPAddressPool": {name: by_apply(a_pool(name, chosen)) for name in ("a", "bb")},
        "L2Advertisement": {name: by_apply(an_advertisement(name, chosen)) for name in ("a", "bb")},
        "BGPAdvertisement": {"a": by_apply(a_bgp_advertisement("a", chosen))},
        "BGPPeer": {"a": by_apply(a_peer("a", chosen))},
        "Secret": {name: a_secret(name, password) for name, password in (("known", b"secret"), ("long", b"secret" * 20))},
        "Service": services,
        "EndpointSlice": slices,
    }


def a_secret(name: str, password: bytes) -> dict[str, Any]:
    return an_object(name, type="kubernetes.io/basic-auth", data={"password": b64encode(password).decode()})


def a_service(name: str, chosen: random.Random) -> dict[str, Any]:
    wish = chosen.choice([{}, {}, {}, {"loadBalancerIP": "192.0.2.12"}])
    policy = chosen.choice(["Cluster", "Local"])
    spec = {
        "type": "LoadBalancer",
        "clusterIP": "10.96.0.1",
        "clusterIPs": ["10.96.0.1"],
        "ipFamilies": ["IPv4"],
        "ports": [{"port": 80}],
    }
    return an_object(name, "web", spec=spec | wish | {"externalTrafficPolicy": policy}, status={})


def endpoints(name: str, chosen: random.Random) -> dict[str, Any]:
    some = [
        {"addresses": ["10.1.0.1"], "nodeName": node, "conditions": {"ready": True}} for node in NODES if chosen.random() < 0.6
    ]
    return an_object(
        f"{name}-1", "web", metadata={"labels": {"kubernetes.io/service-name": name}}, addressType="IPv4", endpoints=some
    )


def a_pool(name: str, chosen: random.Random) -> dict[str, Any]:
    spec = {
        "addresses": [chosen.choice(WRONG_RANGES if chosen.random() < WRONG else RANGES[name])],
        "autoAssign": chosen.random() < 0.8,
    }
    return an_object(name, apiVersion="metallb.io/v1beta1", kind="IPAddressPool", spec=spec)


def an_advertisement(name: str, chosen: random.Random) -> dict[str, Any]:
    spec = {"ipAddressPools": chosen.choice([[], ["a"], ["bb"]]), "nodeSelectors": chosen.choice(SELECTORS)}
    return an_object(
        name, apiVersion="metallb.io/v1beta1", kind="L2Advertisement", spec={key: one for key, one in spec.items() if one}
    )


def a_bgp_advertisement(name: str, chosen: random.Random) -> dict[str, Any]:
    length = 24 if chosen.random() < WRONG else chosen.choice([32, 31])
    spec = {"peers": chosen.choice([[], [], ["a"], ["bb"]]), "aggregationLength": length}
    made = an_advertisement(name, chosen)
    return made | {"kind": "BGPAdvertisement", "spec": made["spec"] | {key: one for key, one in spec.items() if one}}


ROUTERS = {"a": "198.51.100.1", "bb": "203.0.113.1"}
"""One is directly connected, one is multihop."""


def a_peer(name: str, chosen: random.Random) -> dict[str, Any]:
    secret = "unknown" if chosen.random() < WRONG else chosen.choice(["", "known", "long"])
    where = chosen.choice([{"peerAddress": ROUTERS[name]}] * 3 + [{"interface": f"eth-{name}"}])  # There is no such interface.
    spec = {"myASN": 64500, "peerASN": 64501, "nodeSelectors": chosen.choice(SELECTORS), **where}
    if secret:
        spec["passwordSecret"] = {"name": secret}
    return an_object(name, apiVersion="metallb.io/v1beta2", kind="BGPPeer", spec={key: one for key, one in spec.items() if one})


MAKERS = {
    "IPAddressPool": a_pool,
    "L2Advertisement": an_advertisement,
    "BGPAdvertisement": a_bgp_advertisement,
    "BGPPeer": a_peer,
}

Step = tuple[str, Facts, Callable[[], None]]
"""A description of a change, the cluster that lbctl predicts, and a function that applies it."""


def changes(world: World, chosen: random.Random) -> Iterator[Step]:
    """A sequence of changes to a cluster."""
    for _ in range(6):
        name, kind = chosen.choice(["a", "bb"]), chosen.choice(list(MAKERS))
        document = MAKERS[kind](name, chosen)
        if chosen.random() < 0.25 and name in world.objects[kind]:
            yield f"delete {document}", deleted(world.facts(), [document]), partial(world.tell, kind, document, "DELETED")
        else:
            yield f"apply {document}", applied(world.facts(), [document]), partial(world.tell, kind, by_apply(document))
    service = a_service("new-one", chosen)
    yield f"apply {service}", applied(world.facts(), [{"kind": "Service", **service}]), partial(world.tell, "Service", service)
    node = chosen.choice(NODES)
    labelled = copy.deepcopy(world.objects["Node"][node])
    if EXCLUDE_LABEL not in labelled["metadata"]["labels"]:
        labelled["metadata"]["annotations"] = {MAINTENANCE: "lbctl"}
    labelled["metadata"]["labels"][EXCLUDE_LABEL] = ""
    yield f"{node} in maintenance", with_node(world.facts(), node, "maintenance"), partial(world.tell, "Node", labelled)
    node, state = chosen.choice(NODES), chosen.choice(["down", "drained"])
    yield f"{node} {state}", with_node(world.facts(), node, state), partial(world.lose, node, state)


@pytest.fixture
async def client() -> AsyncIterator[KubeClient]:
    client = await KubeClient.connect(Credentials(lambda: Access("https://127.0.0.1:1")))
    yield client
    await client.close()


async def test_predicted_changes_match_actual_changes(client: KubeClient) -> None:
    moved = 0
    for seed in range(SEED, SEED + EXAMPLES):
        chosen = random.Random(seed)  # noqa: S311 - a seed, so that a failure can be repeated
        world = World(client, chosen)
        for what, after, make in changes(world, chosen):
            foretold = outcome(world.facts(), after)
            assert foretold is not None
            expected = {**world.standing(), **{one.service: one.after for one in foretold.effects}}
            make()
            world.settle()
            if not foretold.unsure:
                assert world.standing() == expected, f"SEED={seed}: {what}"
                moved += len(foretold.effects)
    assert moved > EXAMPLES
