"""Checks that the public modules, functions and classes of earlier releases still import.

`python -m tools.release.names` lists those that do not. With a commit, it first adds the names of that release's wheel to
released_names.json, so the check itself needs no git history.

It really imports each name. A static comparison such as griffe's cannot see the aliases of metallb_py/old_names.
"""

from __future__ import annotations

import argparse
import ast
import importlib
import io
import json
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Collection, Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import msgspec

from metallb_py import old_names
from tools.release.product import ROOT

RELEASED: Final = Path(__file__).with_name("released_names.json")
REMOVED: Final = Path(__file__).with_name("removed_names.toml")


class Released(msgspec.Struct):
    """The content of RELEASED."""

    versions: list[str]
    modules: dict[str, str]
    """The functions and classes of each module, separated by spaces."""


def read_released() -> Released:
    """Return the names of all recorded releases."""
    return msgspec.json.decode(RELEASED.read_bytes(), type=Released)


def read_removed() -> set[str]:
    """Return the modules and the `module:name`s whose code is gone."""
    names = set()
    for entry in tomllib.loads(REMOVED.read_text(encoding="utf-8"))["removed"]:
        if not entry.get("reason"):
            sys.exit(f"{REMOVED.name}: add a reason to the entry of {entry['names']}")
        names.update(entry["names"])
    return names


def problems(modules: Mapping[str, str], removed: Collection[str]) -> Iterator[str]:
    """Yield a message for each name that is lost without a reason, and for each that is wrongly listed as removed."""
    lost: set[str] = set()
    for module, names in modules.items():
        lost.update(_lost_names(module, names.split()))
    for name in sorted(lost.difference(removed)):
        yield f"{name} no longer imports: add it to metallb_py/old_names/table.py, or to {REMOVED.name} if its code is gone"
    for name in sorted(set(removed) - lost):
        yield f"{name} is no lost name of a release: delete it from {REMOVED.name}"


def _lost_names(module: str, names: Collection[str]) -> list[str]:
    try:
        spec = find_spec(module)
    except ModuleNotFoundError:
        spec = None
    if spec is None:
        return [module]
    if not names:  # It may be a script, which an import would run.
        return []
    imported = importlib.import_module(module)
    return [f"{module}:{name}" for name in names if not hasattr(imported, name)]


def record(commit: str) -> None:
    """Add the names of a release to RELEASED."""
    project = tomllib.loads(_git("show", f"{commit}:pyproject.toml").decode())
    released = read_released()
    for module, source in _sources(commit, _wheel_paths(project["tool"])):
        names = set(released.modules.get(module, "").split())
        names.update(_public_definitions(source))
        released.modules[module] = " ".join(sorted(names))
    version = project["project"]["version"]
    if version not in released.versions:
        released.versions.append(version)
    RELEASED.write_text(json.dumps(msgspec.to_builtins(released), indent=1, sort_keys=True) + "\n", encoding="utf-8")


def _wheel_paths(tools: Mapping[str, Any]) -> list[str]:
    """Return the git pathspecs of what a wheel contains, from the `tool` table of its pyproject.toml."""
    if "setuptools" in tools:  # Up to 0.10.0.
        return [pattern.removesuffix("*") for pattern in tools["setuptools"]["packages"]["find"]["include"]]
    wheel = tools["hatch"]["build"]["targets"]["wheel"]
    left_out = [f":!{pattern.removeprefix('/')}" for pattern in wheel["exclude"]]
    return [*wheel["packages"], *left_out]


def _sources(commit: str, paths: Collection[str]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the source of each module under these paths of a commit."""
    content = _git("archive", commit, "--", *paths)
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        for member in archive:
            file = archive.extractfile(member) if member.isfile() else None
            if file is not None and member.name.endswith(".py"):
                path = member.name.removesuffix(".py").removesuffix("/__init__")
                yield path.replace("/", "."), file.read()


def _public_definitions(source: bytes) -> Iterator[str]:
    for node in ast.parse(source).body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) and not node.name.startswith("_"):
            yield node.name


def _git(*arguments: str) -> bytes:
    result = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False)
    if result.returncode:
        sys.exit(f"git {arguments[0]}: {result.stderr.decode().strip()}")
    return result.stdout


def main() -> int:
    """Return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tools.release.names", description=__doc__)
    parser.add_argument("commit", nargs="?", help="a release whose names to record")
    commit = parser.parse_args().commit
    if commit:
        record(commit)
    old_names.install()
    messages = list(problems(read_released().modules, read_removed()))
    for message in messages:
        print(message)
    return 1 if messages else 0


if __name__ == "__main__":
    sys.exit(main())
