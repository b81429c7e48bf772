"""Resolves node names to next hops: the MAC addresses of their ends of the tunnel.

next_hops_by_device() puts three steps together, and caches the result:

    IpLinks.links()       the interfaces on which an IP's packets arrive (ip_links.py)
    hop()                 a node's end of the tunnel; a node that the tunnel does not reach gets no packets
    compute_next_hops()   which node of a ring comes after this one (ring_order.py)
"""

from __future__ import annotations

from config.model import IPAddress, NodeName
from speaker.decide.health import NodeHealth, Steers
from speaker.decide.world import Link, World
from speaker.steering.forwarding.model import next_hops
from speaker.steering.forwarding.model.next_hops import Hop, NextHopsByDevice, RingLayout
from speaker.steering.forwarding.model.tunnel import TunnelState, mac_of
from speaker.steering.forwarding.routing.ip_links import IpLinks
from speaker.steering.forwarding.routing.ring_order import compute_next_hops

_CACHED_NEXT_HOPS_MAX = 256


class Neighbors:
    """Resolves other nodes to next hops. Call update() and follow_tunnel() with each change.

    It keeps the last health report of a node whose speaker is gone, because that node may still have connections.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._last_health: dict[NodeName, NodeHealth] = {}
        """The last health report of each node, in which its speaker lists its addresses and faults."""
        self._tunnel = TunnelState()
        self._ip_links = IpLinks(world)
        # Caches, because many IPs have the same nodes.
        self._next_hops: dict[tuple[RingLayout, tuple[int, ...]], NextHopsByDevice] = {}
        self._node_ips: dict[int, frozenset[IPAddress]] = {}

    def update(self, world: World) -> None:
        """Store a new snapshot, and clear the caches that it outdates."""
        before = self._world
        self._world = world
        if world.cluster is not before.cluster or world.links is not before.links:
            kept = {node: health for node, health in self._last_health.items() if node in world.cluster.nodes}
            self._last_health = kept | dict(world.cluster.health)
            self._next_hops.clear()
            self._node_ips.clear()
        self._ip_links.update(world)

    def follow_tunnel(self, tunnel: TunnelState) -> frozenset[NodeName]:
        """Store the tunnel's state, and return the nodes that have newly answered."""
        newly_open = tunnel.open_to - self._tunnel.open_to
        self._tunnel = tunnel
        self._next_hops.clear()
        return newly_open

    def devices(self, address: IPAddress, *, routed: bool) -> list[next_hops.Device]:
        """Return the interfaces on which an IP's packets arrive, in the form that the nftables rules need."""
        return [self._device(link) for link in self._ip_links.links(address, routed=routed)]

    def _device(self, link: Link) -> next_hops.Device:
        return next_hops.device(link, self._world.links, self._tunnel.end)

    def addresses(self, node: NodeName) -> list[IPAddress]:
        """Return a node's IP addresses, from its Node object and its last health report."""
        known = self._world.cluster.nodes.get(node)
        health = self._last_health.get(node, NodeHealth())
        return [*(known.addresses if known else ()), *(own.ip for own in health.addresses)]

    def hop(self, node: NodeName) -> Hop | None:
        """Return the next hop to a node; None if the tunnel does not reach it."""
        cluster = self._world.cluster
        if node in cluster.nodes and self._tunnel.reaches(node, cluster.members or ()):
            return mac_of(cluster.nodes[node])
        return None

    def steers(self, node: NodeName) -> bool:
        """Return whether a node's speaker forwards the packets that it does not know."""
        return self._last_health.get(node, NodeHealth()).steers is not Steers.NO

    def next_hops_by_device(self, address: IPAddress, layout: RingLayout, *, routed: bool = False) -> NextHopsByDevice:
        """Return the next hops for an IP's packets on each interface that has some.

        `layout` has the IP's rings. IPs with the same layout and interfaces share one cached object.
        """
        links = self._ip_links.links(address, routed=routed)
        key = (layout, tuple(link.index for link in links))
        by_device = self._next_hops.get(key)
        if by_device is None:
            if len(self._next_hops) >= _CACHED_NEXT_HOPS_MAX:
                self._next_hops.clear()
            hops = compute_next_hops(self._world.me, layout, self.hop)
            by_device = self._next_hops[key] = tuple((self._device(link), hops) for link in links) if hops else ()
        return by_device

    def node_ips(self, version: int) -> frozenset[IPAddress]:
        """Return the addresses of one IP version that the speakers now report."""
        if version not in self._node_ips:
            reported = [own.ip for health in self._world.cluster.health.values() for own in health.addresses]
            self._node_ips[version] = frozenset(ip for ip in reported if ip.version == version)
        return self._node_ips[version]
