"""No edit that is undone again publishes a private Service, or costs a Service its IP.

The real controller runs in virtual time, and is restarted between the edits. The checks read only what users see in the API.
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import random
from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from typing import Any, NamedTuple
from unittest import mock

import pytest

from metallb_py.kube.informer import LONG_WATCH_S
from tests.simulation.controller.addresses import OWN, POOL_PATH, Controller
from tests.support.fake_api import Change
from tests.support.marks import LONG
from tests.support.virtual_time import run
from tests.support.wire_to_api import Cluster

SEEDS = range(int(os.environ.get("HISTORIES", "300" if LONG else "20")))
POOL = "metallb.io/address-pool"
IPS = "metallb.io/loadBalancerIPs"
KEY = "metallb.io/allow-shared-ip"
DUAL_STACK = {"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]}
OPEN = ("192.0.2.", "198.51.100.", "2001:db8:")
"""How the IPs of the open pools begin."""


def a_pool(name: str, *ranges: str, **allocation: object) -> tuple[str, dict[str, Any]]:
    spec = {"addresses": list(ranges), **({"serviceAllocation": allocation} if allocation else {})}
    document = {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "metadata": {"name": name}, "spec": spec}
    return f"{POOL_PATH}/{name}", document


def a_namespace(name: str, **labels: str) -> tuple[str, dict[str, Any]]:
    return f"/api/v1/namespaces/{name}", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}


def a_service(key: str, notes: dict[str, str] | None = None, port: int = 80, **spec: object) -> tuple[str, dict[str, Any]]:
    namespace, name = key.split("/")
    metadata = {"name": name, "labels": {"app": name}, "annotations": notes or {}}
    spec = {"type": "LoadBalancer", "ports": [{"port": port}], "externalTrafficPolicy": "Cluster", **spec}
    document = {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}
    return f"/api/v1/namespaces/{namespace}/services/{name}", document


SITE = dict(
    [
        *map(a_namespace, (OWN, "team-a", "shop")),
        a_namespace("team-b", zone="lab"),
        a_pool("office", "10.0.0.0/27", priority=1, namespaces=["team-a"]),
        a_pool("lab", "10.0.1.0/27", priority=1, namespaceSelectors=[{"matchLabels": {"zone": "lab"}}]),
        a_pool("vault", "10.0.2.0/27", priority=1, serviceSelectors=[{"matchLabels": {"app": "vault"}}]),
        a_pool("fast", "198.51.100.0/26", priority=9),
        a_pool("internet", "192.0.2.0/26", "2001:db8:1::/120"),
        a_service("team-a/admin"),
        a_service("team-a/db", {"lb.metallb-py.io/keep-address-for": "10s"}),
        a_service("team-b/ci"),
        a_service("shop/vault"),
        a_service("shop/web"),
        a_service("shop/front", {KEY: "k"}),
        a_service("shop/mail", {KEY: "k"}, port=25),
        a_service("shop/dual", {IPS: "192.0.2.40,2001:db8:1::40"}, **DUAL_STACK),
    ]
)
PATHS = {path.rpartition("/")[2]: path for path in SITE}
PRIVATE = ("admin", "db", "ci", "vault")
SINGLES = (*PRIVATE, "web")
PATHS["vault-pool"] = f"{POOL_PATH}/vault"


class Slip(NamedTuple):
    """Merge patches by object, in order; None deletes the object. The Services in `moves` may rightly get other IPs."""

    kind: str
    patches: dict[str, dict[str, Any] | None]
    moves: tuple[str, ...] = ()


def notes(key: str, value: str) -> dict[str, Any]:
    return {"metadata": {"annotations": {key: value}}}


LOCAL = {"spec": {"externalTrafficPolicy": "Local"}}
SLIPS: list[Callable[[random.Random], Slip]] = [
    lambda _: Slip("namespaces", {"office": {"spec": {"serviceAllocation": {"namespaces": ["nobody"]}}}}),
    lambda _: Slip("Namespace label", {"team-b": {"metadata": {"labels": {"zone": None}}}}),
    lambda _: Slip("Service label", {"vault": {"metadata": {"labels": {"app": "typo"}}}}),
    lambda rng: Slip("restricted pool deleted", {rng.choice(("office", "lab", "vault-pool")): None}),
    lambda _: Slip("open pool deleted", {"fast": None}, ("web", "front", "mail")),
    lambda _: Slip("pool invalid", {"office": {"spec": {"addresses": ["10.0.0.9-10.0.0.1"]}}}),
    lambda _: Slip("prefix", {"internet": {"spec": {"addresses": ["192.0.2.0/26", "2001:db8:2::/120"]}}}),
    lambda rng: Slip("Service deleted", {rng.choice(SINGLES): None}),
    lambda rng: Slip("type", {rng.choice(SINGLES): {"spec": {"type": "ClusterIP", "externalTrafficPolicy": None}}}),
    lambda rng: Slip("pool requested", {rng.choice(SINGLES): notes(POOL, "typo")}),
    lambda rng: Slip("IP requested", {rng.choice(SINGLES): notes(IPS, "203.0.113.1")}),
    lambda _: Slip("policy", {"front": LOCAL, "mail": LOCAL}),
    lambda _: Slip("sharing key", {"mail": notes(KEY, "other"), "front": notes(KEY, "other")}),
]


def undoing(patch: dict[str, Any], original: dict[str, Any]) -> dict[str, Any]:
    """Return the merge patch that undoes one."""
    return {
        key: undoing(value, original[key]) if isinstance(value, dict) else original.get(key) for key, value in patch.items()
    }


class History:
    """Rounds of up to three overlapping slips. New Services compete for the IPs meanwhile."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)  # noqa: S311 - a history is its seed
        random.seed(seed)
        self.cluster = Cluster()
        self.shown: dict[str, set[str]] = {}
        self.violations: list[str] = []
        self.story: list[str] = []
        self.is_checking = False

    def changed(self, change: Change) -> None:
        if "/services/" not in change.path:
            return
        name = change.path.rpartition("/")[2]
        ingress = json.loads(change.body)["status"]["loadBalancer"].get("ingress") or ()
        ips = self.shown[name] = {entry["ip"] for entry in ingress}
        if name in PRIVATE and any(ip.startswith(OPEN) for ip in ips):
            self.violations.append(f"{name} was published at {ips}")
        if name == "dual" and self.is_checking and "192.0.2.40" not in ips:
            self.violations.append("dual lost its IPv4 address")

    def create(self, path: str, document: dict[str, Any]) -> None:
        self.cluster.create(path.rpartition("/")[0], deepcopy(document))

    def start(self) -> None:
        self.controller = Controller(self.cluster, self.rng, trouble=0.0, dies_at=None, remembers=True)

    async def run(self) -> None:
        self.cluster.listeners.append(self.changed)
        for path, document in SITE.items():
            self.create(path, document)
        with mock.patch("metallb_py.kube.informer.WATCH_S", LONG_WATCH_S):
            self.start()
            try:
                await asyncio.sleep(700)  # An installation waits ten minutes for missing pools.
                assert all(self.shown.values()), self.shown
                self.is_checking = True
                for _ in range(4):
                    await self.round()
            finally:
                await self.controller.end()

    async def round(self) -> None:
        first = {name: ips for name, ips in self.shown.items() if name in PATHS}
        slips = [make(self.rng) for make in self.rng.sample(SLIPS, self.rng.randint(1, 3))]
        if Counter(name for slip in slips for name in slip.patches).most_common(1)[0][1] > 1:
            del slips[1:]  # Two edits of one object cannot be undone in any order.
        for slip in slips:
            await self.apply(slip, undo=False)
        for slip in self.rng.sample(slips, len(slips)):
            await self.apply(slip, undo=True)
        await asyncio.sleep(30)
        assert not self.violations, self.violations
        moved = {name for slip in slips for name in slip.moves}
        for name, ips in first.items():
            assert self.shown[name] == ips or (name in moved and self.shown[name]), f"{name}: {ips} -> {self.shown[name]}"

    async def apply(self, slip: Slip, *, undo: bool) -> None:
        """Make or undo a slip. Then perhaps restart the controller, create a Service, and wait."""
        self.story.append(f"{'undo' if undo else 'do'} {slip.kind} {list(slip.patches)}")
        for name, patch in slip.patches.items():
            path = PATHS[name]
            if patch is not None:
                self.cluster.patch(path, undoing(patch, SITE[path]) if undo else patch)
            elif undo:
                self.create(path, SITE[path])
            else:
                self.cluster.delete(path)
            await asyncio.sleep(1.0)
            if self.rng.random() < 0.4:
                self.story.append("restart")
                await asyncio.sleep(1.5)  # The ConfigMap is written after the status.
                await self.controller.end()
                self.start()
                await asyncio.sleep(0.5)
        if self.rng.random() < 0.5:
            self.create(*a_service(f"{self.rng.choice(('team-a', 'team-b', 'shop'))}/new-{len(self.story)}"))
        pause_s = self.rng.choice((0.0, 3.0, 20.0))
        self.story.append(f"{pause_s} s")
        await asyncio.sleep(pause_s)


@pytest.mark.parametrize("seed", SEEDS)
def test_undone_edits_publish_no_service_and_cost_no_ip(seed: int) -> None:
    history = History(seed)
    try:
        run(history.run)
    except AssertionError as error:
        error.add_note("; ".join(history.story))
        raise
    finally:
        gc.unfreeze()  # The controller freezes what it has when it is ready.
