"""Builds the Warning Events for failed allocations, missing pools, rejected transfers, unknown annotations and overwritten IPs.

Pure.
"""

from __future__ import annotations

from config import codes
from config.model import ServiceKey
from config.text import quoted
from controller.decide.reason import Reason, ServiceEvent
from controller.decide.world import Service


def allocation_failed(service: Service, reason: Reason, detail: str) -> ServiceEvent:
    """Return the AllocationFailed Event, with the remedy."""
    code = codes.of_reason(reason) if reason is not Reason.BAD_REQUEST else None  # Its detail includes the remedy.
    remedy = f" ({code.remedy})" if code else ""
    hints = [message for message in service.unknown_annotations if message not in detail]
    causes = "; ".join((f"{detail}{remedy}", *hints))
    return ServiceEvent("Warning", "AllocationFailed", f'Failed to allocate IP for "{service.key}": {causes}')


def awaits_pool(detail: str) -> ServiceEvent:
    """Return the Event about IPs that are kept for a pool that may yet be created, with the remedy."""
    return ServiceEvent("Warning", "AwaitsPool", f"{detail} ({codes.CODES['LB023'].remedy})")


def transfer_rejected(problem: str) -> ServiceEvent | None:
    """Return the Event about a rejected transfer; None if there is no problem."""
    return ServiceEvent("Warning", "HandoverRefused", problem) if problem else None


def unknown_annotation_event(service: Service) -> ServiceEvent | None:
    """Return the Event about unknown annotations with one of our prefixes."""
    if not service.unknown_annotations or not service.load_balancer:
        return None
    return ServiceEvent("Warning", "UnknownAnnotation", "; ".join(service.unknown_annotations))


def write_failed(error: str) -> ServiceEvent:
    """Return the Event about a status that the API server keeps rejecting."""
    return ServiceEvent("Warning", "StatusWriteFailed", f"the API server rejects the controller's status update: {error}")


def status_overwritten(service: ServiceKey, writer: str) -> ServiceEvent:
    """Return the Event about IPs that were put back. `writer` is the field manager that overwrote them; empty if unknown."""
    who = f"field manager {quoted(writer)}" if writer else "another client"
    remedy = "if it is another load balancer, remove it or use loadBalancerClass; start k3s with --disable=servicelb"
    return ServiceEvent("Warning", "StatusOverwritten", f'Restored the IP of "{service}", which {who} overwrote ({remedy})')
