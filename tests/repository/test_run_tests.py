"""What `make test` prints and returns, with a real make and a real pytest on a small sample."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from tests.support.marks import system
from tests.support.programs import ROOT

pytestmark = system

MAKEFILE = f"""
good bad:
\t{shlex.quote(sys.executable)} -m pytest -p tests.conftest $(OPTIONS) test_$@.py
bad: OPTIONS := --numprocesses 1
a b c d:
\t@true
lint:
\t@echo unused import; false
"""
GOOD = """
import pytest

def test_passes(): pass

@pytest.mark.needs("no-such-program")
def test_needs(): pass
"""
BAD = """
import pytest

@pytest.fixture
def messy():
    yield
    assert False

def test_passes(): pass
def test_teardown(messy): pass
def test_both(messy): assert False
"""


@pytest.fixture
def run(tmp_path):
    for name, text in {"Makefile": MAKEFILE, "test_good.py": GOOD, "test_bad.py": BAD}.items():
        (tmp_path / name).write_text(text)

    def run(*targets, **variables):
        environment = {"PATH": os.defpath, "PYTHONPATH": str(ROOT), **variables}
        command = [sys.executable, "-m", "tools.run_tests", *targets]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout.splitlines()

    return run


def test_passing_run_prints_skips_and_totals(run):
    status, lines = run("--assume-old=a", "--note=There is more", "good")
    assert re.fullmatch(r"took \d+ min \d+ s", lines[-4])
    assert lines[-3:] == [
        "left out 1: needs no-such-program; apt-get install no-such-program",
        "There is more",
        "1 passed, 0 failed, 1 skipped",
    ]
    assert status == 0


def test_each_failure_counts_once_and_in_ci_a_missing_program_is_one(run):
    status, lines = run("good", "bad", "lint", METALLB_REQUIRE_CLUSTER="1")
    assert lines[-5:] == [
        "FAILED test_good.py::test_needs",
        "FAILED test_bad.py::test_teardown",
        "FAILED test_bad.py::test_both",
        "FAILED make lint",
        "2 passed, 4 failed, 0 skipped",
    ]
    assert "unused import" in lines
    assert status == 1


def test_a_fourth_part_starts_when_another_has_ended(run):
    status, lines = run(*"abcd")
    events = [line.split()[2] for line in lines if " started," in line or " ended:" in line]
    assert events[:4] == ["started,", "started,", "started,", "ended:"]
    assert (events.count("ended:"), status) == (4, 0)
