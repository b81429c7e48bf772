"""Assembles node health, and reports this node's health in the log, Events and a metric."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from config.model import ServiceKey
from kube import objects
from kube.events import EventRecorder
from kube.objects import ObjectKey
from kube.store import Store
from metallb_kernel.packets.sockets import OpenSocket
from speaker.bgp.advertising.eligibility import peers_of_node
from speaker.decide.evidence import Evidence
from speaker.decide.health import Check, Fault, GatewayState, Steers, Stopping, peer_id
from speaker.decide.plan import Decision, Plan
from speaker.decide.world import World
from speaker.failover.hosts import Hosts
from speaker.gossip.membership import Membership
from speaker.health.checks import HealthChecker, ProxyListener
from speaker.health.exchange import HealthExchange
from speaker.health.from_api import ApiMembership
from speaker.health.probe_sockets import DataPathSockets
from speaker.health.proxy_client import ProxyClient
from speaker.health.report import PEERS_DOWN_MAX, Report
from speaker.health.restart import StandIns
from speaker.health.traces import Reach
from speaker.inputs.observe import Observer
from speaker.layer2.host.links import LinkWatch
from speaker.layer2.ownership import SpeakerSource
from speaker.reporting import node_events
from speaker.reporting.metrics import Metrics
from telemetry.log import get_logger

BGP_START_S: Final = 30.0
"""How long the other nodes rely on the routes that routers have retained from this speaker's predecessor."""


