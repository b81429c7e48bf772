"""Derives the state of the speakers from Nodes, ConfigurationStates and Pods, for controller/decide/evidence.py."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec

from bootstrap.flags import is_on
from controller.decide.evidence import Speakers
from controller.node_networks import NodeView, StateView
from kube.objects import ObjectKey, RawObject


class PodView(msgspec.Struct, frozen=True):
    """The part of a Pod that is cached. `running` is the state of its speaker container; None if it reports none."""

    key: ObjectKey
    uid: str
    version: str
    node: str
    running: bool | None
    in_rollout: bool
    """Whether it is a speaker that is terminating, or starting for the first time."""
    ignores_exclude_label: bool = False


def _speaker_status(pod: Mapping[str, Any]) -> Mapping[str, Any]:
    containers = (pod.get("status") or {}).get("containerStatuses") or ()
    return next((one for one in containers if one.get("name") == "speaker"), {})


def speaker_running(pod: Mapping[str, Any]) -> bool | None:
    """Return whether a Pod's speaker container runs. Readiness would not do: an unready speaker may well announce."""
    status = _speaker_status(pod)
    return "running" in (status.get("state") or {}) if status else None


def pod_view(pod: RawObject) -> PodView:
    """Return the cached part of a Pod."""
    spec, status = pod.document.get("spec") or {}, _speaker_status(pod.document)
    speakers = [one for one in spec.get("containers") or () if one.get("name") == "speaker"]
    arguments = (str(word) for one in speakers for word in one.get("args") or ())
    starting = not status.get("ready") and not status.get("restartCount")
    in_rollout = bool(speakers) and (starting or bool(pod.metadata.deletion_timestamp))
    return PodView(
        ObjectKey(pod.key),
        pod.uid,
        pod.version,
        spec.get("nodeName", ""),
        speaker_running(pod.document),
        in_rollout,
        is_on("ignore-exclude-lb", arguments),
    )


def speakers_of(
    nodes: Collection[NodeView], states: Iterable[StateView], pods: Collection[tuple[str, bool | None]]
) -> Speakers:
    """Return the state of the speakers. `pods` has the node of each Pod, and whether its speaker runs."""
    return Speakers(
        nodes=frozenset(node.key for node in nodes),
        unreachable=frozenset(node.key for node in nodes if node.unreachable),
        stopped=frozenset(node for node, running in pods if running is False) - {node for node, running in pods if running},
        sessions={state.node: state.sessions for state in states if state.sessions is not None},
    )
