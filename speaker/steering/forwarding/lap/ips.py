"""Follows where each IP's new connections go, and so knows which node to ask first about an old one. Pure.

UDP has no SYN, so a hub cannot tell a new flow from another node's. It asks only while the IP is *unsettled*: for SETTLE_S
after anything that may have sent the IP's packets to other nodes. By then each live flow has been found, and is remembered.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from config.model import IPAddress, NodeName, ServiceKey
from speaker.bgp.advertising import eligibility
from speaker.decide.buckets import ALL, BUCKETS, NONE, BucketSet
from speaker.decide.direct_return import Shares
from speaker.decide.plan import Change, Decision
from speaker.decide.world import Cluster, Service, TrafficPolicy, World
from speaker.steering.forwarding.bgp import segment

SETTLE_S: Final = 135
"""conntrack forgets an idle UDP flow, and a closed TCP connection, after 120 s."""
NOBODY: Final = NodeName("")

type ByBucket = tuple[NodeName, ...]


class History(msgspec.Struct, frozen=True, cache_hash=True):
    """What the rules know of one IP."""

    previous: ByBucket = ()
    """The node to ask first: one for each bucket, one for all, or none.

    For a layer 2 IP of another node, that is its owner. So the rules are right before the IP moves here.
    """
    servers: ByBucket = ()
    """With direct server return, the node that gets each bucket's new connections."""
    by_client: bool = False
    """Whether a TCP connection's bucket follows from the client's IP, and not from its port."""


_NEW: Final = History()


class IpHistories:
    """The History of each Service's IP. Call follow() with each batch of decisions, and then take_moved()."""

    def __init__(self, world: World) -> None:
        self.by_ip: dict[IPAddress, History] = {}
        self.version = 0
        """It rises with each change of `by_ip`."""
        self._world = world
        self._owners: dict[IPAddress, NodeName] = {}
        self._moved: dict[IPAddress, None] = {}
        self._endpoints: dict[ServiceKey, object] = {}

    def follow(self, world: World, services: Iterable[ServiceKey], changes: Iterable[Change], *, is_starting: bool) -> None:
        """Apply the elections of these Services. A speaker that `is_starting` has not seen who had the IPs before."""
        self._world = world
        for key, before, after in changes:
            if after is None:
                self._endpoints.pop(key, None)
            else:
                self._follow_election(after, is_starting=is_starting)
            for address in before.addresses if before else ():
                if address not in world.sharers and self.by_ip.pop(address, None) is not None:
                    self._owners.pop(address, None)
                    self.version += 1
        if world.cluster.config.peers:
            for key in services:
                if key in world.services:
                    self._follow_endpoints(world.services[key])

    def _follow_election(self, decision: Decision, *, is_starting: bool) -> None:
        me = self._world.me
        winner = decision.winner
        for address in decision.addresses:
            history = self.by_ip.get(address, _NEW)
            if winner is not None:
                if self._owners.get(address, winner) != winner:
                    self._moved[address] = None
                self._owners[address] = winner
                needs_guess = is_starting and not history.previous
                if not history.servers and (winner != me or needs_guess):
                    history = History(tuple(node for node in decision.ranking[:2] if node != me)[:1])
            self._put(address, history)

    def _follow_endpoints(self, service: Service) -> None:
        """Notice a change of the Service that adds or withdraws BGP routes, or changes their weights."""
        nodes = (frozenset(service.ready_nodes), dict(service.weights)) if service.policy is TrafficPolicy.LOCAL else None
        now = (service.ready, service.labels, nodes, service.terminating_nodes if nodes else None)
        if self._endpoints.get(service.key, now) != now and _is_routed(service, self._world.cluster):
            self._moved |= dict.fromkeys(service.addresses)
        self._endpoints[service.key] = now

    def follow_shares(self, shares: Mapping[IPAddress, Shares], changed: Iterable[IPAddress]) -> None:
        """Apply the `changed` IPs' new shares of direct server return, or the end of those."""
        me = self._world.me
        for address in changed:
            before = self.by_ip.get(address)
            if before is None:
                continue
            wanted = shares.get(address)
            owner = self._owners.get(address, NOBODY)
            if wanted is not None:
                servers = _servers(tuple(wanted.assignment.items()))
                after = _with_servers(before, servers, owner, me, by_client=wanted.by_client, waits=wanted.waiting)
            elif owner in {me, NOBODY}:
                after = History(before.servers or before.previous, by_client=before.by_client)
            else:
                after = History((owner,))
            if after != before:
                self._moved[address] = None
                self._put(address, after)

    def claimed(self, address: IPAddress, node: NodeName) -> None:
        """Record that another node has announced one of this node's IPs, and so may have accepted connections to it."""
        history = self.by_ip.get(address)
        if history is not None and not history.servers:
            self._put(address, History((node,)))

    def _put(self, address: IPAddress, history: History) -> None:
        if self.by_ip.get(address) != history:
            self.by_ip[address] = history
            self.version += 1

    def take_moved(self) -> Collection[IPAddress]:
        """Return the IPs whose packets may have begun to reach other nodes since the last call."""
        moved = self._moved
        self._moved = {}
        return moved

    def routed(self) -> list[IPAddress]:
        """Return the IPs of BGP."""
        cluster = self._world.cluster
        services = self._world.services.values() if cluster.config.peers else ()
        return [address for service in services if _is_routed(service, cluster) for address in service.addresses]

    def served_here(self, address: IPAddress) -> BucketSet:
        """Return the buckets whose new connections this node gets."""
        world = self._world
        if servers := self.by_ip[address].servers:
            return _buckets_of(world.me, servers)
        if self._owners.get(address) == world.me:
            return ALL
        services = world.services_at(address) if world.cluster.config.peers else ()
        lasting = (service for service in services if world.me not in service.terminating_nodes)
        return ALL if any(eligibility.listed_peers(service, world.cluster, world.me) for service in lasting) else NONE


