"""A chart that stands in for MetalLB's, for the tests of a migration with Helm."""

from __future__ import annotations

import shutil
from pathlib import Path

from lab.cluster.handle import MANIFESTS


def stand_in(directory: Path) -> Path:
    chart = shutil.copytree(Path(__file__).with_name("metallb-chart"), directory / "metallb")
    shutil.copytree(MANIFESTS / "crds", chart / "templates" / "crds")
    return chart
