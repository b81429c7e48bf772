"""Gathers what is needed to divide a BGP IP's connections among the nodes, and tells which nodes are on this one's segment.

This node's *segment* consists of its links to the IP's routers. A node that serves a forwarded packet replies directly, so it
must be on each of them. Example: the routers are on eth1 and eth2. Node b has an address in both
subnets, and is on the segment. Node c has one only in the subnet of eth1, and is not.
"""

from __future__ import annotations

from collections import defaultdict

import msgspec

from config.eligibility import selecting
from config.model import NodeName, PoolName
from config.networks import Network
from speaker.bgp.advertising.sharing import with_shared_endpoints
from speaker.decide.sharing import Group
from speaker.decide.world import Cluster, Link, Service, TrafficPolicy, World
from speaker.steering.forwarding.bgp import segment


class ShareInputs(msgspec.Struct, frozen=True):
    """The inputs for dividing a Service's connections among the nodes."""

    me: NodeName
    cluster: Cluster
    pool: PoolName
    services: tuple[Service, ...]
    """The Service and those that share its IPs. One division serves them all."""
    examples: tuple[tuple[Service, int], ...]
    """`services`, grouped by how they are advertised: one Service of each group, with the group's size."""
    links: tuple[Link, ...]
    """This node's interfaces to the routers."""
    needs_route: bool = True
    """Whether a node must advertise a Service to serve it."""

    def subnets_by_link(self, version: int) -> list[list[Network]]:
        """Return the subnets of an IP version, for each of `links` that has some."""
        by_link = (link.subnets_of(version) for link in self.links)
        return [subnets for subnets in by_link if subnets]

    def is_on_segment(self, node: NodeName, version: int) -> bool:
        """Return whether a node has published an address on each of `links`."""
        health = self.cluster.health[node]
        return all(any(map(health.address_in, subnets)) for subnets in self.subnets_by_link(version))


def inputs_of(group: Group, world: World, pool: PoolName) -> ShareInputs:
    """Return the inputs for a group of Services that share IPs. Each Service keeps only the nodes that suit them all."""
    services = tuple(with_shared_endpoints(sharer, world) for sharer in group.services)
    examples = _examples(services, pool, world.cluster)
    links = tuple(segment.router_links(pool, world))
    return ShareInputs(world.me, world.cluster, pool, services, examples, links)


def _examples(services: tuple[Service, ...], pool: PoolName, cluster: Cluster) -> tuple[tuple[Service, int], ...]:
    """Group the Services that are advertised alike, and return one example and the size of each group.

    It would be too slow to work out, for each Service on each node, to which routers it is advertised.
    """
    alike: defaultdict[object, list[Service]] = defaultdict(list)
    for service in services:
        selected = selecting(cluster.config.bgp_advertisements, pool, service.labels)
        names = tuple(advertisement.name for advertisement in selected)
        # Two Services are alike if they have the same IPs and advertisements, and the same nodes can serve them.
        serving = frozenset(service.ready_nodes) if service.policy is TrafficPolicy.LOCAL else None
        nodes = (service.ready, serving, service.kept_by, service.nodes_without_sharers)
        alike[service.addresses, service.allocated_from, names, nodes].append(service)
    return tuple((same[0], len(same)) for same in alike.values())
