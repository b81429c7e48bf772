"""Preflight checks of `lbctl handover`: everything reachable at the IP stays reachable, and a rollback works. Pure.

Ports, endpoints and source ranges are compared directly. For the rest, the controller's and the speakers' planners run on the
cluster before and after the transfer.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import collapse_addresses, ip_network
from typing import Any, Final

from config.model import NodeName, ServiceKey
from config.text import join_limited
from config.transfer import HAND_OVER_TO
from lbctl.analysis.planners.bgp_routes import BgpSimulator
from lbctl.analysis.planners.changes import with_ips
from lbctl.analysis.planners.prediction import ElectionSimulator, planner_of
from lbctl.analysis.services.endpoints import is_served_by_cilium
from lbctl.facts.model import Facts, assigned_ips
from metallb_py.kube import objects
from speaker.decide import election
from speaker.decide.world import World
from speaker.steering.avoidance.endpoint_slices import endpoints_in

NO_COMMON_NODE: Final = (
    "no node has endpoints of both Services, and externalTrafficPolicy is Local: the IP moves to another node, "
    "which breaks open connections and may delay new ones"
)


@dataclass(frozen=True, slots=True)
class Backend:
    """A Service and its EndpointSlices; None if the user may not list them."""

    service: objects.Service
    slices: Sequence[objects.EndpointSlice] | None

    @property
    def is_local(self) -> bool:
        """Whether it has externalTrafficPolicy Local, so that its Pods decide which node announces it."""
        return self.service.spec.external_traffic_policy == "Local"

    @property
    def key(self) -> ServiceKey:
        """The Service's namespace/name."""
        return ServiceKey(self.service.key)

    @property
    def nodes(self) -> set[str | None]:
        """The nodes with a ready endpoint."""
        return _ready_nodes(self.slices or ())

    @property
    def outage(self) -> str:
        """Why the Service cannot serve any traffic; empty if it can, or if that is unknown."""
        if self.slices is None or self.nodes:
            return ""
        return f"{self.key} has no ready endpoints; check its Pods and its selector"

    @property
    def dns_names(self) -> set[str]:
        """The names that external-dns points at the IPs in the Service's status."""
        annotations = self.service.metadata.annotations or {}
        settings = {key.partition("/")[2]: value for key, value in annotations.items() if key.startswith("external-dns.")}
        if settings.get("target"):
            return set()
        names = settings.get("hostname", "").replace(",", " ").split()
        return {name.lower().removesuffix(".") for name in names}

    def ports(self, ip: str) -> set[str]:
        """Return the ports, as TCP/80, that have a ready endpoint in the family of this IP; all ports if that is unknown."""
        ports = self.service.spec.ports or ()
        if self.slices is not None and not is_served_by_cilium(self.slices):
            family = "IPv6" if ":" in ip else "IPv4"
            of_family = [candidate for candidate in self.slices if candidate.address_type == family]
            ready = [candidate for candidate in of_family if _ready_nodes([candidate])]
            ports = tuple(port for port in ports if _serves(ready, port))
        return {f"{port.protocol}/{port.port}" for port in ports}

    def clients(self, ip: str) -> list[Any]:
        """Return the networks that may connect to this IP, with adjacent ones merged."""
        listed = self.service.spec.load_balancer_source_ranges or ()
        networks: list[Any] = [ip_network(text.strip(), strict=False) for text in listed]
        version = ip_network(ip).version
        # kube-proxy does not filter a family for which no range is listed.
        of_family = [network for network in networks if network.version == version]
        return list(collapse_addresses(of_family or [ip_network((ip, 0), strict=False)]))

    def admits(self, ip: str, clients: Any) -> bool:
        """Return whether all clients in a network may connect to this IP."""
        return any(clients.subnet_of(network) for network in self.clients(ip))


def _ready_nodes(slices: Sequence[objects.EndpointSlice]) -> set[str | None]:
    return {endpoint.node_name for endpoint in endpoints_in(slices) if endpoint.is_ready}


def _serves(slices: Sequence[objects.EndpointSlice], port: objects.ServicePort) -> bool:
    """Return whether one of the slices has a Service's port. One that lists no ports counts for all."""
    for endpoint_slice in slices:
        if not endpoint_slice.ports:
            return True
        for slice_port in endpoint_slice.ports:
            name = slice_port.name or ""
            if name == port.name:
                return True
    return False


@dataclass(frozen=True, slots=True)
class Preflight:
    """`errors` stop the transfer unless it is forced; `warnings` do not."""

    errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def ips_of(service: objects.Service | None) -> tuple[str, ...]:
    """Return the IPs in a Service's status; none for a deleted Service."""
    return tuple(map(str, assigned_ips(service)))


def check(old: Backend, new: Backend, facts: Facts, move_warning: str = "") -> Preflight:
    """Return the errors and warnings for transferring the IPs of `old` to `new`.

    `move_warning` says what it costs if the IPs change their node.
    """
    result = Preflight()
    ips = ips_of(old.service)
    _run_planners(old, new, facts, result)
    if new.outage:
        result.errors.append(new.outage)
    else:
        result.errors.extend(_losses(old, new, ips))
    result.warnings.extend(f"a rollback will need --force: {text}" for text in _losses(new, old, ips))
    if left_behind := sorted(old.dns_names - new.dns_names):
        result.warnings.append(
            f"external-dns will point {join_limited(left_behind, 3)} at the next IP of {old.key}; "
            f"move its hostname annotation to {new.key}"
        )
    if old.slices is None or new.slices is None:
        result.warnings.append("endpoints were not checked: no permission to list EndpointSlices")
    elif old.is_local and new.is_local and old.nodes.isdisjoint(new.nodes):
        result.warnings.append(NO_COMMON_NODE)
    may_move = old.is_local or new.is_local
    if may_move and move_warning and NO_COMMON_NODE not in result.warnings:
        result.warnings.append(f"the IP may move to another node, and {move_warning}")
    return result


