"""Holds back the first allocation while the first speakers are starting, because only they know the nodes' default gateways.

A new installation often gets its pools and Services at once. The wait costs clients nothing: until a speaker runs, no IP is
announced anyway.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from controller.observe import Stores
from controller.speaker_state import pod_view
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from metallb_py.kube.resources import PODS
from metallb_py.telemetry.log_protocol import Logger

WAIT_S: Final = 60.0


class SpeakerWait:
    """Waits at most once per leadership term."""

    def __init__(self, client: KubeClient, stores: Stores, log: Logger, *, namespace: str) -> None:
        self._client = client
        self._stores = stores
        self._log = log
        self._namespace = namespace
        self._over = False

    def is_due(self) -> bool:
        """Return whether a Service needs an IP before any speaker has reported its node's networks."""
        no_report_can_arrive = self._stores.node_stores.states.kind_removed
        if self._over or self._stores.unsynced or no_report_can_arrive:
            return False
        self._over = self._reported()
        if self._over:
            return False
        services = self._stores.services.snapshot().values()
        return any(service.wants_ip and not service.recorded.addresses for service in services)

    async def wait(self) -> None:
        """If a speaker Pod is starting, wait for the first report."""
        self._over = True
        with suppress(TimeoutError, KubeError):
            async with asyncio.timeout(WAIT_S):
                pods = await self._client.list_all(PODS.raw().reduced(pod_view), namespace=self._namespace)
                if any(pod.in_rollout for pod in pods.items):
                    self._log.info("waiting_for_first_speaker", at_most_s=WAIT_S)
                    while not self._reported():
                        self._stores.dirty.clear()
                        await self._stores.dirty.wait()

    def _reported(self) -> bool:
        return any(state.networks is not None for state in self._stores.node_stores.states.snapshot().values())
