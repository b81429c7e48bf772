"""Decides whose endpoints new connections avoid, and when the UDP flows to them are deleted. A pure state machine."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from config.model import IPAddress, NodeName
from kube.objects import EndpointSlice, ObjectKey, Service
from speaker.decide import election
from speaker.decide.health import Check
from speaker.decide.world import World
from speaker.steering import endpoints
from speaker.steering.endpoints import Detours, Frontend
from speaker.steering.presence import Presence

SILENT: Final = "does not respond"
NOT_FORWARDING: Final = "does not forward"
UDP_AFTER_S: Final = {SILENT: 3.0, NOT_FORWARDING: 13.0}
"""How long a node must be avoided before its UDP flows are deleted. A failed health check outlasts its cause by seconds."""


class Avoider:
    """Call step() after every change, and regularly while `in_use` is not empty."""

    def __init__(self) -> None:
        self.avoided: Mapping[NodeName, str] = {}
        """The reason for each node."""
        self.detours = Detours()
        self.in_use: set[str | None] = set()
        """The missing or broken nodes that have a ready endpoint."""
        self._inputs: tuple[object, ...] = ()
        self._since: dict[NodeName, float] = {}
        self._deleted: set[tuple[Frontend, IPAddress]] = set()

    def step(
        self,
        world: World,
        services: Callable[[], Mapping[ObjectKey, Service]],
        slices: Callable[[], Mapping[ObjectKey, EndpointSlice]],
        changes: int,
        hosts: Presence,
        now: float,
    ) -> set[tuple[Frontend, IPAddress]]:
        """Update the detours; return the endpoints whose UDP flows are to be deleted now. `changes` counts those of our endpoints."""
        found = dict.fromkeys(not_forwarding(world), NOT_FORWARDING) | dict.fromkeys(hosts.silent, SILENT)
        trouble = found or hosts.missing
        inputs = (found, set(hosts.missing), len(hosts.members), world.services, services(), changes) if trouble else ()
        if inputs != self._inputs:
            self._inputs = inputs
            self.in_use = endpoints.nodes_in_use(slices().values()) & {*found, *hosts.missing} if inputs else set()
            majority = len(found.keys() & self.in_use) > 1 + len(
                hosts.members - found.keys()
            )  # Then the fault is probably here.
            self.avoided = {} if majority or world.me in found else found
            ours = (
                one
                for one in (world.services.values() if self.avoided else ())
                if isinstance(election.pool_for(one, world.cluster), str)
            )
            ips = {one.key: one.addresses for one in ours}
            self.detours = endpoints.detours(self.avoided.keys(), ips, services(), slices().values()) if ips else Detours()
        self._since = {node: now if hosts.cut_off else self._since.get(node, now) for node in self.avoided}
        lasting = {node for node, at in self._since.items() if now - at >= UDP_AFTER_S[self.avoided[node]]}
        due = {flow for flow, node in self.detours.udp_flows.items() if node in lasting}
        new, self._deleted = due - self._deleted, due
        return new


def not_forwarding(world: World) -> list[NodeName]:
    """Return the nodes through which probes fail for more than one IP."""
    return [
        node
        for node, health in world.cluster.health.items()
        if any(one.check is Check.NOT_FORWARDING and not one.recovering and one.single_ip is None for one in health.faults)
    ]
