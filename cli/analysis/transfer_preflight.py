"""Preflight checks of `lbctl handover`: everything reachable at the IP stays reachable, and a rollback works. Pure.

Ports, endpoints and source ranges are compared directly. For the rest, the controller's and the speakers' planners run on the
cluster before and after the transfer.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_network
from typing import Final

import msgspec

from cli.analysis.bgp_routes import BgpSimulator
from cli.analysis.endpoints import is_served_by_cilium
from cli.analysis.prediction import ElectionSimulator, planner_of
from cli.facts.model import Facts
from config.model import NodeName, ServiceKey
from config.transfer import HAND_OVER_TO
from kube import objects
from speaker.decide import election
from speaker.decide.world import World

NO_COMMON_NODE: Final = (
    "no node has endpoints of both Services, and externalTrafficPolicy is Local: the IP moves to another node, which breaks open connections "
    "and may delay new ones"
)


@dataclass(frozen=True, slots=True)
class Backend:
    """A Service and its EndpointSlices; None if the user may not list them."""

    service: objects.Service
    slices: Sequence[objects.EndpointSlice] | None

    @property
    def key(self) -> ServiceKey:
        """The Service's namespace/name."""
        return ServiceKey(self.service.key)

    @property
    def nodes(self) -> set[str | None]:
        """The nodes with a ready endpoint."""
        return {one.node_name for part in self.slices or () for one in part.endpoints or () if one.is_ready}

    @property
    def outage(self) -> str:
        """Why the Service cannot serve any traffic; empty if it can, or if that is unknown."""
        if self.slices is None or self.nodes:
            return ""
        return f"{self.key} has no ready endpoints; check its Pods and its selector"

    def ports(self, ip: str) -> set[str]:
        """Return the ports, as TCP/80, that have a ready endpoint in the family of this IP; all ports if that is unknown."""
        family = "IPv6" if ":" in ip else "IPv4"
        ready = [
            part for part in self.slices or () if part.address_type == family and any(e.is_ready for e in part.endpoints or ())
        ]
        is_unknown = self.slices is None or is_served_by_cilium(self.slices)
        return {
            f"{port.protocol}/{port.port}"
            for port in self.service.spec.ports or ()
            if is_unknown or any(not part.ports or port.name in {one.name or "" for one in part.ports} for part in ready)
        }

    def clients(self, ip: str) -> list[tuple[int, int]]:
        """Return the first and last address of each source range that may connect to this IP, in order."""
        listed = self.service.spec.load_balancer_source_ranges or ()
        networks = [ip_network(text.strip(), strict=False) for text in listed]
        version = ip_network(ip).version
        # kube-proxy does not filter a family for which no range is listed.
        ours = [one for one in networks if one.version == version] or [ip_network((ip, 0), strict=False)]
        return sorted((int(one[0]), int(one[-1])) for one in ours)

    def admits(self, ip: str, first: int, last: int) -> bool:
        """Return whether all clients in a range may connect to this IP."""
        for start, end in self.clients(ip):
            if start <= first <= end:
                first = end + 1
        return first > last


@dataclass(frozen=True, slots=True)
class Preflight:
    """`errors` stop the transfer unless it is forced; `warnings` do not."""

    errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def ips_of(service: objects.Service | None) -> tuple[str, ...]:
    """Return the IPs in a Service's status; none for a deleted Service."""
    return () if service is None else tuple(one.ip for one in service.status.load_balancer.ingress or () if one.ip)


def check(old: Backend, new: Backend, facts: Facts) -> Preflight:
    """Return the errors and warnings for transferring the IPs of `old` to `new`."""
    result, ips = Preflight(), ips_of(old.service)
    _run_planners(old, new, facts, result)
    result.errors.extend([new.outage] if new.outage else _losses(old, new, ips))
    result.warnings.extend(f"a rollback will need --force: {text}" for text in _losses(new, old, ips))
    if old.slices is None or new.slices is None:
        result.warnings.append("endpoints were not checked: no permission to list EndpointSlices")
    elif all(one.service.spec.external_traffic_policy == "Local" for one in (old, new)) and not old.nodes & new.nodes:
        result.warnings.append(NO_COMMON_NODE)
    return result


