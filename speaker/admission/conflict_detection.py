"""IP conflict detection: probes an IP before its first announcement, in pools with lb.metallb-py.io/ask-first.

reconcile.py passes every decision through filter_decision(), which applies split_brain.py and then conflict_state.py. IPs in
use by foreign hosts are published in an annotation of this speaker's ConfigurationState, so that the controller assigns other
IPs.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from config import ip_conflicts
from config.model import InterfaceName, IPAddress, NodeName, ServiceKey
from speaker.admission.conflict_state import ConflictState
from speaker.decide.plan import Decision
from speaker.decide.world import Speakers, World
from speaker.inputs.conditions import Conditions, never_announced
from speaker.layer2.host.links import LinkWatch
from speaker.layer2.packets.sockets import PacketSocket, Protocol
from speaker.layer2.probe.arp_probe import CONFLICT_DETECTION_SCHEDULE, ProbeResult, ProbeSchedule
from speaker.layer2.probe.prober import Prober
from speaker.layer2.responder.engine import FrameSocket
from speaker.timer import Timer
from telemetry.log_protocol import Logger

FIRST_WRITE_S: Final = 15.0
"""A starting speaker decides before it has written its ConfigurationState. For this long, that is no sign of a missing permission."""


class ConflictDetector:
    """Holds announcements back until their IPs are probed. `dirty` is set when a probe result arrives.

    `annotate` writes annotations of the ConfigurationState. While `can_annotate` is false, because RBAC forbids the write,
    nothing is probed: the Service would not get another IP. `conditions` returns the conditions of a Service.
    """

    def __init__(
        self,
        me: NodeName,
        links: LinkWatch,
        speakers: Callable[[], Speakers],
        dirty: asyncio.Event,
        log: Logger,
        *,
        annotate: Callable[[Mapping[str, str | None]], None],
        can_annotate: Callable[[], bool],
        conditions: Callable[[ServiceKey], Conditions] = lambda _: None,
        schedule: ProbeSchedule = CONFLICT_DETECTION_SCHEDULE,
        open_socket: Callable[[InterfaceName, Protocol], FrameSocket] = PacketSocket,
    ) -> None:
        self._state = ConflictState(me)
        self._speakers = speakers
        self._conditions = conditions
        self._dirty = dirty
        self._log = log
        self._annotate = annotate
        self._can_annotate = can_annotate
        self._warned = False
        self._first_sync_at = math.inf
        self._published: Mapping[IPAddress, bytes] = {}
        self._loop = asyncio.get_running_loop()
        self._timer = Timer(self._reprobe)
        annotate(
            {ip_conflicts.TAKEN_ADDRESSES: None}
        )  # Clear an earlier process's conflicts, which this one would never reprobe.

        def ignored() -> set[bytes]:
            """Other speakers are not foreign hosts: the election decides among those that this one has joined."""
            now = speakers()
            return {*(mac for mac, node in now.node_of.items() if node not in now.unreached), *(one.mac for one in links.links)}

        self.make_prober = prober = partial(
            Prober,
            log=log,
            macs=lambda: {link.name: link.mac for link in links.links},
            ignored=ignored,
            open_socket=open_socket,
        )
        self._prober = prober(schedule, on_result=self._on_result)

    def sync(self, world: World) -> frozenset[ServiceKey]:
        """Apply a new snapshot; return the Services to decide again because of probe results."""
        self._first_sync_at = min(self._first_sync_at, self._loop.time())
        self._state.sync(world.cluster.config, world.services)
        self._sync_probes()
        return self._state.take_changed_services()

    def filter_decision(self, key: ServiceKey, before: Decision | None, decision: Decision | None) -> Decision | None:
        """Return the decision, without its announcement while an IP is being probed or is in conflict."""
        if not self._state.enabled:
            return decision
        unused = never_announced(self._conditions(key), time.time())
        may_probe = self._can_annotate() or (unused and self._loop.time() < self._first_sync_at + FIRST_WRITE_S)
        if not may_probe and not self._warned and decision is not None and decision.announce is not None:
            self._warned = any(self._state.is_new(address) for address in decision.addresses)
            if self._warned:
                self._warn_disabled()
        filtered = self._state.filter_decision(key, before, decision, self._loop.time(), may_probe=may_probe, unused=unused)
        self._sync_probes()
        return filtered

    def _warn_disabled(self) -> None:
        self._log.warning(
            "network_not_asked_first",
            because="this speaker has not been able to write its ConfigurationState",
            remedy="grant speakers RBAC permission to create and patch configurationstates",
        )

    def close(self) -> None:
        """Stop probing."""
        self._timer.cancel()
        self._prober.close()

    def _on_result(self, result: ProbeResult) -> None:
        self._state.handle(result, self._loop.time())
        by = [one.mac.hex(":") for one in result.replies]
        self._log.info("network_asked_first", address=str(result.address), taken_by=by)
        self._dirty.set()
        self._sync_probes()
        self._arm()

    def _sync_probes(self) -> None:
        """Start and cancel probes as the state machine requires, and publish the conflicts."""
        for address, interfaces in self._state.take_probe_changes().items():
            if interfaces:
                self._prober.probe(address, interfaces)
            else:
                self._prober.cancel(address)
        found = {address: one.mac for address, one in self._state.taken.items()}
        if found != self._published:
            self._published = found
            self._annotate({ip_conflicts.TAKEN_ADDRESSES: ip_conflicts.write(found) or None})

    def _arm(self) -> None:
        self._timer.set(self._state.wake_at())

    def _reprobe(self) -> None:
        self._state.tick(self._loop.time())
        self._sync_probes()
        self._arm()
