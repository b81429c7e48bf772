"""The lab uses the machine's Go, and says what to do if that is missing or too old."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from lab.cluster import binaries, cni_build, go_toolchain
from lab.paths import PrerequisiteError


@pytest.fixture(autouse=True)
def machine_without_go(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    monkeypatch.setattr(go_toolchain, "USUAL_FOLDER", str(tmp_path / "usual"))


def install_go(folder: Path, version: str) -> Path:
    """Like a real Go beside a newer go.mod, it would switch to another toolchain if it were allowed to."""
    folder.mkdir()
    program = folder / "go"
    script = f'[ "$GOTOOLCHAIN" = local ] && echo "go version {version} linux/amd64" || echo "go version go9.9.9"'
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    return program


@pytest.mark.parametrize("version", ["go1.27.0", "go1.100.2", "devel go1.28-0a1b2c3d"])
def test_the_go_on_the_path_comes_first(tmp_path: Path, version: str) -> None:
    on_path = install_go(tmp_path / "path", version)
    install_go(tmp_path / "usual", "go1.27.5")
    assert go_toolchain.command() == on_path


def test_the_usual_folder_serves_if_sudo_leaves_only_the_distributions_go(tmp_path: Path) -> None:
    install_go(tmp_path / "path", "go1.19.8")
    usual = install_go(tmp_path / "usual", "go1.27.5")
    assert go_toolchain.command() == usual


def test_an_old_go_is_named_with_the_remedy(tmp_path: Path) -> None:
    old = install_go(tmp_path / "path", "go1.26.3")
    with pytest.raises(PrerequisiteError, match=rf"Go 1\.27 or newer is needed, but {old} is Go 1\.26\. Install it"):
        go_toolchain.command()
    assert not go_toolchain.is_installed()


def test_without_go_the_pod_network_is_not_built(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(binaries, "CONDA_FORGE", replace(binaries.CONDA_FORGE, cache=tmp_path / "empty-cache"))
    with pytest.raises(PrerequisiteError, match=r"flannel and kube-router: Go 1\.27 .* no working `go` .*go\.dev/doc/install"):
        cni_build.programs()


def test_the_module_requires_the_same_version() -> None:
    major, minor = go_toolchain.OLDEST
    assert f"\ngo {major}.{minor}.0\n" in (cni_build.MODULE / "go.mod").read_text()
