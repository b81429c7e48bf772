"""Writes Events on Nodes, shown by `kubectl describe node`."""

from __future__ import annotations

from config.model import NodeName
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.objects import ObjectReference


def warn(recorder: EventRecorder, node: NodeName, reason: str, note: str) -> None:
    """Report a problem with a node."""
    recorder.emit(_reference(node), "Warning", reason, note)


def inform(recorder: EventRecorder, node: NodeName, reason: str, note: str) -> None:
    """Write a Normal Event."""
    recorder.emit(_reference(node), "Normal", reason, note)


def _reference(node: NodeName) -> ObjectReference:
    """Return the reference to a Node. Its name serves as the uid, as in the kubelet's own Events."""
    return ObjectReference(api_version="v1", kind="Node", name=node, uid=node)
