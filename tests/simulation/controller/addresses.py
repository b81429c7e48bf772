"""Random histories of users, a controller killed at any await, and a failing API server; and the promises that must hold.

The controller is the real one: reflectors, loop, plan, writer and client, in virtual time (virtual_time, wire_to_api). Users
create, change and delete Services and change a pool; requests fail in every way there is; the process dies and starts again.
tests/simulation/controller/promises.py checks the promises by what users can see in the API.

    python -m tests.simulation.addresses --runs 20000        # the long form
    python -m tests.simulation.addresses --seed 17 --runs 1  # one of them again
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import random
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import Any, Final
from unittest import mock

from config.transfer import HAND_OVER_TO, TAKE_OVER_FROM
from controller import observe
from controller.configuration import Configuration
from controller.node_networks import watches
from controller.observe import Stores
from controller.reconcile import Reconciler
from metallb_py.kube.informer import LONG_WATCH_S, Reflector
from metallb_py.kube.resources import IP_ADDRESS_POOLS, L2_ADVERTISEMENTS, NAMESPACES
from metallb_py.kube.store import generation_fingerprint
from tests.simulation.controller.promises import NAMES, ONLY_ASKED, Reference, seen
from tests.support.fake_api import Change
from tests.support.virtual_time import Process, run
from tests.support.wire_to_api import Cluster, Wire

OWN: Final = "metallb-system"
POOL_PATH: Final = f"/apis/metallb.io/v1beta1/namespaces/{OWN}/ipaddresspools"
SERVICE_PATH: Final = "/api/v1/namespaces/default/services"
REACH: Final = {"small": "10.0.0.0-10.0.0.1", "large": "10.0.0.0-10.0.0.2", "other": "10.0.0.1-10.0.0.3"}
"""The possible ranges of pool p. Pool q has one IP, which is assigned only on request."""
CALM_S: Final = 300.0


class Silent:
    """Discards Events and log lines."""

    def emit(self, *_: object) -> None:
        pass

    def info(self, _: str, /, **__: object) -> None:
        pass

    debug = warning = error = exception = info


class Controller:
    """One process. If it `remembers`, it keeps the ConfigMap of remembered IPs."""

    def __init__(
        self, cluster: Cluster, rng: random.Random, *, trouble: float, dies_at: int | None, remembers: bool = False
    ) -> None:
        self.remembers = remembers
        self.process = Process(dies_at)
        self.wire = Wire(cluster, self.process, rng, trouble=trouble)
        self.stores = Stores()
        self.client = self.wire.client()
        configuration = Configuration(self.stores, Silent(), Silent(), namespace=OWN)
        clock = asyncio.get_running_loop().time
        self.reconciler = Reconciler(self.client, self.stores, configuration, Silent(), Silent(), clock=clock)
        self._rng = rng
        self.task = self.process.of(self._run())

    async def _run(self) -> None:
        stores = self.stores
        kinds: list[tuple[Any, Any, Any, str | None]] = [
            (observe.REDUCED_SERVICES, stores.services, observe.service_fingerprint, None),
            (IP_ADDRESS_POOLS, stores.pools, observe.annotated_fingerprint, OWN),
            (L2_ADVERTISEMENTS, stores.l2_advertisements, generation_fingerprint, OWN),
            (NAMESPACES, stores.namespaces, observe.namespace_fingerprint, None),
        ]
        async with asyncio.TaskGroup() as group:
            for resource, store, fingerprint, namespace in kinds:
                reflector: Reflector[Any] = Reflector(
                    self.client,
                    resource,
                    store,
                    dirty=stores.dirty,
                    fingerprint=fingerprint,
                    namespace=namespace,
                    log=Silent(),
                    rng=self._rng,
                    consistent=store is stores.services,
                )
                group.create_task(reflector.run(), name=resource.plural)
            around = watches(
                self.client,
                stores.node_stores,
                namespace=OWN,
                dirty=stores.dirty,
                unsynced=lambda: stores.unsynced,
                log=Silent(),
            )
            for name, part in around:
                group.create_task(part(), name=name)
            if self.remembers:
                group.create_task(self.reconciler.retention_store.run(), name="remembered-addresses")
                await self.reconciler.retention_store.load()
            group.create_task(self.reconciler.run(), name="reconcile")
            group.create_task(self.reconciler.writer.run(), name="status-writer")

    async def end(self) -> None:
        self.process.dead = True
        self.task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self.task


class History:
    """One history."""

    def __init__(self, seed: int) -> None:
        self.cluster = Cluster()
        self.rng = random.Random(seed)  # noqa: S311 - a history is its seed
        random.seed(seed)  # The controller spreads its retries by the chance of the whole process.
        self.reference = Reference()
        self.controller: Controller | None = None
        self.calm = False
        self.broken: list[AssertionError] = []
        self.crashes = 0
        self.suspended = 0

    async def run(self) -> None:
        """Alternate a few times between user actions and a steady state."""
        self._pool(self.rng.choice(list(REACH)))
        await self._during(self._phases)

    async def _phases(self, keeper: asyncio.Task[None]) -> None:
        if self.rng.random() < 0.25:  # Random actions seldom leave two Services between which a transfer can succeed.
            for name in NAMES[:2]:
                self._write(name, 80, {})
            await self._pause(20.0, keeper)
            self._hand_over(*NAMES[:2])
        for phase in range(self.rng.randint(1, 3)):
            if phase:
                await self._rest(keeper)
            for _ in range(self.rng.randint(1, 6)):
                self._user()
                await self._pause(self.rng.choice((0.0, 0.0, 0.002, 0.05, 1.0, 20.0)), keeper)

    async def _during(self, acts: Callable[[asyncio.Task[None]], Awaitable[None]]) -> None:
        """Apply user actions while the controller crashes and restarts, ending in a steady state."""
        self.cluster.listeners.append(self._changed)
        try:
            with mock.patch(
                "metallb_py.kube.informer.WATCH_S", LONG_WATCH_S
            ):  # Renewing idle watches would take most of the time.
                keeper = asyncio.create_task(self._keep_running(), name="keeper")
                await acts(keeper)
                await self._rest(keeper)
                keeper.cancel()
                await self._restart_at_rest()
        finally:
            self.cluster.listeners.remove(self._changed)
            if self.controller is not None:
                await self.controller.end()

    def _changed(self, change: Change) -> None:
        collection, _, name = change.path.rpartition("/")
        if collection == SERVICE_PATH:
            now = None if change.type == "DELETED" else seen(change.body)
            try:
                self.reference.happened(name, now, ours=self.cluster.writer is not None)
            except AssertionError as broken:  # Whose callback this is would swallow it.
                self.broken.append(broken)

    def _start(self) -> Controller:
        dies_at = int(self.rng.uniform(1, 30) ** self.rng.uniform(1.0, 2.0))
        self.controller = Controller(self.cluster, self.rng, trouble=self._trouble(), dies_at=dies_at)
        if self.calm or self.rng.random() < 0.3:
            self.controller.process.dies_at = None
        if self.calm:
            self.controller.wire.trouble = 0.0
        return self.controller

    def _trouble(self) -> float:
        return self.rng.choice((0.0, 0.1, 0.4))

    async def _keep_running(self) -> None:
        """Restart the controller whenever it dies."""
        while True:
            controller = self._start()
            await controller.process.ended.wait()
            await controller.end()
            self.crashes += 1
            self.suspended += controller.process.suspended
            await asyncio.sleep(self.rng.choice((0.0, 0.01, 30.0)))

    async def _pause(self, seconds: float, keeper: asyncio.Task[None]) -> None:
        await asyncio.sleep(seconds)
        if keeper.done():
            keeper.result()
        if self.broken:
            raise self.broken[0]

    async def _rest(self, keeper: asyncio.Task[None]) -> None:
        """Stop injecting failures, and check the final state."""
        self.calm = True
        if self.controller is not None:
            self.controller.wire.trouble, self.controller.process.dies_at = 0.0, None
        await self._pause(CALM_S, keeper)
        assert self.controller is not None
        self._at_rest(self.controller)
        self.calm = False
        self.controller.wire.trouble = self._trouble()
        if self.rng.random() < 0.7:
            self.controller.process.dies_at = self.controller.process.suspended + self.rng.randint(1, 200)

    def _at_rest(self, controller: Controller) -> None:
        self.reference.at_rest()
        planner = controller.reconciler.planner
        planner.check_invariants()
        assert not controller.reconciler.writer.pending(), controller.reconciler.writer.pending()
        held = {key.partition("/")[2]: {str(one) for one in some} for key, some in planner.ledger.holdings()}
        shown = {name: set(one.addresses) for name, one in self.reference.shown.items() if one.addresses}
        assert held == shown, (held, shown)

    async def _restart_at_rest(self) -> None:
        """A new process writes nothing where nothing has changed."""
        assert self.controller is not None
        await self.controller.end()
        self.calm = True
        before = dict(self.reference.shown)
        controller = self._start()
        await asyncio.sleep(CALM_S)
        self._at_rest(controller)
        assert not self.broken, self.broken
        assert self.reference.shown == before
        assert controller.wire.writes == 0, "a restart wrote something"

    def _user(self) -> None:
        """Perform one user action."""
        name = self.rng.choice(NAMES)
        there = name in self.reference.shown
        what = self.rng.choice(("set", "set", "set", "delete", "pool", "expire", "hand", "hand"))
        if what == "set":
            self._set(name)
        elif what == "delete" and there:
            self.cluster.delete(f"{SERVICE_PATH}/{name}")
        elif what == "pool" and self.rng.random() < 0.5:
            self._pool(self.rng.choice(list(REACH)))
        elif what == "hand" and len(self.reference.shown) > 1:
            with_one = [one for one, seen in self.reference.shown.items() if seen.addresses]
            name = self.rng.choice(with_one or [name])
            other = self.rng.choice([one for one in self.reference.shown if one != name])
            self._hand_over(name, other, agreed=self.rng.random() < 0.75)
        elif what == "expire":
            self.cluster.forget_history()

    def _set(self, name: str) -> None:
        rng = self.rng
        pool = rng.choice(("", "", "", "p", "q"))
        notes = {
            "metallb.io/address-pool": pool,
            "metallb.io/loadBalancerIPs": rng.choice(("", "", "10.0.0.1", "10.0.0.2", ONLY_ASKED)),
            "metallb.io/allow-shared-ip": rng.choice(("", "", "k", "k")),
        }
        self._write(name, rng.choice((80, 81)), notes, kind=rng.choice(("LoadBalancer",) * 4 + ("ClusterIP",)))

    def _hand_over(self, name: str, other: str, *, agreed: bool = True) -> None:
        """Transfer a Service's IP to another one, as `lbctl handover` does; without `agreed`, one side has not consented."""
        for one, notes in (
            (other, {TAKE_OVER_FROM: name, HAND_OVER_TO: None}),
            (name, {HAND_OVER_TO: other if agreed else "nobody", TAKE_OVER_FROM: None}),
        ):
            if one in self.reference.shown:
                self.cluster.patch(f"{SERVICE_PATH}/{one}", {"metadata": {"annotations": notes}})

    def _write(self, name: str, port: int, notes: dict[str, str], *, kind: str = "LoadBalancer") -> None:
        spec: dict[str, Any] = {"type": kind, "ports": [{"port": port}]}
        if kind == "LoadBalancer":
            spec["allocateLoadBalancerNodePorts"] = False
        change: dict[str, Any] = {"metadata": {"name": name, "annotations": notes}, "spec": spec}
        if name in self.reference.shown:
            self.cluster.patch(f"{SERVICE_PATH}/{name}", change)
        else:
            self.cluster.create(SERVICE_PATH, {"apiVersion": "v1", "kind": "Service", **change})

    def _pool(self, reach: str) -> None:
        """Change pool p; q stays as it is."""
        first, last = (int(ip_address(text)) for text in REACH[reach].split("-"))
        self.reference.pools_changed(frozenset(str(ip_address(number)) for number in range(first, last + 1)))
        if f"{POOL_PATH}/p" in self.cluster.objects:
            self.cluster.patch(f"{POOL_PATH}/p", {"spec": {"addresses": [REACH[reach]]}})
            return
        for name in ("default", OWN):
            self.cluster.create("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
        for name, ranges, auto in (("p", REACH[reach], True), ("q", f"{ONLY_ASKED}/32", False)):
            spec = {"addresses": [ranges], "autoAssign": auto}
            document = {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "metadata": {"name": name}, "spec": spec}
            self.cluster.create(POOL_PATH, document)


def play(seed: int) -> History:
    """One history from its seed.

    Raises:
        AssertionError: a promise was broken; a note says how to do it again.

    """
    history = History(seed)
    try:
        run(history.run)
    except Exception as error:
        error.add_note(f"again: python -m tests.simulation.addresses --seed {seed} --runs 1")
        raise
    finally:
        gc.unfreeze()  # The controller freezes what it has when it is ready; here that would be kept for ever.
    return history


class Script(History):
    """A fixed busy minute in which the controller dies once, at the await with this number."""

    def __init__(self, dies_at: int) -> None:
        super().__init__(seed=0)
        self._dies_at: int | None = dies_at

    async def run(self) -> None:
        self._pool("small")
        await self._during(self._minute)

    async def _minute(self, keeper: asyncio.Task[None]) -> None:
        shared = {"metallb.io/allow-shared-ip": "k"}
        for name, port, notes in (("a", 80, {}), ("b", 80, shared), ("c", 81, shared), ("d", 80, {})):
            self._write(name, port, notes)
        await self._pause(2.0, keeper)
        self._write("b", 81, shared)  # It may not share with c any more.
        self.cluster.delete(f"{SERVICE_PATH}/a")
        await self._pause(0.02, keeper)
        self._write("c", 81, {"metallb.io/loadBalancerIPs": "10.0.0.0"})
        self._write("d", 80, {"metallb.io/loadBalancerIPs": "10.0.0.1"})  # What c or b has.
        await self._pause(2.0, keeper)

    def _start(self) -> Controller:
        controller = super()._start()
        controller.wire.trouble = 0.0
        controller.process.dies_at, self._dies_at = self._dies_at, None
        return controller


class Handover(Script):
    """A Service transfers its IP to another one, which later transfers it back."""

    async def _minute(self, keeper: asyncio.Task[None]) -> None:
        self._pool("large")
        for name in ("a", "b"):
            self._write(name, 80, {})
            await self._pause(60.0, keeper)
        self.cluster.listeners.append(self._somebody_has_it)
        for giver, taker in (("a", "b"), ("b", "a")):
            self._hand_over(giver, taker)
            await self._pause(90.0, keeper)
            assert self.reference.shown[taker].addresses == {"10.0.0.0"}, self.reference.shown
            assert len(self.reference.shown[giver].addresses - {"10.0.0.0"}) == 1, self.reference.shown
        self.cluster.listeners.remove(self._somebody_has_it)

    def _somebody_has_it(self, *_: object) -> None:
        if not any("10.0.0.0" in one.addresses for one in self.reference.shown.values()):
            self.broken.append(AssertionError("for a moment no status had the address"))


def main() -> int:
    """Run histories; exit with status 1 if one violates a guarantee."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.addresses", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="of the first history")
    parser.add_argument("--runs", type=int, default=20_000, help="how many histories")
    flags = parser.parse_args()
    first, runs = flags.seed, flags.runs
    crashes = suspended = 0
    for seed in range(first, first + runs):
        history = play(seed)
        crashes += history.crashes
        suspended += history.suspended
        if (seed - first + 1) % 1000 == 0:
            print(f"{seed - first + 1} histories, {crashes} crashes, 0 violations", flush=True)  # noqa: T201 - a command
    print(f"{runs} histories, {crashes} crashes among {suspended} awaits, 0 violations")  # noqa: T201 - a command
    return 0
