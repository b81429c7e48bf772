"""Finds a migration that has begun and not ended, and says what to do next. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from config.text import join_limited
from lbctl.documents.trees import at, objects_at, reference
from lbctl.migrate.applied import LOCAL_IMAGE
from lbctl.migrate.block import Block
from lbctl.migrate.installed import Component, components
from lbctl.migrate.steps import GUIDE, Section, Step, step
from lbctl.output.advice import words_for
from lbctl.output.shell import shell_text

Object = Mapping[str, Any]
NODES_SHOWN: Final = 5
_NO_IMAGE: Final = frozenset({"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull"})
_STARTING: Final = frozenset({"", "ContainerCreating", "PodInitializing"})


@dataclass(frozen=True, slots=True)
class Unfinished:
    """A DaemonSet of our speakers, while Pods of MetalLB remain or a node lacks our image."""

    daemon_set: Object
    speakers: Component
    metallbs_nodes: Sequence[str]
    obstacles: Mapping[str, str]
    """By node, why one of our Pods does not start there."""

    def step(self) -> Step:
        """Return the entry of the plan."""
        state = "has stalled" if self.obstacles else "is not finished"
        facts = [f"on {node}, a new Pod has {reason}" for node, reason in self.obstacles.items()][:NODES_SHOWN]
        if self.metallbs_nodes:
            facts.append(f"MetalLB still runs on {join_limited(self.metallbs_nodes, NODES_SHOWN)}")
        text = f"the migration {state}: {'; '.join(facts)}"
        return step(Section.PREREQUISITE, self.speakers.ref, "", text, "finish it or roll back, as below", name="unfinished")

    def block(self, image_command: Sequence[str], rollback: Sequence[str], connection: Mapping[str, str]) -> Block:
        """Return what to do next."""
        flags = [f"--metallb-namespace={self.speakers.ref.namespace}", *words_for("lbctl", connection)]
        commands: list[str] = [shell_text("lbctl status --wait {}", flags)]
        lacks_image = not _NO_IMAGE.isdisjoint(self.obstacles.values())
        if lacks_image and image_command and self.speakers.image.startswith(LOCAL_IMAGE):
            note = "Copy the image to the nodes. Their kubelets try it again within five minutes."
            commands.insert(0, shell_text("{}", list(image_command)))
        elif lacks_image:
            note = f"Nodes cannot pull {self.speakers.image}. Push it to a registry that they may read, and use that name."
        elif at(self.daemon_set, "spec.updateStrategy.type", "") == "OnDelete":
            note = "The updateStrategy is OnDelete, so delete the old speaker Pods, one node at a time."
        else:
            note = "If the rollout does not go on, lbctl doctor says why."
        notes = [note] if rollback else [note, f"For the rollback, see {GUIDE}."]
        return Block("To finish the migration:", notes, commands, rollback)


def find(objects: Sequence[Object], *, had_metallb: bool) -> Unfinished | None:
    """Return the unfinished migration among a cluster's objects, if any. `had_metallb` says whether MetalLB has left traces."""
    metallbs_nodes = set()
    obstacles = {}
    for pod in objects:
        has_ended = at(pod, "status.phase", "") in {"Failed", "Succeeded"}  # Kubernetes keeps evicted Pods.
        if reference(pod).kind != "Pod" or has_ended:
            continue
        node = at(pod, "spec.nodeName", "")
        as_workload = {"kind": "DaemonSet", "spec": {"template": pod}}
        for component in components([as_workload]):
            if _is_metallbs(component):
                metallbs_nodes.add(node)
            elif reason := _waits_for(pod):
                obstacles[node] = reason
    lacks_image = not _NO_IMAGE.isdisjoint(obstacles.values())
    is_unfinished = metallbs_nodes or (had_metallb and lacks_image)
    for document in objects:
        for speakers in components([document]):
            if speakers.name == "speaker" and not _is_metallbs(speakers) and is_unfinished:
                return Unfinished(document, speakers, sorted(metallbs_nodes), dict(sorted(obstacles.items())))
    return None


def _is_metallbs(component: Component) -> bool:
    """Our image may have any name in a mirror, but MetalLB sets no such variable."""
    return not component.ours and "METALLB_NAMESPACE" not in component.environment


def _waits_for(pod: Object) -> str:
    reasons = [at(status, "state.waiting.reason", "") for status in objects_at(pod, "status.containerStatuses")]
    return next((reason for reason in reasons if reason not in _STARTING), "")
