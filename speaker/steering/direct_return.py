"""Keeps the shares of the Services with direct server return up to date, and reports them.

With direct server return, several nodes serve one IP. A share is the part of its new connections
that one node serves: with two Pods on node A and one on B, about 2/3 and 1/3. decide/shares.py
computes them for layer 2, steering/bgp/shares.py for BGP, and traffic steering applies both alike.
An "obstacle" is a message that says why an IP has no shares, such as a wrong externalTrafficPolicy.

Every speaker computes the shares, but only one reports them:

    mode      reports the shares                    reports an obstacle
    layer 2   the announcing node                   the announcing node
    BGP       the first node by name with a share   the first node by name with a BGPPeer
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec.structs import replace
from prometheus_client import Gauge

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide import shares as layer2_shares
from speaker.decide.plan import NAMED_MAX, Plan, decide
from speaker.decide.reason import Reason
from speaker.decide.shares import NO_RETURN_ROUTE, Shares
from speaker.decide.world import Service, World
from speaker.steering.bgp import shares as bgp_shares

NOT_SELECTED: Final = "no L2Advertisement selects the Service; with BGP alone, give it a pool that has no L2Advertisement"


class _ServiceShares(msgspec.Struct):
    """The shares of one Service's IPs. `obstacle` says why some or all of its IPs have none."""

    inputs: object
    """What the shares were computed from. They are reused while this stays equal."""
    by_ip: dict[IPAddress, Shares] = {}
    obstacle: str = ""
    warning: str = ""
    """The Event that this speaker writes about the obstacle, if any."""
    reported_here: bool = False
    """Whether this is the one speaker that exports the shares as metrics."""


def _bgp_reporting_node(by_ip: Mapping[IPAddress, Shares]) -> NodeName | None:
    """Return the first node by name that has a share of a Service; None if it has no shares."""
    node_names: set[NodeName] = set()
    for shares in by_ip.values():
        node_names.update(shares.weights)
    return min(node_names, default=None)


def _bgp_warning(obstacle: str, inputs: bgp_shares.Inputs) -> str:
    """Return the text of the Event about an obstacle, if this is the first node by name that has a BGPPeer."""
    if not obstacle or inputs.me != bgp_shares.first_speaker(inputs.cluster):
        return ""
    if obstacle == bgp_shares.NO_PROBE_PASSED:
        # This is normal at first: the probes that test forwarding between nodes start only once a
        # Service is annotated. A probe that fails has an Event of its own.
        return ""
    return f"Connections break when the router chooses another node: {obstacle}"


