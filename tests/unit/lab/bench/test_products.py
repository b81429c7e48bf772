"""Finding MetalLB's binaries."""

from __future__ import annotations

from pathlib import Path

import pytest

from lab.bench.support.products import has_metallb, metallb_programs
from lab.paths import LabError


def put(folder: Path, *names: str) -> Path:
    folder.mkdir(parents=True)
    for name in names:
        (folder / name).touch(mode=0o755)
    return folder


def test_metallbs_programs_are_in_a_named_folder_or_in_that_of_the_newest_version(tmp_path: Path, monkeypatch) -> None:
    for version in ("v0.9.3", "v0.16.2", "v0.16.10"):
        put(tmp_path / version, "speaker", "controller")
    put(tmp_path / "v0.17.0", "speaker")
    monkeypatch.setenv("METALLB_BIN", str(tmp_path))
    assert metallb_programs() == tmp_path / "v0.16.10"
    monkeypatch.setenv("METALLB_BIN", str(tmp_path / "v0.9.3"))
    assert metallb_programs() == tmp_path / "v0.9.3"
    monkeypatch.delenv("METALLB_BIN")
    assert not has_metallb()


def test_missing_metallb_binaries_are_reported(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("METALLB_BIN", str(tmp_path))
    with pytest.raises(LabError, match=r"METALLB_BIN=.* has no speaker and controller binaries"):
        metallb_programs()
