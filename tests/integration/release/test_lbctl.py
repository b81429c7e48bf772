"""lbctl as one file, run by a Python that has no packages."""

from __future__ import annotations

import io
import platform
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.isolation import host_network
from tests.support.marks import LONG
from tools.release import lbctl
from tools.release.product import ROOT

pytestmark = pytest.mark.installs


@pytest.fixture(scope="module")
def zipapp() -> bytes:
    """Each system and version of Python costs a download, so only the long form has all."""
    with pytest.MonkeyPatch.context() as patch:
        if not LONG:
            systems = ("linux-x86_64", f"linux-{platform.machine()}")
            patch.setattr(lbctl, "SYSTEMS", {name: lbctl.SYSTEMS[name] for name in systems})
            patch.setattr(lbctl, "PYTHONS", [f"3.{sys.version_info.minor}"])
        with host_network():
            return lbctl.lbctl(ROOT / "build" / "lbctl")


def test_lbctl_runs_with_only_python_installed(zipapp: bytes, tmp_path: Path) -> None:
    file = tmp_path / "lbctl"
    file.write_bytes(zipapp)
    broken = tmp_path / "broken.yaml"
    broken.write_text((ROOT / "docs/examples/pools.yaml").read_text().replace("addresses:", "adresses:", 1))
    python = Path(sys.base_prefix) / "bin" / f"python3.{sys.version_info.minor}"
    environment = {"HOME": str(tmp_path), "METALLB_LAB": str(tmp_path / "none")}
    statuses = []
    for wanted in (ROOT / "docs/examples/pools.yaml", broken):
        done = subprocess.run(
            [python, "-S", file, "check", wanted], env=environment, capture_output=True, text=True, check=False
        )
        statuses.append((done.returncode, "object" in done.stdout + done.stderr))
    assert statuses == [(0, True), (1, True)]
    for verb in ("status", "pools"):  # They load all that any verb loads.
        command = [python, "-S", file, verb, "--server", "https://127.0.0.1:1"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert (done.returncode, "cannot connect" in done.stderr, done.stdout) == (2, True, ""), done.stderr
    assert len(list((tmp_path / ".cache" / "lbctl").iterdir())) == 1


def test_a_python_without_a_bundled_msgspec_gets_the_remedy_and_no_traceback(zipapp: bytes, tmp_path: Path) -> None:
    file = tmp_path / "lbctl"
    with zipfile.ZipFile(io.BytesIO(zipapp)) as whole, zipfile.ZipFile(file, "w") as stripped:
        assert any(f"-linux-x86_64-3.{sys.version_info.minor}/" in name for name in whole.namelist())
        for name in whole.namelist():
            if not name.startswith("native/"):
                stripped.writestr(name, whole.read(name))
    done = subprocess.run([sys.executable, "-IS", file, "check", "pools.yaml"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert "pip install msgspec" in done.stderr
