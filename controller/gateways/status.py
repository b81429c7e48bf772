"""Writes the AddressesAssigned condition on Gateways by server-side apply, so that it owns no other field.

controller/reconcile.py enqueues Gateways; controller/gateways/condition.py computes the condition. A Gateway controller that
replaces the whole status may remove it. It is then restored only after a delay, because each of our writes triggers another
by that controller. So a refusal is also reported by an Event on the Gateway.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from controller.gateways.condition import condition_for
from controller.gateways.gateway import Gateway, GatewayCondition
from controller.gateways.observe import CONDITION, GATEWAYS
from controller.gateways.requested_ips import GatewayRequests
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import NotFound
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.objects import ObjectKey, ObjectReference, timestamp
from metallb_py.kube.worker import Worker
from metallb_py.kube.workqueue import QueueLimits
from metallb_py.status.daemon import WriteQueue
from metallb_py.telemetry.log_protocol import Logger

PACE: Final = QueueLimits(concurrent=4, delay_s=1.0, first_retry_s=1.0)
"""Delayed, because a Gateway's Service is created shortly after the Gateway."""
FIELD_MANAGER: Final = "metallb-controller-gateways"
RESTORE_S: Final = 600.0
"""How long to wait before restoring a condition that another controller removed."""
EVENT_AFTER_S: Final = 3.0
"""How long a refusal must last to get an Event: the Gateway's controller needs a moment to create the Service."""


class GatewayConditions:
    """Keeps Gateway conditions up to date. Run run() in a task; call enqueue() after every reconcile pass."""

    def __init__(self, client: KubeClient, requests: GatewayRequests, recorder: EventRecorder, log: Logger) -> None:
        self._client = client
        self._requests = requests
        self._recorder = recorder
        self._written: dict[str, tuple[str, GatewayCondition | None, float]] = {}
        """The Gateway's UID, the condition and the time of our last write."""
        self._removed: set[str] = set()
        """The Gateways whose condition is scheduled to be restored."""
        self._worker: Worker[str] = Worker(client, self._sync, PACE, log=log, failure_event="gateway_condition_not_written")
        self.run = self._worker.run

    def enqueue(self, gateways: Iterable[str]) -> None:
        """Note that the conditions of these Gateways may have to change."""
        for key in gateways:
            self._worker.request(key)

    def requests(self) -> WriteQueue:
        """Return the state of these writes, for /status."""
        return self._worker.pending()

    async def _sync(self, key: str) -> None:
        """Write the condition of a Gateway if it must change."""
        gateway = self._requests.store.get(ObjectKey(key))
        if gateway is None:
            self._written.pop(key, None)
            return
        wanted = condition_for(gateway, self._requests.services_of(key), self._requests.lb_class)
        if wanted == gateway.condition:
            return
        loop = asyncio.get_running_loop()
        written_uid, written_condition, written_at = self._written.get(key, ("", None, 0.0))
        already_written = written_uid == gateway.uid and written_condition == wanted
        restore_at = written_at + RESTORE_S
        if already_written and loop.time() < restore_at:
            if key not in self._removed:
                self._removed.add(key)
                loop.call_at(restore_at, self._restore, key)
            return
        with suppress(NotFound):  # Deleted; the watch will report it.
            await self._write(gateway, wanted)
            self._written[key] = gateway.uid, wanted, loop.time()
            if wanted is not None and not wanted.assigned:
                loop.call_later(EVENT_AFTER_S, self._warn, key, wanted)

    def _warn(self, key: str, refusal: GatewayCondition) -> None:
        """Emit an Event if the refusal still holds."""
        gateway = self._requests.store.get(ObjectKey(key))
        if gateway is None:
            return
        wanted = condition_for(gateway, self._requests.services_of(key), self._requests.lb_class)
        if wanted == refusal:
            namespace, _, name = key.partition("/")
            about = ObjectReference(
                api_version=GATEWAYS.api_version, kind=GATEWAYS.kind, namespace=namespace, name=name, uid=gateway.uid
            )
            self._recorder.emit(about, "Warning", "AddressesNotAssigned", refusal.message)

    def _restore(self, key: str) -> None:
        self._removed.discard(key)
        self._worker.request(key)

    async def _write(self, gateway: Gateway, wanted: GatewayCondition | None) -> None:
        namespace, _, name = gateway.key.partition("/")
        body = {
            "apiVersion": GATEWAYS.api_version,
            "kind": GATEWAYS.kind,
            "metadata": {"name": name, "namespace": namespace, "uid": gateway.uid, "resourceVersion": gateway.version},
            "status": {"conditions": [] if wanted is None else [condition(wanted, gateway)]},
        }
        await self._client.patch(
            GATEWAYS,
            name,
            body,
            namespace=namespace,
            subresource="status",
            kind=PatchKind.APPLY,
            field_manager=FIELD_MANAGER,
            force=True,
        )


def condition(wanted: GatewayCondition, gateway: Gateway) -> dict[str, Any]:
    """Return the condition as JSON; lastTransitionTime changes only with its status."""
    same_status = gateway.condition is not None and gateway.condition.assigned == wanted.assigned
    since = gateway.since if same_status else ""
    return {
        "type": CONDITION,
        "status": str(wanted.assigned),
        "reason": wanted.reason,
        "message": wanted.message,
        "observedGeneration": wanted.generation,
        "lastTransitionTime": since or timestamp(),
    }
