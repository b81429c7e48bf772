"""Selects the nodes that announce an IP while it is transferred from one Service to another.

During a transfer both Services have kube-proxy rules for the IP, and a connection may go to either: in iptables mode to one
with a local endpoint, in nftables mode to any. With externalTrafficPolicy Local the IP therefore belongs on nodes where both
have an endpoint. If there is none, the source's nodes announce it until the source releases it, and then the target's.

plan.decide() and the BGP announcer apply this first, and then decide as usual.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from msgspec.structs import replace

from config.model import IPAddress, NodeName, ServiceKey
from config.transfer import TransferRole
from speaker.decide import memo
from speaker.decide.world import Service, TrafficPolicy, World


def with_transfer_endpoints(service: Service, world: World) -> Service:
    """Return the Service with the endpoints that count while `lbctl handover` moves its IP between Services; else unchanged."""
    pair = _pair(service, world)
    if pair is None:
        return service
    nodes = _nodes(*pair)
    if nodes is None:
        return service
    ready = MappingProxyType({node: service.ready_nodes.get(node, 1) for node in sorted(nodes)})
    return replace(service, policy=TrafficPolicy.LOCAL, ready_nodes=ready)


def _pair(service: Service, world: World) -> tuple[Service, Service] | None:
    """Return the source and the target Service of the `lbctl handover` that involves this Service, or None."""
    if _is_source(service):
        assert service.transfer is not None
        target = world.services.get(service.transfer.other)
        return None if target is None else (service, target)
    if not service.addresses:
        return None
    took_from = None if service.transfer is None else world.services.get(service.transfer.other)
    if took_from is not None and _target_of(took_from) == service.key:  # It may have released the IP already.
        return took_from, service
    source = memo.for_ip(_sources_by_target, service.addresses[0], world).get(service.key)
    return None if source is None else (source, service)


def _sources_by_target(address: IPAddress, world: World) -> Mapping[ServiceKey, Service]:
    sources: dict[ServiceKey, Service] = {}
    for key in world.sharers.get(address, ()):
        source = world.services.get(key)
        if source is not None and (target := _target_of(source)):
            sources.setdefault(target, source)
    return sources


def _target_of(service: Service) -> ServiceKey | None:
    """Return the Service to which `lbctl handover` is moving this one's IPs, if any."""
    if service.transfer is None or not _is_source(service):
        return None
    return service.transfer.other


def _is_source(service: Service) -> bool:
    return service.transfer is not None and service.transfer.role is not TransferRole.TOOK


def _nodes(source: Service, target: Service) -> frozenset[NodeName] | None:
    """Return the nodes that can serve both Services of an `lbctl handover`; None if any node can."""
    endpoint_nodes = [frozenset(service.ready_nodes) for service in (source, target) if service.policy is TrafficPolicy.LOCAL]
    if not endpoint_nodes:
        return None
    if both := frozenset.intersection(*endpoint_nodes):
        return both
    assert source.transfer is not None
    holder = target if source.transfer.role is TransferRole.LEAVES else source
    return frozenset(holder.ready_nodes) if holder.policy is TrafficPolicy.LOCAL else None
