"""Adds the user's choice of cluster to the commands that lbctl advises, so that a pasted one cannot reach another cluster.

A message has its command from shell.py, and names no cluster. The functions of formats.py, and the dashboard, call qualified().
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from lbctl.output.shell import shell_text

HELM_FLAGS: Final = {
    "--kubeconfig": "--kubeconfig",
    "--context": "--kube-context",
    "--server": "--kube-apiserver",
    "--certificate-authority": "--kube-ca-file",
    "--tls-server-name": "--kube-tls-server-name",
}
"""Helm's names for the flags of kubectl and lbctl. It has none for the others."""
_IN_BACKTICKS: Final = re.compile(r"`(?:kubectl|helm|lbctl) [^`]*`?")
"""A command in backticks. The closing one is optional, because the message may have been cut."""
_PROGRAM: Final = re.compile(r"""(?:^`|&& |; |\| |\$\()(?P<name>kubectl|helm|lbctl)(?= )|"'"|'[^']*'?""")
"""The start of a command. A quoted value matches too, without `name`, so that its text is never taken for a command."""
_NEEDS_NO_CLUSTER: Final = re.compile(
    r"lbctl (--help|check|completion|generate|migrate convert|explain LB\d)|kubectl kustomize|helm template"
)
_chosen: Final[ContextVar[Mapping[str, str] | None]] = ContextVar("chosen", default=None)


@contextmanager
def for_cluster(flags: Mapping[str, str]) -> Iterator[None]:
    """Within the block, give advised commands these flags of kubectl, such as {"--context": "staging"}."""
    before = _chosen.set(flags)
    try:
        yield
    finally:
        _chosen.reset(before)


def words_for(program: str, flags: Mapping[str, str]) -> list[str]:
    """Return kubectl's flags as the program spells them."""
    if program == "helm":
        return [f"{HELM_FLAGS[flag]}={value}" for flag, value in flags.items() if flag in HELM_FLAGS]
    return [f"{flag}={value}" for flag, value in flags.items()]


def qualified(text: str) -> str:
    """Return a text whose commands name the chosen cluster.

    The flags come first, so that a command that is cut has them too.
    """
    flags = _chosen.get()
    if not flags:
        return text

    def with_flags(program: re.Match[str]) -> str:
        if program["name"] is None:
            return program[0]
        command = program.string[program.start("name") :]
        words = shell_text("{}", words_for(program["name"], flags))
        has_them = command.startswith(f"{program['name']} {words}")
        if has_them or _NEEDS_NO_CLUSTER.match(command):
            return program[0]
        return f"{program[0]} {words}"

    return _IN_BACKTICKS.sub(lambda commands: _PROGRAM.sub(with_flags, commands[0]), text)
