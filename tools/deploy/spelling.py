"""Refuses what make would pass over in silence: a misspelled variable, and a word that has lost its quotes."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Final

from tools.deploy.shell import DeployError
from tools.release.product import ROOT

FOR_OTHER_PROGRAMS: Final = re.compile(
    r"KUBECONFIG|PATH|HOME|TMPDIR|SHELL|LANG|\w*PYTHON\w*|\w+_(PROXY|proxy)|SOURCE_DATE_EPOCH|REGISTRY_AUTH_FILE|HELM_(?!NAMESPACE)\w+"
    r"|(AWS|AZURE|BUILDAH|BUILDKIT|BUILDX|CLOUDSDK|GOOGLE|REQUESTS|CONTAINER[DS]?|DOCKER|KIND|KUBEBUILDER|LC|METALLB|MINIKUBE|PIP|SSH|SSL|UV|XDG)_\w+"
)
"""The variables that are allowed on make's command line because make passes them on to the programs that we run."""
SYNONYMS: Final = {
    "DRY": "DRY_RUN",
    "CTX": "CONTEXT",
    "KUBECONTEXT": "CONTEXT",
    "KUBECTX": "CONTEXT",
    "HELMKUBECONTEXT": "CONTEXT",
    "VALUESFILE": "VALUES",
}
ORDINARY_WORDS: Final = frozenset({"CONTENT", "CTX", "VALUE"})  # Other programs may set these, so they are no typos.
CHANGE_THE_OUTCOME: Final = ("DRY_RUN", "CONTEXT", "VALUES", "POOL", "INGRESS", "IMAGE_ONLY")
"""The variables whose misspelling would silently deploy something else. Missing any other stops the run, or does no harm."""


def meant(name: str, known: Iterable[str]) -> str:
    """Return the known variable that a name is another spelling of; empty if there is none."""
    letters = re.sub(r"[-_]", "", name.upper())
    if letters in SYNONYMS:
        return SYNONYMS[letters]
    for variable in known:
        correct = variable.replace("_", "")
        is_close = abs(len(letters) - len(correct)) <= 1 and difflib.get_close_matches(letters, [correct], cutoff=0.83)
        if is_close and not letters[1:].startswith(correct):  # ZPOOL is another word.
            return variable
    return ""


def require_known(typed: Iterable[str], known: Collection[str]) -> None:
    """Raise DeployError for a variable on make's command line that nothing reads."""
    for name in typed:
        if name in known or FOR_OTHER_PROGRAMS.fullmatch(name):
            continue
        remedy = f"It takes {', '.join(known)}. Put a variable for another program before `make`."
        if variable := meant(name, known):
            remedy = f"Did you mean {variable}?"
        raise DeployError(f"make deploy has no variable {name}", remedy)


def require_targets(goals: Iterable[str], makefiles: Iterable[Path]) -> None:
    """Raise DeployError for a word on make's command line that is no target. make would complain only after deploying."""
    rules = "\n".join(file.read_text(encoding="utf-8") for file in (ROOT / "Makefile", *makefiles) if file.is_file())
    targets = re.findall(r"(?m)^([\w-]+):", rules)
    words = list(goals)
    later = words[words.index("deploy") :] if "deploy" in words else []
    for word in later:
        if word not in targets:
            raise DeployError(
                f"`{word}` is neither a variable nor a target",
                'Write variables like DRY_RUN=1, and quote a value with spaces: NODES="node1 node2".',
            )


def require_none_in(environment: Mapping[str, str], context: str) -> None:
    """Raise DeployError if the environment has a variable only under another spelling. `context` is the one in use."""
    for name, value in environment.items():
        variable = meant(name, CHANGE_THE_OUTCOME)
        if value in {"", "0"} or not variable or environment.get(variable) or name in ORDINARY_WORDS:
            continue
        if (variable, value) != ("CONTEXT", context):
            raise DeployError(f"{name} is set, but make deploy reads only {variable}", f"Set {variable}, or unset {name}.")
