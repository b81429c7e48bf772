"""Finds out whether the packets of new flows reach nftables on a node, as traffic steering needs. Pure.

An eBPF proxy translates them earlier, in the interface's tc hook. So with its forwarding checks, each speaker sends a trace
(metallb_py/kernel/packets/trace.py) for a Service to the next node. That node watches for it before the tc hook, and after the
hook of its forwarding rules. A trace that is lost on the network is seen in neither place, and proves nothing.

A trace that arrives and does not reach the second place intact is "taken". The last REMEMBERED traces decide the node's state:

    UNSEEN     there is no result yet
    SEEN       none was taken
    BYPASSED   at least TAKEN_MIN were taken

Between the last two, the state stays as it is.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping
from enum import Enum, auto
from typing import Final

from config.model import IPAddress, ServiceKey
from metallb_py.kernel.packets.trace import TCP, UDP
from speaker.decide import election
from speaker.decide.health import NO_GUARD, NodeHealth
from speaker.decide.world import Service, World
from speaker.health.forwarding_check.path import SCAN
from speaker.health.forwarding_check.probes import Trace, Watched
from speaker.health.forwarding_check.targets import ProbeGroup

REMEMBERED: Final = 8
"""How many of the last traces count."""
TAKEN_MIN: Final = 2
"""How many traces must miss nftables before it counts as bypassed.

A single trace may just have been between the two hooks when the speaker looked.
"""


class Reach(Enum):
    """Whether the packets of new flows reach nftables on this node."""

    UNSEEN = auto()
    SEEN = auto()
    BYPASSED = auto()
    IRRELEVANT = auto()
    """The node announces nothing, or has no other node to steer to."""


class TraceSender:
    """Builds the test packets by which other nodes see whether traffic reaches nftables, rotating through the Services."""

    def __init__(self) -> None:
        self._cursors: Counter[str] = Counter()
        self._chosen: dict[str, ServiceKey] = {}
        """The last Service of each scope that has one."""

    def traces(self, world: World, groups: Collection[ProbeGroup], macs: Mapping[IPAddress, bytes]) -> Iterator[Trace]:
        """Yield an nftables test packet for each node that this speaker probes and that has a guard."""
        expects_traces = world.cluster.health.get(world.me, NodeHealth()).guard != NO_GUARD
        for group in groups:
            guarded = [group.peers[node] for node in group.successors() if node not in group.unguarded]
            if not guarded and not expects_traces:
                continue
            last_key = self._chosen.pop(group.scope, None)
            last_service = None if last_key is None else world.services.get(last_key)
            service = self._next_service(group, world) or last_service
            frontend = None if service is None else _frontend(service, group)
            if service is None or frontend is None:
                continue
            self._chosen[group.scope] = service.key
            yield from (Trace(group, macs[address], *frontend) for address in guarded if address in macs)

    def is_traced(self, group: ProbeGroup) -> bool:
        """Return whether these nodes should be sending nftables test packets here.

        They should if this node has found a Service to test with, because all choose from the same Services.
        """
        return bool(group.peers) and group.scope in self._chosen

    def _next_service(self, group: ProbeGroup, world: World) -> Service | None:
        """Return the Service to address the next test packet to, in round-robin order; None if none suits.

        TCP is preferred, because firewalls may drop the wrong checksum of UDP.
        """
        services = tuple(world.services.values())
        start = self._cursors[group.scope]
        end = start + min(SCAN, len(services))
        by_udp = None
        self._cursors[group.scope] = end
        for position in range(start, end):
            service = services[position % len(services)]
            if group.address_of(service) is None:
                continue
            if service.probe_port:
                self._cursors[group.scope] = position + 1
                return service
            if service.udp_ports and by_udp is None:
                self._cursors[group.scope] = position + 1
                by_udp = service
        return by_udp


def _frontend(service: Service, group: ProbeGroup) -> tuple[IPAddress, int, int] | None:
    """Return the destination IP, protocol and port of a test packet for a Service; None if it has no suitable ones."""
    address = group.address_of(service)
    if address is None:
        return None
    if service.probe_port:
        return address, TCP, service.probe_port
    return (address, UDP, service.udp_ports[0]) if service.udp_ports else None


class TraceResults:
    """Tracks whether other nodes' test packets reach nftables on this node. The last result stays while none arrives."""

    def __init__(self) -> None:
        self._taken: deque[bool] = deque(maxlen=REMEMBERED)
        self._reach = Reach.UNSEEN

    def record(self, watched: Watched, groups: Collection[ProbeGroup], world: World) -> None:
        """Record whether each test packet on one interface reached nftables unchanged.

        Only those from other nodes count, or any client could turn steering off.
        """
        senders = {address for group in groups for address in group.peers.values()}
        # The rules are on a bridge's ports. kube-proxy may translate between those and the bridge itself, where traces are
        # watched.
        is_bridge = any(link.bridge == watched.link.index for link in world.links)
        for sighting in watched.arrived:
            if sighting.source not in senders:
                continue
            is_intact = is_bridge or not sighting.translated
            reached_nftables = is_intact and sighting in watched.passed
            self._add(taken=not reached_nftables)

    def _add(self, *, taken: bool) -> None:
        self._taken.append(taken)
        taken_count = sum(self._taken)
        if taken_count >= TAKEN_MIN:
            self._reach = Reach.BYPASSED
        elif not taken_count:
            self._reach = Reach.SEEN

    def reach(self, world: World) -> Reach:
        """Return whether the packets of new flows reach nftables on this node, as far as the traces show."""
        candidates = election.cluster_index(world.cluster).candidates
        is_irrelevant = world.me not in candidates or len(world.cluster.nodes) == 1
        if self._reach is Reach.UNSEEN and is_irrelevant:
            return Reach.IRRELEVANT
        return self._reach
