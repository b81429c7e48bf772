"""Derives the state of the speakers from Nodes, ConfigurationStates and Pods, for controller/decide/evidence.py."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec

from controller.decide.evidence import Speakers
from controller.node_networks import NodeView, StateView
from metallb_py.bootstrap.flags import is_on
from metallb_py.kube.objects import ObjectKey, RawObject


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
    service_account: str = ""
    is_ending: bool = False
    """Whether it is terminating, or has ended."""


def _speaker_status(pod: Mapping[str, Any]) -> Mapping[str, Any]:
    pod_status = pod.get("status") or {}
    containers: Iterable[Mapping[str, Any]] = pod_status.get("containerStatuses") or ()
    speakers = (container for container in containers if container.get("name") == "speaker")
    return next(speakers, {})


def speaker_running(pod: Mapping[str, Any]) -> bool | None:
    """Return whether a Pod's speaker container runs. Readiness would not do: an unready speaker may well announce."""
    status = _speaker_status(pod)
    if not status:
        return None
    state = status.get("state") or {}
    return "running" in state


def pod_view(pod: RawObject) -> PodView:
    """Return the cached part of a Pod."""
    spec = pod.document.get("spec") or {}
    containers = spec.get("containers") or ()
    speakers = [container for container in containers if container.get("name") == "speaker"]
    arguments: list[str] = []
    for speaker in speakers:
        arguments += map(str, speaker.get("args") or ())
    status = _speaker_status(pod.document)
    starting = not status.get("ready") and not status.get("restartCount")
    terminating = bool(pod.metadata.deletion_timestamp)
    in_rollout = bool(speakers) and (starting or terminating)
    phase = (pod.document.get("status") or {}).get("phase")
    return PodView(
        ObjectKey(pod.key),
        pod.uid,
        pod.version,
        spec.get("nodeName", ""),
        speaker_running(pod.document),
        in_rollout,
        is_on("ignore-exclude-lb", arguments),
        spec.get("serviceAccountName", ""),
        terminating or phase in {"Succeeded", "Failed"},
    )


def is_only_replica(pods: Mapping[ObjectKey, PodView], own_key: ObjectKey) -> bool:
    """Return whether our own Pod is the only one of its ServiceAccount that is not ending; False if it is not in `pods`."""
    own = pods.get(own_key)
    if own is None:
        return False
    replicas = [pod.key for pod in pods.values() if pod.service_account == own.service_account and not pod.is_ending]
    return replicas == [own_key]


def speakers_of(
    nodes: Collection[NodeView], states: Iterable[StateView], pods: Collection[tuple[str, bool | None]]
) -> Speakers:
    """Return the state of the speakers. `pods` has the node of each Pod, and whether its speaker runs."""
    # During a rollout a node may have two Pods.
    with_stopped_speaker = frozenset(node for node, running in pods if running is False)
    with_running_speaker = frozenset(node for node, running in pods if running)
    return Speakers(
        nodes=frozenset(node.key for node in nodes),
        unreachable=frozenset(node.key for node in nodes if node.unreachable),
        stopped=with_stopped_speaker - with_running_speaker,
        sessions={state.node: state.sessions for state in states if state.sessions is not None},
    )
