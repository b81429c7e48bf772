"""Selects the Pods of other nodes to ping, from the EndpointSlices of all Services, and says whose replies count. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from config.model import IPAddress, NodeName
from metallb_py.kube.objects import Endpoint, EndpointSlice, Node, ObjectKey
from speaker.decide.health import NodeHealth
from speaker.decide.world import World
from speaker.health.messages import PodTarget

SLICES_PER_ROUND: Final = 100
"""The most EndpointSlices that a round looks at."""
LAPS_PER_ROUND: Final = 3
"""How often a round may look at the same EndpointSlice, each time for another Pod."""


@dataclass(frozen=True, slots=True)
class Targets:
    """The ready Pods of the other nodes in one IP family, without those on the host network."""

    version: int
    world: World
    slices: Mapping[ObjectKey, EndpointSlice]
    nodes: Mapping[ObjectKey, Node]

    def in_turn(self, cursor: int) -> Iterator[PodTarget | None]:
        """Yield one Pod of each EndpointSlice, starting at `cursor`; None for a slice that yields none in this lap.

        The Pods of one Service have the same policies, so a large Service must not hold up the search.
        """
        keys = tuple(self.slices)
        steps = min(SLICES_PER_ROUND, LAPS_PER_ROUND * len(keys))
        for position in range(cursor, cursor + steps):
            lap, index = divmod(position, len(keys))
            endpoints = self._endpoints(keys[index])
            yield self._target(keys[index], endpoints[lap % len(endpoints)]) if endpoints else None

    def __contains__(self, pod: PodTarget) -> bool:
        on_its_node = (endpoint for endpoint in self._endpoints(pod.endpoint_slice) if endpoint.node_name == pod.node)
        return any(self._target(pod.endpoint_slice, endpoint) == pod for endpoint in on_its_node)

    def is_answer(self, pod: PodTarget, sender: IPAddress) -> bool:
        """Return whether an ICMP message shows that a ping has crossed the Pod network: it is from the Pod, or from its node.

        The node sends a policy's rejection. Without a route to the Pod, a ping follows the default route, and an error comes
        from some router.
        """
        if sender == ip_address(pod.address) or sender in self._addresses_of(pod.node):
            return True
        node = self.nodes.get(ObjectKey(pod.node))
        networks = [] if node is None else node.spec.pod_networks
        # A node sends from its address on the tunnel, if the CNI gives it one.
        return any(sender in network for network in networks)

    def host_of(self, pod: PodTarget) -> IPAddress | None:
        """Return an address of the Pod's node; None if it has none in this IP family."""
        in_family = (address for address in self._addresses_of(pod.node) if address.version == self.version)
        return next(in_family, None)

    def _endpoints(self, key: str) -> list[Endpoint]:
        view = self.slices.get(ObjectKey(key))
        if view is None or view.address_type != f"IPv{self.version}":
            return []
        of_pods = (endpoint for endpoint in view.endpoints or () if endpoint.target_ref and endpoint.addresses)
        return [endpoint for endpoint in of_pods if endpoint.is_ready and endpoint.node_name != self.world.me]

    def _target(self, key: str, endpoint: Endpoint) -> PodTarget | None:
        node = NodeName(endpoint.node_name or "")
        if node not in self.world.cluster.nodes:
            return None
        with suppress(ValueError):
            address = ip_address(endpoint.addresses[0])
            if address not in self._addresses_of(node):
                return PodTarget(str(address), node, key)
        return None

    def _addresses_of(self, name: NodeName) -> list[IPAddress]:
        cluster = self.world.cluster
        in_api = cluster.nodes[name].addresses if name in cluster.nodes else ()
        published = cluster.health.get(name, NodeHealth()).addresses
        return [*in_api, *(address.ip for address in published)]
