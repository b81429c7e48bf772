"""Reports the values that the chart ignores."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection, Iterable
from pathlib import Path

from tools.deploy import merge, shell, values
from tools.deploy.cluster import Document
from tools.deploy.shell import DeployError


def report(names: Iterable[str], changed: Collection[str], file: Path) -> None:
    """Raise DeployError for a new key that is evidently a mistake. Others get a warning: they may be meant for MetalLB."""
    defaults = values.chart_defaults()
    harmless = []
    for name in names:
        is_new = any(f"{other}.".startswith(f"{name}.") for other in changed)
        remedy = correction(name, defaults)
        if is_new and remedy:
            raise DeployError(f"the chart would ignore `{name}` in {file}", remedy)
        harmless.append(name)
    if harmless:
        shell.note(f"WARNING: the chart ignores these values: {', '.join(harmless)}")


def correction(name: str, defaults: Document) -> str:
    """Return how to write an ignored key so that the chart reads it; empty if it resembles none of the chart's."""
    *section, last = name.split(".")
    default = merge.get(defaults, (*section, last))
    if re.search(r"[\s:]", name):
        return "Use only plain spaces, and put one after each colon."
    if isinstance(default, dict):
        return "It is a section: indent its keys below it, with a space after each colon."
    if isinstance(default, list):
        return "It is a list."
    if default is not merge.UNSET:
        return f"Nest it, with one plain value: `{values.nested(name)}`."
    siblings = merge.get(defaults, tuple(section))
    if isinstance(siblings, dict):
        for match in difflib.get_close_matches(last, siblings, cutoff=0.85):
            return f"Did you mean `{match}`?"
    return ""
