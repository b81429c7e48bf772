"""What happens to the tests of a shared lab or cluster when one of them fails, or when it cannot start."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.marks import system

pytestmark = system

ROOT = Path(__file__).parents[2]

TESTS = """
import pytest

@pytest.fixture(scope="session")
def lab(): return []

@pytest.fixture(scope="module")
def product(lab): lab.append("installed")

def test_passes(lab, product): lab.append("used")
def test_shares(lab, product): assert lab == ["installed", "used"]
def test_fails(lab, product): assert False
def test_starts_again(lab, product): assert lab == ["installed"]
"""
GUEST_TESTS = """
import pytest

pytestmark = pytest.mark.kernel("bond")

def test_first(): pass
def test_second(): pass
"""


def test_the_test_after_a_failure_gets_a_new_lab(tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", f"--rootdir={tmp_path}", tmp_path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "1 failed, 3 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize(("required", "outcome"), [("", "2 skipped"), ("1", "2 failed")])
@pytest.mark.needs("root", "qemu-system-x86_64")
@pytest.mark.offered("Debian on amd64")
def test_a_guest_that_cannot_boot_skips_except_in_ci(tmp_path: Path, required: str, outcome: str) -> None:
    for program in ("ip", "qemu-system-x86_64"):  # Without `ip`, no kernel seems to have bonds.
        (tmp_path / program).write_text("#!/bin/sh\necho out of memory; exit 1")
        (tmp_path / program).chmod(0o755)
    (tmp_path / "test_sample.py").write_text(GUEST_TESTS)
    command = [sys.executable, "-m", "pytest", "-rs", "-p", "tests.support.guest_kernel", f"--rootdir={tmp_path}", tmp_path]
    environment = os.environ | {"METALLB_REQUIRE_CLUSTER": required, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert outcome in done.stdout, done.stdout + done.stderr
    assert "the guest kernel did not boot: out of memory" in done.stdout


@pytest.mark.needs("root")
@pytest.mark.parametrize(("required", "outcome"), [("", "2 skipped"), ("1", "2 errors")])
def test_a_machine_that_cannot_run_kubernetes_skips_except_in_ci(required: str, outcome: str) -> None:
    unprivileged = ["setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin"]
    command = [*unprivileged, sys.executable, "-m", "pytest", "-q", "-rs", "tests/cluster/test_lab_commands.py"]
    environment = os.environ | {"METALLB_REQUIRE_CLUSTER": required, "METALLB_CLUSTER": "", "METALLB_LONG_TESTS": "1"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert outcome in done.stdout, done.stdout + done.stderr
    assert "the lab needs network namespaces" in done.stdout
