"""Emits the Events and log lines for decisions, without duplicates.

controller/reconcile.py passes in every decision and write result. An Event about an IP is emitted once the IP has been
written, not when it is chosen.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from config.model import ServiceKey
from controller.apply import reference
from controller.decide import warning_events
from controller.decide.decision import Decision, Outcome
from controller.decide.reason import ServiceEvent
from controller.decide.world import Service
from controller.decide.writes import Write
from metallb_py.kube.errors import KubeError
from metallb_py.kube.events import EventRecorder
from metallb_py.telemetry.log_protocol import Logger

LASTING_BACKOFF_S: Final = 6.0
"""A write whose backoff has grown this far has failed for seconds. A starting API server rejects writes more briefly."""


class DecisionReporter:
    """Tracks each Service's last problem Event, and failed writes that may have been applied anyway."""

    def __init__(self, recorder: EventRecorder, log: Logger) -> None:
        self._recorder = recorder
        self._log = log
        self._problem_events: dict[ServiceKey, ServiceEvent] = {}
        self._unanswered: dict[ServiceKey, Write] = {}
        self._reported_rejections: set[ServiceKey] = set()

    def decided(self, service: Service, decision: Decision) -> None:
        """Emit and log the decision's Events; its problem Event only if that changed."""
        self._emit(service, decision.events)
        before = self._problem_events.get(service.key)
        if decision.problem_event is None:
            self._problem_events.pop(service.key, None)
        elif decision.problem_event != before:
            self._problem_events[service.key] = decision.problem_event
            self._emit(service, (decision.problem_event,))
        facts: dict[str, object] = {"service": service.key, "reason": decision.reason.value, "detail": decision.detail}
        lost = [str(address) for address in service.recorded.addresses if address not in decision.recorded.addresses]
        if lost and decision.outcome is not Outcome.IGNORED and not decision.reverts:
            self._log.info("address_released", ips=lost, **facts)
        if decision.problem_event is not None and decision.problem_event != before:
            event = "address_refused" if decision.outcome is Outcome.REFUSED else "request_not_served"
            self._log.warning(event, complaint=decision.problem_event.note, **facts)
        if decision.outcome is Outcome.ASSIGNED:
            ips = [str(address) for address in decision.recorded.addresses]
            self._log.info("address_assigned", ips=ips, pool=decision.recorded.pool, **facts)

    def written(self, write: Write, service: Service | None) -> None:
        """Emit the Events of a successful write; `service` is the current Service of that name."""
        self._unanswered.pop(write.service, None)
        self._reported_rejections.discard(write.service)
        if service is not None and service.uid == write.uid:
            self._emit(service, write.events_after_write)

    def failed(self, write: Write, error: KubeError, retry_in_s: float) -> None:
        """Log a write that failed, or whose response was lost. A lasting rejection gets one Event."""
        self._unanswered[write.service] = write
        self._log.warning("status_write_failed", service=write.service, error=error.message, retry_in_s=round(retry_in_s, 2))
        rejected = error.status not in {0, 429}  # An Event would not reach a server that is down (0) or overloaded (429).
        if rejected and retry_in_s >= LASTING_BACKOFF_S and write.service not in self._reported_rejections:
            self._reported_rejections.add(write.service)
            event = warning_events.write_failed(error.message)
            self._recorder.emit(reference(write.service, write.uid, write.version), event.type, event.reason, event.note)

    def in_sync(self, service: Service) -> None:
        """Handle a Service that needs no write. If it shows a write whose response was lost, emit that write's Events."""
        write = self._unanswered.pop(service.key, None)
        self._reported_rejections.discard(service.key)
        if write is not None and service.uid == write.uid and service.recorded == write.after:
            self._emit(service, write.events_after_write)

    def forget(self, key: ServiceKey) -> None:
        """Forget a deleted Service."""
        self._problem_events.pop(key, None)
        self._unanswered.pop(key, None)
        self._reported_rejections.discard(key)

    def _emit(self, service: Service, events: Iterable[ServiceEvent]) -> None:
        regarding = reference(service.key, service.uid, service.version)
        for event in events:
            self._recorder.emit(regarding, event.type, event.reason, event.note)