def routing_of(cluster: Cluster) -> object:
    """Return what decides, besides the Services, which nodes advertise routes. Compare two results to notice a change."""
    health = {node: replace(report, steering_facts=None) for node, report in cluster.health.items()}
    return cluster.config, cluster.nodes, cluster.members, health


def _is_routed(service: Service, cluster: Cluster) -> bool:
    return service.allocated_from is None or segment.is_routed(service.allocated_from, cluster.config)


@lru_cache(maxsize=64)  # Thousands of IPs may have the same shares.
def _servers(assignment: tuple[tuple[NodeName, BucketSet], ...]) -> ByBucket:
    return tuple(next((node for node, buckets in assignment if bucket in buckets), NOBODY) for bucket in range(BUCKETS))


@lru_cache(maxsize=64)
def _buckets_of(node: NodeName, servers: ByBucket) -> BucketSet:
    return BucketSet(sum(1 << bucket for bucket, server in enumerate(servers) if server == node))


@lru_cache(maxsize=256)
def _with_servers(
    before: History, servers: ByBucket, owner: NodeName, me: NodeName, *, by_client: bool, waits: bool
) -> History:
    """Return an IP's history with new servers. While this node `waits` for kube-proxy, its share stays where it was."""
    had_shares = len(before.previous) == BUCKETS  # They can lapse for a moment.
    last = before.servers or (before.previous if waits and had_shares else (owner,) * BUCKETS)
    earlier = before.previous * BUCKETS if len(before.previous) == 1 else before.previous or (NOBODY,) * BUCKETS
    if waits:
        servers = tuple(old or new if new == me else new for old, new in zip(last, servers, strict=True))
    previous = tuple(older if old in {new, me, NOBODY} else old for older, old, new in zip(earlier, last, servers, strict=True))
    return History(previous, servers, by_client)
