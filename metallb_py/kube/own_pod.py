"""Finds the Pod of this process, to make it the owner of objects, so that they are deleted with the Pod."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, NotFound
from metallb_py.kube.rbac import lacks_permission
from metallb_py.kube.resources import PODS
from metallb_py.telemetry.log_protocol import Logger

RETRY_S: Final = 60.0
"""How long to cache that the Pod is missing or that reading it is forbidden."""


class OwnPod:
    """Call reference() whenever an object is created. `name` is empty for a process outside any Pod."""

    def __init__(self, client: KubeClient, namespace: str, name: str, log: Logger) -> None:
        self._client = client
        self._namespace = namespace
        self._name = name
        self._log = log
        self._reference: Mapping[str, Any] | None = None
        self._retry_at = 0.0

    async def reference(self) -> Mapping[str, Any] | None:
        """Return an entry for metadata.ownerReferences; None if there is no such Pod, or no permission to read it.

        Raises:
            KubeError: the request failed.
        """
        now = asyncio.get_running_loop().time()
        if self._reference is None and self._name and now >= self._retry_at:
            try:
                await self._fetch()
            except NotFound:
                self._retry_at = now + RETRY_S
            except Forbidden as error:
                if await lacks_permission(self._client, self._namespace, self._fetch):
                    if not self._retry_at:  # Warn only at the first failure.
                        remedy = "grant get on pods; until then, objects created by this Pod are not garbage collected"
                        self._log.warning("own_pod_unknown", pod=self._name, error=error.message, remedy=remedy)
                    self._retry_at = now + RETRY_S
        return self._reference

    async def _fetch(self) -> None:
        pod = await self._client.get(PODS, self._name, self._namespace)
        self._reference = {"apiVersion": "v1", "kind": "Pod", "name": self._name, "uid": pod.metadata.uid}