def _losses(old: Backend, new: Backend, ips: Sequence[str]) -> Iterator[str]:
    """Yield the traffic that `old` accepts and `new` does not."""
    for ip in ips:
        if missing := sorted(old.ports(ip) - new.ports(ip)):
            yield f"{new.key} would not serve {', '.join(missing)} on {ip}; check its spec.ports and their endpoints"
        if not all(new.admits(ip, clients) for clients in old.clients(ip)):
            yield f"{new.key} would block some clients of {ip}; copy spec.loadBalancerSourceRanges from {old.key}"


def _run_planners(old: Backend, new: Backend, facts: Facts, result: Preflight) -> None:
    """Add the controller's objections to the transfer and to its rollback, and what the speakers would no longer announce."""
    ips = ips_of(old.service)
    before = planner_of(facts)
    if before is None or facts.namespaces is None or new.key not in before.services or not before.ledger.addresses_of(old.key):
        why = next(iter(facts.read_failures), f"the IP of {old.key} is not from a pool in namespace {facts.lb_namespace}")
        result.warnings.append(f"pools, advertisements and the rollback were not checked: {why}")
        return
    if why := before.transfer_blocker(before.services[old.key], before.services[new.key]):
        result.errors.append(why)
        return

    # A controller that starts with the IPs in the new Service's status shows whether they would stay there.
    after = planner_of(_with_ips(facts, {old.key: (), new.key: ips}))
    assert after is not None
    source = replace(after.services[old.key], recorded=after.decisions[old.key].recorded)
    target = replace(after.services[new.key], recorded=after.decisions[new.key].recorded)
    source_ips = [str(address) for address in source.recorded.addresses]
    target_ips = [str(address) for address in target.recorded.addresses]
    if not set(ips) <= set(target_ips):
        result.errors.append(f"{new.key} would not keep the IP: {after.decisions[new.key].detail}")
        return
    if why := after.transfer_blocker(target, source):
        result.errors.append(f"a rollback would be impossible: {why}")
    if conflict := after.external_ips.conflict(target, target.recorded.addresses):
        result.errors.append(conflict.note)
    transferred = _with_ips(facts, {source.key: source_ips, target.key: target_ips})
    _compare_announcements(old.key, new.key, facts, transferred, result)


def _compare_announcements(old: ServiceKey, new: ServiceKey, before: Facts, after: Facts, result: Preflight) -> None:
    speakers = ElectionSimulator.of(before)
    routers = BgpSimulator()
    if speakers is None or None in before.configuration.values():
        result.warnings.append(f"advertisements were not checked: {'; '.join(map(str, before.read_failures))}")
        return
    # `speakers.world` is the input of the last election, so the order of these steps matters.
    old_election = speakers.decide(before)[old]
    old_peers = routers.decide(before, speakers.world).of(old)
    old_interfaces = _interfaces(old, old_election.winner, speakers.world)
    new_election = speakers.decide(after)[new]
    routes = routers.decide(after, speakers.world)
    new_interfaces = _interfaces(new, new_election.winner, speakers.world)
    keeps_interfaces = "*" in new_interfaces or new_interfaces >= old_interfaces
    if old_election.winner is not None and new_election.winner is None:
        result.errors.append(f"no node would announce the IP over layer 2: {new_election.detail}")
    elif not keeps_interfaces:
        remaining = ", ".join(sorted(new_interfaces))
        result.errors.append(f"the IP would be announced only on {remaining}; check the L2Advertisements of {new}")
    new_peers = routes.of(new)
    lost = {peer: nodes for peer, nodes in old_peers.items() if peer not in new_peers}
    result.errors.extend(f"BGPPeer {peer} would lose the route: {why}" for peer, why in routes.why(new, lost, {}).items())


def _interfaces(key: ServiceKey, node: NodeName | None, world: World) -> set[str]:
    """Return the interface patterns on which a node announces a Service."""
    match = election.match_advertisements(world.services[key], world.cluster)
    advertisements = match.advertisements if isinstance(match, election.Match) else ()
    selected_nodes = election.cluster_index(world.cluster).selected_nodes
    patterns: set[str] = set()
    for advertisement in advertisements:
        if node in selected_nodes[advertisement.name]:
            patterns.update(advertisement.interfaces or ("*",))
    return patterns


def _with_ips(facts: Facts, ips: Mapping[str, Sequence[str]]) -> Facts:
    """Return the facts with these IPs in the Services' status, and without their transfer requests."""

    def edited(service: objects.Service) -> objects.Service:
        if service.key not in ips:
            return service
        annotations = dict(service.metadata.annotations or {})
        annotations.pop(HAND_OVER_TO, None)
        return with_ips(service, ips[service.key], annotations)

    services = facts.services or ()
    return replace(facts, services=tuple(edited(service) for service in services))