class DirectReturn:
    """The reconcile loop calls sync(), and passes `shares` to traffic steering.

    `is_ready` says whether the local kube-proxy serves a Service, and `warn` writes an Event.
    The labels of `gauge` are a Service, an IP and a node.
    """

    def __init__(
        self, plan: Plan, is_ready: Callable[[Service], bool], warn: Callable[[ServiceKey, str, str], None], gauge: Gauge
    ) -> None:
        self.shares: Mapping[IPAddress, Shares] = {}
        """The shares of each IP. The mapping stays the same object until its content changes."""
        self._plan = plan
        self._is_ready = is_ready
        self.warn = warn
        self._gauge = gauge
        self._world = World(NodeName(""))
        self._annotated: list[Service] = []
        """The Services whose annotation asks for direct server return."""
        self._bgp_inputs: dict[ServiceKey, bgp_shares.Inputs] = {}
        """Has an entry for each annotated Service that only BGP advertises. The others count as layer 2."""
        self._by_service: dict[ServiceKey, _ServiceShares] = {}
        # What was last reported, so that only changes cause Events and metric updates.
        self._warned: set[tuple[ServiceKey, str]] = set()
        self._without_return_route: set[tuple[ServiceKey, IPAddress, NodeName]] = set()
        self._exported: dict[tuple[str, str, str], float] = {}

    def sync(self, world: World) -> None:
        """Recompute the shares from the world and the plan, and report what has changed."""
        if world.services is not self._world.services:
            self._annotated = [service for service in world.services.values() if service.direct_return]
        if world is not self._world:
            self._world = world
            self._bgp_inputs = self._collect_bgp_inputs()
        self._by_service = dict(self._compute_all())
        shares = self._shares_by_ip()
        if shares != self.shares:
            self.shares = shares
        self._warn_about_obstacles()
        self._warn_about_return_routes()
        self._export()

    def _collect_bgp_inputs(self) -> dict[ServiceKey, bgp_shares.Inputs]:
        inputs = {}
        for service in self._annotated:
            if pool := bgp_shares.routed_pool(service, self._world.cluster):
                inputs[service.key] = bgp_shares.inputs_of(service, pool, self._world)
        return inputs

    def _compute_all(self) -> Iterator[tuple[ServiceKey, _ServiceShares]]:
        if self._world.join_wait:  # This speaker does not know the other members yet.
            return
        for service in self._annotated:
            if service.key in self._bgp_inputs:
                yield service.key, self._compute_for_bgp(service)
            elif service_shares := self._compute_for_layer2(service):
                yield service.key, service_shares

    def _cached(self, service: Service, inputs: object) -> _ServiceShares | None:
        """Return the Service's last shares if its inputs are unchanged, as they are in most calls of sync()."""
        previous = self._by_service.get(service.key)
        if previous is not None and previous.inputs == inputs:
            return previous
        return None

    def _compute_for_layer2(self, service: Service) -> _ServiceShares | None:
        """Compute a layer 2 Service's shares, which the announcing node reports. None means nothing to apply or show."""
        world = self._world
        decision = self._plan.decisions.get(service.key)
        if decision is None or decision.addresses != service.addresses:
            return None  # The plan has no decision about the Service's current IPs.
        if decision.winner is None:
            if decision.reason is Reason.NO_MATCHING_ADVERTISEMENT:
                return _ServiceShares(inputs=None, obstacle=NOT_SELECTED)
            return None  # No node won the election, so there is nothing to divide.
        inputs = (world, decision)
        if previous := self._cached(service, inputs):
            return previous
        winner = decision.winner
        members_with_health = world.cluster.health
        if winner not in members_with_health:
            # The winner is no longer a member, and the plan catches up only in a later batch.
            # Elect its successor here, so that the shares do not lapse meanwhile.
            winner = decide(service, world).winner or winner
        announces_here = decision.announce is not None
        if obstacle := layer2_shares.obstacle(service, winner, world):
            warning = f"One node serves all connections: {obstacle}" if announces_here else ""
            return _ServiceShares(inputs, obstacle=obstacle, warning=warning, reported_here=announces_here)
        by_ip = {ip: layer2_shares.shares(service, ip, winner, world) for ip in service.addresses}
        return _ServiceShares(inputs, by_ip, reported_here=announces_here)

    def _compute_for_bgp(self, service: Service) -> _ServiceShares:
        """Compute a BGP Service's shares. One IP of a dual-stack Service may have shares while the other has none."""
        inputs = self._bgp_inputs[service.key]
        if previous := self._cached(service, inputs):
            return previous
        by_ip = {}
        obstacles = []
        for ip in service.addresses:
            if obstacle := bgp_shares.obstacle(ip, inputs):
                obstacles.append(obstacle)
            else:
                by_ip[ip] = bgp_shares.shares(ip, inputs)
        shown_obstacle = obstacles[0] if obstacles else ""
        return _ServiceShares(
            inputs,
            by_ip,
            obstacle=shown_obstacle,
            warning=_bgp_warning(shown_obstacle, inputs),
            reported_here=inputs.me == _bgp_reporting_node(by_ip),
        )

    def _shares_by_ip(self) -> dict[IPAddress, Shares]:
        """Return the shares of each IP. Services on one IP have equal shares, so the first stands for all.

        An IP is `waiting` if any of its Services waits for kube-proxy. Until that ends, this node
        leaves its own share with the node that served it before (forwarding/moves.py).
        """
        by_ip: dict[IPAddress, Shares] = {}
        waiting_ips: set[IPAddress] = set()
        for key, service_shares in self._by_service.items():
            for ip, shares in service_shares.by_ip.items():
                by_ip.setdefault(ip, shares)
            if service_shares.by_ip and self._waits_for_proxy(self._world.services[key]):
                waiting_ips.update(service_shares.by_ip)
        for ip in waiting_ips:
            by_ip[ip] = replace(by_ip[ip], waiting=True)
        return by_ip

    def _waits_for_proxy(self, service: Service) -> bool:
        """Return whether a Service has a Pod on this node that kube-proxy does not serve yet."""
        nodes_with_pods = service.weights.keys()
        return self._world.me in nodes_with_pods and not self._is_ready(service)

    def _reported_shares(self) -> Iterator[tuple[ServiceKey, IPAddress, Shares]]:
        for key, service_shares in self._by_service.items():
            if service_shares.reported_here:
                for ip in service_shares.by_ip:
                    yield key, ip, self.shares[ip]

    def _warn_about_obstacles(self) -> None:
        warnings = set()
        for key, service_shares in self._by_service.items():
            if service_shares.warning:
                warnings.add((key, service_shares.warning))
        for key, warning in warnings - self._warned:
            self.warn(key, "DirectServerReturnUnavailable", warning)
        self._warned = warnings

    def _warn_about_return_routes(self) -> None:
        """Write an Event for each node that is newly left out because it has no route back to the clients."""
        without_return_route = set()
        for key, ip, shares in self._reported_shares():
            for node, reason in shares.left_out.items():
                if reason == NO_RETURN_ROUTE:
                    without_return_route.add((key, ip, node))
        for key, ip, node in without_return_route - self._without_return_route:
            self.warn(key, "NoReturnRoute", f"{node} takes no share of {ip}: {NO_RETURN_ROUTE}")
        self._without_return_route = without_return_route

    def _export(self) -> None:
        exported = {}
        for key, ip, shares in self._reported_shares():
            for node, ratio in shares.ratios.items():
                exported[str(key), str(ip), str(node)] = ratio
        for labels in self._exported.keys() - exported.keys():
            with suppress(KeyError):
                self._gauge.remove(*labels)
        for labels, ratio in exported.items() - self._exported.items():
            self._gauge.labels(*labels).set(ratio)
        self._exported = exported

    def status(self) -> Mapping[str, Any]:
        """Return the shares of each IP, and why annotated Services have none, for /status."""
        obstacles = {}
        for key, service_shares in self._by_service.items():
            if service_shares.obstacle:
                obstacles[key] = service_shares.obstacle
        return {
            "obstacles": obstacles,
            "no_return_route": sorted({(node, ip.version) for _, ip, node in self._without_return_route}),
            "shares": {str(ip): shares.ratios for ip, shares in self.shares.items()},
            "left_out": {str(ip): dict(islice(shares.left_out.items(), NAMED_MAX)) for ip, shares in self.shares.items()},
        }
