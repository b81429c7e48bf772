"""A speaker's reconciler for tests that need neither an API server nor a network."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from prometheus_client import CollectorRegistry

from config.model import EMPTY, NodeName, ServiceKey
from lab.waiting import until
from metallb_py.kube.client import KubeClient
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.objects import ObjectKey, RawObject, View
from metallb_py.kube.store import Store
from speaker.admission.conflict_detection import ConflictDetector
from speaker.admission.proxy_gate import ProxyGate
from speaker.admission.runner import Admission
from speaker.admission.split_brain import SplitBrainGuard
from speaker.bgp.announcer import Announcer
from speaker.bgp.exabgp.supervisor import Supervisor
from speaker.bgp.peers.model import NodeFacts
from speaker.bgp.peers.router_watch import RouterWatch
from speaker.decide import interfaces
from speaker.decide.plan import Plan
from speaker.decide.world import Link, Speakers
from speaker.gossip.sticky import StickyTable
from speaker.health.service_proxy.proxy_client import ProxyClient
from speaker.inputs.observe import Observer
from speaker.inputs.stores import Stores, config_fingerprint, node_fingerprint, service_fingerprint, slice_fingerprint
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.host.links import LinkWatch
from speaker.layer2.ownership import Ownership
from speaker.layer2.probe.prober import AddressProber
from speaker.layer2.responder.request_sampler import RequestSampler
from speaker.processes.child import Spawner
from speaker.reconcile import Reconciler
from speaker.reporting.bgp import BgpReport
from speaker.reporting.metrics import Metrics
from speaker.reporting.status import BGP_STATUS, StatusReporter
from tests.support.builders_speaker import MAC, a_link, nodes
from tests.support.speaker.objects import advertisement, node, pool
from tests.support.wires import Lines, Wires

WEB = ServiceKey("default/web")
ME = NodeName("a")


class Stage:
    """A reconciler of node a with real parts; only the API server and the network are missing."""

    def __init__(self, client: KubeClient) -> None:
        self.stores = Stores()
        self.dirty = asyncio.Event()
        self.log = Lines()
        self.wires = Wires()
        self.members: frozenset[NodeName] | None = nodes("a")
        self.join_wait = ""
        self.isolation = ""
        self.macs: dict[NodeName, list[bytes]] = {}
        self.died: dict[NodeName, float] = {}
        self.healed_partitions = 0
        self.watch = LinkWatch(self.dirty, self.log)
        self.links = (a_link(),)
        self.told: list[bytes] = []
        self.sticky_table = StickyTable(ME)
        self.registry = CollectorRegistry()
        metrics, plan = Metrics(self.registry, ME), Plan()
        self.probe_wires = Wires()
        self.budget = ArpBudget()
        prober = partial(
            AddressProber,
            log=self.log,
            budget=self.budget,
            macs=lambda: {"eth0": MAC},
            ignored=lambda: {MAC, *self.speakers.joined_macs()},
            open_socket=self.probe_wires,
        )
        self.annotations, self.can_annotate = {}, True
        self.kernels_reply = False
        self.conflicts = ConflictDetector(
            ME,
            prober,
            self._recheck,
            self.log,
            annotate=self.annotations.update,
            can_annotate=lambda: self.can_annotate,
            kernels_reply=lambda: self.kernels_reply,
        )
        self.admission = Admission(
            plan,
            self.dirty,
            SplitBrainGuard(prober, self._recheck),
            self.conflicts,
            ProxyGate(ME, list, bool, self._recheck, ProxyClient()),
            self.budget,
        )
        self.ownership = Ownership(
            plan, self, self.sticky_table, metrics, self.log, self.dirty, self.wires, budget=self.budget, memberlist=self
        )
        self.recorder = EventRecorder(client, "metallb-speaker", ME)
        self.statuses: Store[RawObject] = Store()
        self.reporter = StatusReporter(
            client,
            self.recorder,
            self.statuses,
            self.stores.services,
            me=ME,
            namespace="metallb-system",
            pod_name="",
            metrics=metrics,
            log=self.log,
        )
        bgp_statuses = StatusReporter(
            client,
            self.recorder,
            Store(),
            self.stores.services,
            me=ME,
            namespace="metallb-system",
            pod_name="",
            metrics=metrics,
            log=self.log,
            kind=BGP_STATUS,
        )
        bgp = Announcer(
            Supervisor(Spawner(Path("unused")), self.log, on_change=self.dirty.set),
            lambda: NodeFacts(node=ME, namespace="metallb-system"),
            BgpReport(
                bgp_statuses, metrics, self.log, me=ME, namespace="metallb-system", find=self.stores.configuration_object
            ),
            RouterWatch(self.dirty.set, self.log),
        )
        self.reconciler = Reconciler(
            plan,
            Observer(
                self.stores,
                ME,
                lb_class="",
                honour_exclude_label=True,
                excluded=interfaces.exclude_pattern(["^lo$"]),
                failures=Failures(self.log),
            ),
            self,
            self.watch,
            RequestSampler(lambda: EMPTY),
            self.admission,
            self.ownership,
            bgp,
            self.reporter,
            metrics,
            dirty=self.dirty,
            log=self.log,
        )

    def _recheck(self, address) -> None:
        self.admission.recheck(address)

    @property
    def speakers(self) -> Speakers:
        """The memberlist snapshot."""
        return Speakers(
            self.members, True, self.join_wait, self.isolation, self.macs, self.died, healed_partitions=self.healed_partitions
        )

    def send_info(self, node: NodeName) -> None:
        """No other speaker runs."""

    def broadcast(self, messages: Sequence[bytes]) -> None:
        self.told += messages

    @property
    def links(self) -> tuple[Link, ...] | None:
        return self.watch.links if self.watch.synced else None

    @links.setter
    def links(self, links: tuple[Link, ...] | None) -> None:
        self.watch.synced = links is not None
        self.watch._by_index = {link.index: link for link in links or ()}

    def put(self, *views: View) -> None:
        """Store objects as a watch would, and set dirty if they changed."""
        by: dict[str, tuple[Store[Any], Any]] = {
            "Service": (self.stores.services, service_fingerprint),
            "EndpointSlice": (self.stores.slices, slice_fingerprint),
            "Node": (self.stores.nodes, node_fingerprint),
            "IPAddressPool": (self.stores.pools, config_fingerprint),
            "L2Advertisement": (self.stores.advertisements, config_fingerprint),
        }
        for view in views:
            kind = view.document["kind"] if isinstance(view, RawObject) else type(view).__name__
            store, fingerprint = by[kind]
            if store.put(view, fingerprint):
                self.dirty.set()

    def delete(self, store: Store[Any], key: str) -> None:
        if store.delete(ObjectKey(key)):
            self.dirty.set()

    def sync(self) -> None:
        """Mark all stores as synced."""
        self.put(node("a"), node("b"), pool("default", "192.0.2.0/24"), advertisement("all"))
        slots = (getattr(self.stores, name) for name in self.stores.__slots__ if name != "bgp")
        for store in (*slots, *self.stores.bgp.values()):
            store.replace(list(store.snapshot().values()), lambda view: view)
        self.dirty.set()

    def sent_frames(self) -> list[tuple[int, str]]:
        """Return the frames sent on eth0 since the last call."""
        return self.wires.open["eth0"].said()

    async def settled(self) -> None:
        """Wait until the loop is idle."""
        await until(lambda: not self.dirty.is_set() and not self.reconciler._backlog, "settled")
        await asyncio.sleep(0)
        await asyncio.sleep(0)
