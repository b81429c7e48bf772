"""Creates and removes the cgroups in which the kubelets of a real cluster put their Pods, on cgroup v1 and v2."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final

_ROOT: Final = Path("/sys/fs/cgroup")
_KUBELET_CONTROLLERS: Final = {"cpu", "cpuset", "hugetlb", "memory", "pids"}


def _hierarchies() -> list[Path]:
    """Return the single hierarchy of v2, or one per controller of v1."""
    if (_ROOT / "cgroup.controllers").exists():
        return [_ROOT]
    return sorted({file.parent.resolve() for file in _ROOT.glob("*/cgroup.procs")})


def unified() -> Path:
    """Return the hierarchy of v2. A host with v1 may mount it beside the others, or lack it."""
    if (_ROOT / "cgroup.controllers").exists():
        return _ROOT
    return _ROOT / "unified"


def create(name: str) -> None:
    """Create a cgroup such as `lab/n1`, and its parents.

    Raises:
        OSError: the cgroup file system is read-only, or does not delegate its controllers.
    """
    for hierarchy in _hierarchies():
        parent = hierarchy
        for part in Path(name).parts:
            child = parent / part
            if hierarchy == _ROOT:
                controllers = _KUBELET_CONTROLLERS.intersection((parent / "cgroup.controllers").read_text().split())
                (parent / "cgroup.subtree_control").write_text(" ".join(f"+{each}" for each in controllers))
            child.mkdir(exist_ok=True)
            if hierarchy.name == "cpuset":  # A v1 cpuset starts without CPUs.
                for setting in ("cpuset.cpus", "cpuset.mems"):
                    (child / setting).write_text((parent / setting).read_text())
            parent = child


def existing(name: str) -> list[Path]:
    """Return the directories of a cgroup."""
    return [hierarchy / name for hierarchy in _hierarchies() if (hierarchy / name).is_dir()]


def give_cpu_shares(name: str, count: int) -> None:
    """Let a cgroup weigh as much as `count` others when the CPUs are busy."""
    for directory in existing(name):
        for setting, default in (("cpu.shares", 1024), ("cpu.weight", 100)):
            if (directory / setting).exists():
                (directory / setting).write_text(str(count * default))


def processes(name: str) -> set[int]:
    """Return the process ids in a cgroup."""
    return {int(pid) for directory in existing(name) for pid in (directory / "cgroup.procs").read_text().split()}


def remove(name: str) -> None:
    """Remove a cgroup and its descendants; their processes must have ended."""
    for top in existing(name):
        for directory, _, _ in os.walk(top, topdown=False):
            with contextlib.suppress(OSError):
                Path(directory).rmdir()