class HealthMonitor:
    """Does nothing until one of the `use_` methods is called. Elections read `source`; the caller runs `tasks`."""

    def __init__(
        self, observer: Observer, pods: Store[objects.Pod], own_pod: str, recorder: EventRecorder, metrics: Metrics
    ) -> None:
        self.source: SpeakerSource | None = None
        self.stand_ins: StandIns | None = None
        self.tasks: dict[str, Callable[[], Any]] = {}
        self.follow_address: Callable[[World], None] = lambda _: None
        self._observer = observer
        self._pods = pods
        self._own_pod = ObjectKey(own_pod)
        self._recorder = recorder
        self._metrics = metrics
        self._log = get_logger("health")
        self._exchange: HealthExchange | None = None
        self._checks: HealthChecker | None = None
        self._reported: tuple[Fault, ...] = ()
        self._bgp_starting = True
        self._set_metric()

    def use_memberlist(
        self,
        membership: Membership,
        hosts: Hosts,
        links: LinkWatch,
        plan: Plan,
        dirty: asyncio.Event,
        *,
        stand_in: bool,
        proxy: ProxyClient,
        open_probe_sockets: Callable[[], DataPathSockets],
        open_socket: OpenSocket,
        uptime_s: float,
    ) -> None:
        """Check, probe and stand in, and exchange the results through memberlist."""
        self.source = self._exchange = HealthExchange(self._observer.world.me, membership, dirty)
        self._checks = HealthChecker(self._exchange, self._observer, links, dirty, proxy, open_probe_sockets, uptime_s)
        self.stand_ins = StandIns(self._exchange, hosts, plan, self._observer, self._metrics, open_socket)
        self.stand_ins.enabled = stand_in
        # Joining with a fault that is about to end, or without one that is about to begin, would move this node's IPs.
        membership.prerequisites += [self._checks.proxy_known, self._checks.carrier_known]
        self.tasks = {
            "kube-proxy-check": self._checks.poll_kube_proxy,
            "data-path-probes": self._checks.probe,
            "restart-holds": self.stand_ins.run,
        }
        asyncio.get_running_loop().call_later(BGP_START_S, self._end_bgp_start, dirty)

    def _end_bgp_start(self, dirty: asyncio.Event) -> None:
        self._bgp_starting = False
        dirty.set()

    def use_api(self, pods_changed: asyncio.Event, dirty: asyncio.Event) -> None:
        """Derive health from Pods and Nodes in the API server."""
        self.source = membership = ApiMembership(self._own_pod, self._pods, self._observer.stores.nodes, dirty)
        self.tasks = {"speaker-pods": functools.partial(membership.run, pods_changed)}

    def sync(self, *, bgp_sessions: Mapping[str, bool]) -> None:
        """Update the checks and reports from the observer's current world. `bgp_sessions` says which are established."""
        world = self._observer.world
        self.follow_address(world)
        if self._checks is not None and self._exchange is not None:
            self._checks.sync()
            peers = peers_of_node(world.cluster, world.me)
            down = sorted(peer_id(peer.name) for peer in peers if not bgp_sessions.get(peer.name))
            usable = any(bgp_sessions.values()) and len(down) <= PEERS_DOWN_MAX
            if usable:
                self._bgp_starting = False
            starting = self._bgp_starting and any(peer.graceful_restart for peer in peers)
            self._exchange.update(bgp=usable, peers_down=tuple(down[:PEERS_DOWN_MAX]), bgp_starting=starting)
        own = world.cluster.health.get(world.me)
        self._report(() if own is None else own.faults)

    def predecessor(self) -> Report | None:
        """Return the last report of this node's previous speaker, if a stand-in has passed it on."""
        return None if self._exchange is None else self._exchange.predecessor

    def follow_proxy(self, listener: ProxyListener) -> bool:
        """Pass the checks of kube-proxy to a listener; return False if none are made."""
        if self._checks is not None:
            self._checks.proxy_listeners.append(listener)
        return self._checks is not None

    def follow_reach(self, listener: Callable[[Reach], None]) -> None:
        """Tell a listener whether the packets of new flows reach nftables, if data path probes are made."""
        if self._checks is not None:
            self._checks.reach_listeners.append(listener)

    def has_proxy(self) -> bool:
        """Return whether a Service proxy is known to run on this node."""
        return self._checks is not None and self._checks.has_proxy

    def publish_steers(self, steers: Steers, evidence: Evidence) -> None:
        """Tell the other speakers what traffic steering can do here."""
        if self._exchange is not None:
            self._exchange.update(steers=steers, evidence=evidence)

    def follow_gateways(self, states: Mapping[Fault, GatewayState]) -> None:
        """Take the states of the L2Advertisements' gateways, about once a second."""
        if self._checks is not None:
            self._checks.follow_gateways(states)

    def probe_status(self) -> Mapping[str, Any]:
        """Return the state of this speaker's data path probes for /status."""
        return {} if self._checks is None else self._checks.probe_status()

    def follow(self, changed: Iterable[tuple[ServiceKey, Decision | None]]) -> None:
        """Pass changed decisions to the stand-in for a restarting peer."""
        if self.stand_ins is not None:
            self.stand_ins.follow(changed)

    def before_closing_sessions(self) -> None:
        """On SIGTERM, tell the other speakers that the end of the BGP sessions is no sign of a network fault."""
        world = self._observer.world
        own = world.cluster.health.get(world.me)
        if self._exchange is not None and own is not None:
            self._exchange.update(bgp_restarting=own.bgp and not own.peers_down)

    async def keep_ips(self, stopping: Stopping) -> bool:
        """Return whether a peer now answers for the IPs that this node keeps, until its next speaker does."""
        return self.stand_ins is not None and await self.stand_ins.find_stand_in(stopping)

    def is_pod_deleted(self) -> bool:
        """Return whether the watch has shown that this speaker's Pod is being deleted."""
        pod = self._pods.get(self._own_pod)
        return pod is not None and bool(pod.metadata.deletion_timestamp)

    def _report(self, faults: tuple[Fault, ...]) -> None:
        if faults == self._reported:
            return
        world = self._observer.world
        for fault in faults:
            if fault not in self._reported and not fault.recovering:
                self._log.warning("node_unhealthy", reason=fault.check.value, detail=str(fault))
                node_events.warn(self._recorder, world.me, "NodeUnhealthy", str(fault))
        if not faults and world.cluster.health:
            self._log.info("node_healthy")
            node_events.inform(self._recorder, world.me, "NodeHealthy", "All load balancer health checks pass")
        self._reported = faults
        self._set_metric()

    def _set_metric(self) -> None:
        for check in Check:
            failed = any(one.check is check for one in self._reported)
            self._metrics.node_unhealthy.labels(self._observer.world.me, check.value).set(failed)
