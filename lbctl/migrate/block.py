"""The shell lines that a plan prints. Each run of indented lines can be pasted, and stops at its first failure.

Explanations are printed unindented between those runs, and not as shell comments, which zsh rejects at its prompt.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Final

from lbctl.documents.trees import at, reference
from lbctl.platforms import distribution_of

NODES_MAX: Final = 100
"""The most nodes that a command names."""


@dataclass(frozen=True, slots=True)
class Block:
    """Commands, and those that undo them. Between them, an entry that starts with # tells the user what to do."""

    heading: str
    notes: Sequence[str]
    commands: Sequence[str]
    rollback: Sequence[str]

    def lines(self) -> Iterator[str]:
        """Yield the text. The rollback comes first, so that nobody pastes it by selecting too much."""
        yield from ("", self.heading, *self.notes)
        for title, lines in (("To roll back:", self.rollback), ("To go on, in the clone:", self.commands)):
            if lines:
                yield from ("", title, *_chained(lines))


def _chained(lines: Sequence[str]) -> Iterator[str]:
    for line, following in pairwise([*lines, "#"]):  # The "#" keeps && off the last command.
        if line.startswith("#"):
            yield line.removeprefix("# ")
        else:
            yield f"  {line}" if following.startswith("#") else f"  {line} &&"


def image_command(nodes: Sequence[Mapping[str, Any]], connection: Mapping[str, str]) -> list[str]:
    """Return the command that delivers the image under its default name; empty if that needs a registry."""
    distributions = set(map(distribution_of, nodes))
    if any(distribution.needs_registry for distribution in distributions):
        return []
    linux_nodes = [node for node in nodes if at(node, "status.nodeInfo.operatingSystem", "") in {"", "linux"}]
    names = [reference(node).name for node in linux_nodes]
    if any(distribution.loads_images for distribution in distributions):
        names = []
    elif not names or len(names) > NODES_MAX:
        names = ["NODE1", "NODE2", "..."]
    variables = {"NODES": " ".join(names), "CONTEXT": connection.get("--context"), "KUBECONFIG": connection.get("--kubeconfig")}
    words = ["make", "deploy", "IMAGE_ONLY=1"]
    for variable, value in variables.items():
        if value:
            words.append(f"{variable}={value.replace('$', '$$')}")  # make itself expands a single dollar sign.
    return words
