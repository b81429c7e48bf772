"""Builds the manifests with kustomize, and indexes their objects."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import yaml

from tools.release.product import ROOT

MANIFESTS = ROOT / "manifests"
Objects = dict[tuple[str, str, str], Any]


def by_name(documents: Iterable[Any]) -> Objects:
    return {(one["kind"], one["metadata"].get("namespace", ""), one["metadata"]["name"]): one for one in documents}


def built(folder: Path) -> Objects:
    text = subprocess.run(["kubectl", "kustomize", folder], capture_output=True, text=True, check=True).stdout
    return by_name(yaml.load_all(text, yaml.CSafeLoader))


def with_components(tmp_path: Path, *names: str) -> Objects:
    there = os.path.relpath(MANIFESTS, tmp_path.resolve())  # kustomize takes no absolute paths.
    wanted = {"resources": [there], "components": [f"{there}/components/{name}" for name in names]}
    (tmp_path / "kustomization.yaml").write_text(yaml.safe_dump(wanted))
    return built(tmp_path)
