"""Computes the AddressesAssigned condition of a Gateway: whether it has the IPs in `spec.addresses`, and if not, why. Pure.

`Accepted`, `Programmed` and `status.addresses` belong to the Gateway's controller. Reasons follow the Gateway API's own where
one fits.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from config.lb_class import serves
from controller.decide.decision import format_ips
from controller.decide.world import Service
from controller.gateways.gateway import Gateway, GatewayCondition
from controller.gateways.ownership import NAME_LABEL, SERVICE_NAMESPACES_FLAG

SERVICE_NOT_FOUND: Final = "ServiceNotFound"


def condition_for(gateway: Gateway, services: Sequence[Service], lb_class: str) -> GatewayCondition | None:
    """Return the desired condition, or None. `services` are the Gateway's LoadBalancer Services, the requester first.

    The condition is left unchanged while allocation is pending, and if another load balancer manages the Service.
    """
    if gateway.deleting:
        return gateway.condition
    if not gateway.requests_ip:
        return None
    if gateway.problem:
        return _not_assigned(gateway, "AddressNotUsable", gateway.problem)
    if not services:
        name = gateway.key.partition("/")[2]
        remedy = f"label the Service {NAME_LABEL}={name}, or annotate it with metallb.io/loadBalancerIPs"
        remedy += f"; if it is in another namespace, add that namespace to the controller's --{SERVICE_NAMESPACES_FLAG}"
        return _not_assigned(gateway, SERVICE_NOT_FOUND, f"no LoadBalancer Service found for this Gateway; {remedy}")
    ours = [service for service in services if serves(lb_class, service.load_balancer_class)]
    if not ours:  # Another load balancer may have written the condition; remove it only if it is an outdated ServiceNotFound.
        is_outdated = gateway.condition is not None and gateway.condition.reason == SERVICE_NOT_FOUND
        return None if is_outdated else gateway.condition
    return _from_service(gateway, ours[0])


def _from_service(gateway: Gateway, service: Service) -> GatewayCondition | None:
    held = service.recorded.addresses
    if held and set(gateway.wanted) <= set(held):
        return GatewayCondition(True, "AddressesAssigned", f"Service {service.key} has {format_ips(held)}", gateway.generation)
    requests_differ = gateway.wanted and service.wanted_addresses and service.wanted_addresses != gateway.wanted
    if requests_differ:
        requested = format_ips(service.wanted_addresses)
        message = f"Service {service.key} requests {requested} itself, which takes precedence; remove one of the two requests"
        return _not_assigned(gateway, "ServiceAsksItself", message)
    verdict = service.recorded.condition
    if verdict is None or verdict.assigned:
        return gateway.condition
    reason = "AddressNotUsable" if gateway.wanted else "AddressNotAssigned"
    return _not_assigned(gateway, reason, f"Service {service.key}: {verdict.message}")


def _not_assigned(gateway: Gateway, reason: str, message: str) -> GatewayCondition:
    return GatewayCondition(False, reason, message, gateway.generation)
