"""Puts any checkout, or MetalLB, into a lab, so that releases can be measured side by side."""

from __future__ import annotations

import argparse
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from config import yaml_text
from lab.bench.support import products
from lab.harness.stage import Stage
from lab.paths import REPO_ROOT
from lab.waiting import until

METALLB: Final = "MetalLB"
_WORKLOADS: Final = frozenset({"DaemonSet", "Deployment"})
_LASTING: Final = frozenset({"CustomResourceDefinition", "Namespace"})
"""The kinds that stay between installs: deleting them would take long, and would delete the pools too."""


@dataclass(frozen=True, slots=True)
class Install:
    """`kind` is "default" or METALLB. `folder` is a checkout, or has MetalLB's programs."""

    kind: str
    folder: Path

    def __str__(self) -> str:
        return f"{self.kind} ({self.folder.name})"


def checkout(text: str) -> Path:
    """Parse an argument that names a checkout."""
    folder = Path(text).resolve()
    if not (folder / ".venv/bin/python").exists():
        raise argparse.ArgumentTypeError(f"{folder} has no .venv; name a checkout of metallb-py, and run `make` there first")
    return folder


def add_checkouts_option(parser: argparse.ArgumentParser) -> None:
    """Let the user choose whose daemons run."""
    explanation = "run the daemons and manifests of these checkouts"
    parser.add_argument("--checkouts", nargs="+", type=checkout, default=[REPO_ROOT], metavar="DIR", help=explanation)


def installs_of(kind: str, checkouts: Sequence[Path]) -> list[Install]:
    """Return an install for each checkout. Of MetalLB there is one, if METALLB_BIN is set."""
    if kind != METALLB:
        return [Install(kind, folder) for folder in checkouts]
    return [Install(kind, products.metallb_programs())] if products.has_metallb() else []


@asynccontextmanager
async def installed(stage: Stage, install: Install, nodes: Sequence[str]) -> AsyncIterator[None]:
    """Run the controller, and speakers on these nodes only, within the context. Afterwards the lab can take another install."""
    documents = _manifests(stage, install)
    for document in documents:
        if document["kind"] == "DaemonSet":
            term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": list(nodes)}]}
            affinity = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
            document["spec"]["template"]["spec"]["affinity"] = {"nodeAffinity": affinity}
    lasting = [document for document in documents if document["kind"] in _LASTING]
    removable = [document for document in documents if document["kind"] not in _LASTING]
    stage.user.apply_documents(lasting)
    stream = "\n".join(map(json.dumps, removable))
    stage.user.run("create", "--filename=-", "--validate=false", stdin=stream)
    await stage.until_speakers_ready()
    yield
    stage.user.delete_documents(document for document in removable if document["kind"] in _WORKLOADS)
    await until(lambda: not stage.pods("speaker-") and not stage.pods("controller-"), f"the Pods of {install} to end")
    stage.user.run("delete", "--filename=-", "--ignore-not-found", "--wait=false", stdin=stream)


def _manifests(stage: Stage, install: Install) -> list[dict[str, Any]]:
    if install.kind == METALLB:
        return products.metallb_in_lab()
    manifests = stage.user.run("kustomize", str(install.folder / "manifests"))
    documents: list[dict[str, Any]] = list(yaml_text.load_all(manifests))
    entry = [str(install.folder / ".venv/bin/python"), "-IS", str(install.folder / "lbctl/entry.py")]
    script = f"import os, sys; os.execv({entry[0]!r}, {entry!r} + sys.argv[1:])"
    for document in documents:
        if document["kind"] in _WORKLOADS:
            for container in document["spec"]["template"]["spec"]["containers"]:
                container["command"] = ["python3", "-c", script]
    return documents
