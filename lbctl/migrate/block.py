"""The shell lines that a plan prints. They can be pasted whole: a command runs only if those before it have succeeded."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

from lbctl.documents.trees import at, reference
from lbctl.platforms import distribution_of

NODES_MAX: Final = 100
"""The most nodes that a command names."""


@dataclass(frozen=True, slots=True)
class Block:
    """Commands that are not about a Helm release's values, and those that undo them."""

    heading: str
    notes: Sequence[str]
    commands: Sequence[str]
    rollback: Sequence[str]

    def lines(self) -> Iterator[str]:
        """Yield the heading, and lines to paste into a shell."""
        yield self.heading
        yield from (f"# {note}" for note in self.notes)
        yield from chained(self.commands)
        if self.rollback:
            yield f"# Rollback: {' && '.join(self.rollback)}"


def chained(lines: Sequence[str]) -> Iterator[str]:
    """Yield the commands before the first comment, with && between them. Later ones need the user, so they become comments."""
    commands = list(takewhile(lambda line: not line.startswith("#"), lines))
    yield from (f"{command} &&" for command in commands[:-1])
    yield from commands[-1:]
    for line in lines[len(commands) :]:
        yield line if line.startswith("#") else f"#   {line}"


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
