"""With memberlist disabled: finds the nodes that have a speaker, and their health, in Pods and Nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from config.model import NodeName
from metallb_py.kernel.timer import wait_until
from metallb_py.kube import objects
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.store import Store
from speaker.decide.health import Check, Fault, NodeHealth
from speaker.decide.world import Speakers
from speaker.inputs.stores import is_draining, is_not_ready

REPLACEMENT_S: Final = 10.0
"""How long a node still counts after its speaker Pod is gone: in a rollout the next one is created at once."""
LIST_S: Final = 5.0
"""How long to wait for the list of Pods before every Node counts."""
_ROLE_LABELS: Final = ("app", "component", "app.kubernetes.io/component", "app.kubernetes.io/instance")


def speaker_nodes(own: objects.Pod, pods: Sequence[objects.Pod]) -> frozenset[NodeName] | None:
    """Return the nodes of the speakers; None if they differ in image or arguments, and so may elect differently."""
    own_role = _role(own)
    speakers = [pod for pod in pods if _role(pod) == own_role and _occupies_node(pod)]
    if any(pod.spec.containers != own.spec.containers for pod in speakers):
        return None
    return frozenset(NodeName(pod.spec.node_name) for pod in speakers)


def _role(pod: objects.Pod) -> list[str | None]:
    labels = pod.metadata.labels or {}
    return [labels.get(name) for name in _ROLE_LABELS]


def _occupies_node(pod: objects.Pod) -> bool:
    return bool(pod.spec.node_name) and pod.status.phase not in {"Failed", "Succeeded"}


def _node_state(node: objects.Node) -> tuple[bool, bool]:
    return is_not_ready(node), is_draining(node)


class ApiMembership:
    """Derives the set of speakers from Pods and Nodes, in place of memberlist.

    While the speakers are unknown or differ, every Node counts and health is ignored.
    """

    def __init__(self, own: ObjectKey, pods: Store[objects.Pod], nodes: Store[objects.Node], dirty: asyncio.Event) -> None:
        self.speakers = Speakers(join_wait="waiting for the list of speaker Pods")
        self._own = own
        self._pods = pods
        self._nodes = nodes
        self._dirty = dirty
        self._present: frozenset[NodeName] = frozenset()
        self._gone_until: dict[NodeName, float] = {}

    async def run(self, changed: asyncio.Event) -> None:
        """Keep `speakers` up to date. `changed` is set when Pods change."""
        loop = asyncio.get_running_loop()
        self._nodes.follow(_node_state, lambda _: changed.set())
        with suppress(TimeoutError):
            async with asyncio.timeout(LIST_S):
                while not self._pods.synced:
                    await changed.wait()
                    changed.clear()
        while True:
            changed.clear()
            self.speakers = self._find(loop.time())
            self._dirty.set()
            await wait_until(changed, min(self._gone_until.values(), default=None))

    def _find(self, now: float) -> Speakers:
        own = self._pods.get(self._own)
        present = None if own is None else speaker_nodes(own, list(self._pods.snapshot().values()))
        self._gone_until = {node: until for node, until in self._gone_until.items() if until > now}
        if present is None:
            return Speakers()
        self._gone_until |= dict.fromkeys(self._present - present, now + REPLACEMENT_S)
        self._present = present
        members = present.union(self._gone_until)
        return Speakers(members, health={node: self._health(node) for node in members})

    def _health(self, name: NodeName) -> NodeHealth:
        node = self._nodes.get(ObjectKey(name))
        faults = []
        if node is not None and is_not_ready(node):
            faults.append(Fault(Check.NODE_NOT_READY))
        if node is not None and is_draining(node):
            faults.append(Fault(Check.NODE_DRAINING))
        return NodeHealth(tuple(faults))
