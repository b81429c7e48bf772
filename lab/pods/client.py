"""The lab's client of its API server: kube's client, plus requests that only a kubelet or a controller manager makes."""

from __future__ import annotations

from datetime import UTC, datetime

from kube.client import KubeClient
from lab.pods.kinds import PODS, Pod


def timestamp() -> str:
    """Return the current time as Kubernetes writes it: seconds, UTC."""
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def micro_timestamp() -> str:
    """Return the current time as leases have it: microseconds, UTC."""
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


class LabClient(KubeClient):
    """A KubeClient that can also bind Pods and finish their deletion."""

    async def bind(self, pod: Pod, node: str) -> None:
        """Bind a Pod to a node, as the scheduler does."""
        meta = pod.metadata
        body = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": meta.name, "namespace": meta.namespace, "uid": meta.uid},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        }
        await self.post(PODS.path(namespace=meta.namespace, name=meta.name, subresource="binding"), body)

    async def remove(self, pod: Pod) -> None:
        """Remove a Pod from the API once its processes have ended, as the kubelet does."""
        meta = pod.metadata
        await self.delete(PODS, meta.name, namespace=meta.namespace, uid=meta.uid, grace_s=0)