def _losses(old: Backend, new: Backend, ips: Sequence[str]) -> Iterator[str]:
    """Yield the traffic that `old` accepts and `new` does not."""
    for ip in ips:
        if missing := sorted(old.ports(ip) - new.ports(ip)):
            yield f"{new.key} would not serve {', '.join(missing)} on {ip}; check its spec.ports and their endpoints"
        if not all(new.admits(ip, *clients) for clients in old.clients(ip)):
            yield f"{new.key} would block some clients of {ip}; copy spec.loadBalancerSourceRanges from {old.key}"


def _run_planners(old: Backend, new: Backend, facts: Facts, result: Preflight) -> None:
    ips, now = ips_of(old.service), planner_of(facts)
    if now is None or facts.namespaces is None or new.key not in now.services or not now.ledger.addresses_of(old.key):
        why = next(iter(facts.read_failures), f"the IP of {old.key} is not from a pool in namespace {facts.lb_namespace}")
        result.warnings.append(f"pools, advertisements and the rollback were not checked: {why}")
        return
    if why := now.transfer_blocker(now.services[old.key], now.services[new.key]):
        result.errors.append(why)
        return
    then = planner_of(_with_ips(facts, {old.key: (), new.key: ips}))
    assert then is not None
    source, target = (replace(then.services[key], recorded=then.decisions[key].recorded) for key in (old.key, new.key))
    if not set(ips) <= set(map(str, target.recorded.addresses)):
        result.errors.append(f"{new.key} would not keep the IP: {then.decisions[new.key].detail}")
        return
    if why := then.transfer_blocker(target, source):
        result.errors.append(f"a rollback would be impossible: {why}")
    if conflict := then.external_ips.conflict(target, target.recorded.addresses):
        result.errors.append(conflict.note)
    after = _with_ips(facts, {one.key: tuple(map(str, one.recorded.addresses)) for one in (source, target)})
    _compare_announcements(old.key, new.key, facts, after, result)


def _compare_announcements(old: ServiceKey, new: ServiceKey, before: Facts, after: Facts, result: Preflight) -> None:
    speakers, routers = ElectionSimulator.of(before), BgpSimulator()
    if speakers is None or None in before.configuration.values():
        result.warnings.append(f"advertisements were not checked: {'; '.join(map(str, before.read_failures))}")
        return
    old_election, peers = speakers.decide(before)[old], routers.decide(before, speakers.world).of(old)
    interfaces = _interfaces(old, old_election.winner, speakers.world)
    new_election, routes = speakers.decide(after)[new], routers.decide(after, speakers.world)
    if old_election.winner is not None and new_election.winner is None:
        result.errors.append(f"no node would announce the IP over layer 2: {new_election.detail}")
    elif not (left := _interfaces(new, new_election.winner, speakers.world)) >= interfaces and "*" not in left:
        result.errors.append(
            f"the IP would be announced only on {', '.join(sorted(left))}; check the L2Advertisements of {new}"
        )
    lost = {peer: nodes for peer, nodes in peers.items() if peer not in routes.of(new)}
    result.errors.extend(f"BGPPeer {peer} would lose the route: {why}" for peer, why in routes.why(new, lost, {}).items())


def _interfaces(key: ServiceKey, node: NodeName | None, world: World) -> set[str]:
    """Return the interface patterns on which a node announces a Service."""
    terms, reach = (
        election.match_advertisements(world.services[key], world.cluster),
        election.cluster_index(world.cluster).selected_nodes,
    )
    advertisements = terms.advertisements if isinstance(terms, election.Match) else ()
    return {name for one in advertisements if node in reach[one.name] for name in one.interfaces or ("*",)}


def _with_ips(facts: Facts, ips: Mapping[str, Sequence[str]]) -> Facts:
    """Return the facts with these IPs in the Services' status, and without their transfer requests."""

    def edited(service: objects.Service) -> objects.Service:
        ingress = tuple(objects.LoadBalancerIngress(ip=ip) for ip in ips[service.key])
        annotations = {key: text for key, text in (service.metadata.annotations or {}).items() if key != HAND_OVER_TO}
        return msgspec.structs.replace(
            service,
            metadata=msgspec.structs.replace(service.metadata, resource_version="", annotations=annotations),
            status=objects.ServiceStatus(load_balancer=objects.LoadBalancerStatus(ingress=ingress)),
        )

    return replace(facts, services=tuple(edited(one) if one.key in ips else one for one in facts.services or ()))
