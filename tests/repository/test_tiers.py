"""Every test is in one tier, and the Makefile, .ci/run and the workflow run both tiers."""

import os
import re
import subprocess
import sys

import pytest
import yaml

from tests.support.marks import system
from tests.support.programs import ROOT

SAMPLE = """
import pytest
from tests.support.marks import core, long, system

def test_plain(): pass

@core
def test_core(): pass

@system
def test_system(): pass

@long
def test_long(): pass

@pytest.mark.needs("tshark")
def test_tshark(): pass
"""
SYSTEM_TESTS = {"unit system", "e2e plain", "e2e system", "e2e tshark"}


def make(*arguments):
    return subprocess.check_output(["make", *arguments], cwd=ROOT, env={"PATH": os.defpath}, text=True)


def jobs_of(target):
    return make("--dry-run", target).rpartition("'")[2].split()


@system
@pytest.mark.needs("tshark")
@pytest.mark.parametrize(
    ("tier", "long_tests", "expected"),
    [
        ("core", "", {"PASSED": {"unit plain", "unit core", "e2e core"}, "ERROR": {"unit tshark"}}),
        ("system", "", {"PASSED": SYSTEM_TESTS}),
        ("system", "1", {"PASSED": SYSTEM_TESTS | {"unit long", "e2e long"}}),
    ],
)
def test_the_folder_or_a_mark_decides_the_tier_and_other_tiers_are_not_reported(tmp_path, tier, long_tests, expected):
    for folder in ("unit", "e2e"):
        (tmp_path / "tests" / folder).mkdir(parents=True)
        (tmp_path / "tests" / folder / f"test_{folder}.py").write_text(SAMPLE)
    command = [sys.executable, "-m", "pytest", "-v", "-p", "tests.conftest", f"--tier={tier}"]
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "METALLB_LONG_TESTS": long_tests}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    outcomes = {}
    for folder, name, outcome in re.findall(r"(?m)^tests/(\w+)/\S+::test_(\w+) (\w+)", done.stdout):
        outcomes.setdefault(outcome, set()).add(f"{folder} {name}")
    assert outcomes == expected, done.stdout + done.stderr


@pytest.mark.parametrize(("target", "left_out"), [("test", {"cluster"}), ("test-system", set())])
def test_each_tier_collects_from_all_folders(target, left_out):
    folders = {file.relative_to(ROOT).parts[1] for file in (ROOT / "tests").rglob("test_*.py")}
    assert set(re.findall(r" tests/(\S+)", make("--dry-run", *jobs_of(target)))) == folders - left_out


def test_the_workflow_runs_the_jobs_of_both_tiers():
    workflow = yaml.safe_load((ROOT / ".github/workflows/test.yaml").read_text())
    assert set(workflow["jobs"]["test"]["strategy"]["matrix"]["target"]) == {
        *jobs_of("test"),
        "coverage",
        *jobs_of("test-system"),
    }


@pytest.mark.parametrize(
    ("arguments", "failing", "expected"),
    [
        ([], "", ["test", "coverage", "test-system"]),
        ([], "test", ["test"]),
        ([], "coverage", ["test", "coverage"]),
        ([], "test-system", ["test", "coverage", "test-system"]),
        (["all"], "", ["test-all"]),
    ],
)
def test_ci_runs_both_tiers_and_stops_at_the_first_failure(tmp_path, arguments, failing, expected):
    (tmp_path / "make").write_text(f'#!/bin/sh\necho "$1"; [ "$1" != "{failing}" ]')
    (tmp_path / "make").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.defpath}"}
    done = subprocess.run([ROOT / ".ci/run", *arguments], env=environment, capture_output=True, text=True, check=False)
    assert (done.stdout.split(), done.returncode) == (expected, 1 if failing else 0)
