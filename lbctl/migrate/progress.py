"""Finds out how far a migration or its rollback has come, and says how to go on and how to go back. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from config.text import join_limited
from lbctl.documents.trees import Object, at, reference
from lbctl.migrate import applied
from lbctl.migrate.block import Block
from lbctl.migrate.installed import Component, components
from lbctl.migrate.steps import GUIDE, Section, Step, step
from lbctl.output.advice import words_for
from lbctl.output.shell import shell_text

STEP: Final = "unfinished"
SHOWN: Final = 5


class Stage(StrEnum):
    """The state of a cluster in which metallb-py has been applied, with the heading of its commands."""

    SWITCHING = "To finish the migration:"
    SWITCHED = "After the migration:"
    ROLLING_BACK = "To finish the rollback:"


@dataclass(frozen=True, slots=True)
class Progress:
    """A migration or rollback. The speakers' DaemonSet shows which it is, and `remains` describes what is unfinished."""

    stage: Stage
    daemon_set: Object
    speakers: Component
    remains: Sequence[str]

    def steps(self) -> Iterator[Step]:
        """Yield the entry of the plan, unless the migration is over."""
        if self.stage is not Stage.SWITCHED:
            direction = "migration" if self.stage is Stage.SWITCHING else "rollback"
            text = f"the {direction} is not finished: {'; '.join(self.remains)}"
            yield step(Section.PREREQUISITE, self.speakers.ref, "", text, "see the commands below", name=STEP)

    def block(self, image_command: Sequence[str], rollback: Sequence[str], connection: Mapping[str, str]) -> Block:
        """Return what to do next."""
        flags = [f"--metallb-namespace={self.speakers.ref.namespace}", *words_for("lbctl", connection)]
        commands: list[str] = [shell_text("lbctl status --wait {}", flags)]
        if self.stage is Stage.ROLLING_BACK:
            note = f"To switch to metallb-py instead, run this plan with --accept {STEP}."
            commands = []
        elif self.stage is Stage.SWITCHED:
            note = f"The last step is explained in {GUIDE}#finish-the-migration."
            if applied.is_from_manifests(self.daemon_set):
                commands = applied.finish(connection)
        elif applied.is_paused(self.daemon_set):
            note = "The updateStrategy is OnDelete, so delete the old speaker Pods, one node at a time."
        else:
            note = "If the rollout stalls, lbctl status says why. Nodes try a missing image again within five minutes."
            if image_command and self.speakers.image.startswith(applied.LOCAL_IMAGE):
                commands.insert(0, shell_text("{}", list(image_command)))
        return Block(self.stage.value, [note, f"The rollback is explained in {GUIDE}#rollback."], commands, rollback)


def find(objects: Sequence[Object], *, has_metallbs_revision: bool) -> Progress | None:
    """Return the progress among a cluster's objects; None if it has no speakers, or no trace of metallb-py."""
    daemon_sets = [(document, part) for document in objects for part in components([document]) if part.name == "speaker"]
    if not daemon_sets:
        return None
    daemon_set, speakers = max(daemon_sets, key=lambda pair: pair[1].ours)  # Ours, if both products have one.
    old_nodes = set()
    pending_pods = []
    for pod in objects:
        has_ended = at(pod, "status.phase", "") in {"Failed", "Succeeded"}  # Kubernetes keeps evicted Pods.
        if reference(pod).kind != "Pod" or has_ended:
            continue
        for component in components([{"kind": "DaemonSet", "spec": {"template": pod}}]):
            # Our controller's image may have any name in a mirror, but MetalLB's never has METALLB_NAMESPACE set.
            is_ours = component.ours or (speakers.ours and "METALLB_NAMESPACE" in component.environment)
            if is_ours != speakers.ours:
                old_nodes.add(at(pod, "spec.nodeName", "no node"))
            elif at(pod, "status.phase", "") == "Pending":
                pending_pods.append(reference(pod).name)
    remains = []
    if old_nodes:
        old_product = "MetalLB" if speakers.ours else "metallb-py"
        remains.append(f"{old_product} still runs on {join_limited(sorted(old_nodes), SHOWN)}")
    refs = set(map(reference, objects))
    if not speakers.ours:
        if applied.is_from_manifests(daemon_set) and applied.OUR_ROLE in refs:
            remains.append("metallb-py's permissions are left")
        return Progress(Stage.ROLLING_BACK, daemon_set, speakers, remains) if remains else None
    if pending_pods and (has_metallbs_revision or applied.METALLBS_ROLE in refs):
        remains.append(f"Pod {join_limited(pending_pods, SHOWN)} has not started")
    return Progress(Stage.SWITCHING if remains else Stage.SWITCHED, daemon_set, speakers, remains)
