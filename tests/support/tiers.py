"""Decides whether a test belongs to `make test` (the tier "core") or to `make test-system` ("system").

The test's folder decides, unless it has a mark of tests/support/marks.py. `pytest --tier=NAME` runs one tier.
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from tests.support.needs import debian_packages

CORE: Final = "core"
SYSTEM: Final = "system"
SYSTEM_FOLDERS: Final = (
    "tests/cluster/",
    "tests/e2e/",
    "tests/fuzz/",
    "tests/integration/",
    "tests/interop/",
    "tests/networks/",
    "tests/properties/",
    "tests/simulation/",
)
CORE_GROUPS: Final = ("demo", "bird", "tests")
"""The groups of tools/requirements/debian.txt that `make test` installs."""


@cache
def has_only_system_tests(file: Path, root: Path) -> bool:
    """Return whether a test file is in a system folder and never names the mark `core`. `make test` need not import it."""
    in_system_folder = any(file.is_relative_to(root / folder) for folder in SYSTEM_FOLDERS)
    return in_system_folder and not re.search(rf"\b{CORE}\b", file.read_text())


def tier_of(item: pytest.Item) -> str:
    """Return a test's tier. Long tests join the system tier once they are turned on."""
    if item.get_closest_marker("opt_in") or has_only_system_tests(item.path, item.config.rootpath):
        return SYSTEM
    if marker := item.get_closest_marker("tier"):
        return marker.args[0]
    return SYSTEM if item.nodeid.startswith(SYSTEM_FOLDERS) else CORE


def turned_off(item: pytest.Item) -> str:
    """Return how to turn on a test that runs only on request, or nothing if it is to run."""
    return next((marker.kwargs["reason"] for marker in item.iter_markers("opt_in") if not marker.args[0]), "")


def beyond_core(item: pytest.Function) -> list[str]:
    """Return what a test needs that `make test` does not set up."""
    packages = debian_packages()
    needs = (need for marker in item.iter_markers("needs") for need in marker.args)
    found = [need for need in needs if need in packages and packages[need].group not in CORE_GROUPS]
    found += [need for name in ("offered", "kernel") for marker in item.iter_markers(name) for need in marker.args]
    return [*found, "a cluster"] if "shared_cluster" in item.fixturenames else found
