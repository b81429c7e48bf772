"""Whatever kills or breaks a lab while it is set up, nothing of it is left: no namespace, process, mount, nft table or file.

The failures are injected by tests.e2e.dying at actions spread over the whole set-up; METALLB_LONG_TESTS=1 tries every action.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.faults import model as faults
from lab.faults.model import Delay, Freeze, Loss, OneWay
from lab.network import netns
from lab.network.topology import lab_id
from lab.supervision import control
from lab.supervision.cleanup import leftovers
from lab.waiting import WaitTimeoutError, wait_for
from tests.e2e.conftest import ROOT, Lab, a_lab
from tests.patience import PATIENCE_S

pytestmark = [pytest.mark.needs("root", "nft"), pytest.mark.timeout(1800 if os.environ.get("METALLB_LONG_TESTS") else 600)]

POINTS = {"kill": 10, "fail": 6}


@pytest.fixture
def doomed() -> Iterator[Lab]:
    made = a_lab("doomed")
    made.command("down")
    try:
        yield made
    finally:
        made.command("down")


def begin(lab: Lab, how: str, number: int) -> subprocess.Popen[str]:
    """The guardian of a lab that meets a failure at an action."""
    lab.paths.logs.mkdir(parents=True, exist_ok=True)
    words = [sys.executable, "-m", "tests.e2e.dying", how, str(number), str(lab.paths.root)]
    trace = lab.paths.supervisor_log.open("w", encoding="utf-8")
    with trace:
        return subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE, stderr=trace, text=True, start_new_session=True)


def actions(lab: Lab) -> list[str]:
    return re.findall(r"^action \d+: .*", lab.paths.supervisor_log.read_text(encoding="utf-8"), re.MULTILINE)


def set_up_actions(lab: Lab) -> int:
    """How many actions a set-up without failure takes."""
    process = begin(lab, "fail", 0)
    with process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        count = len(actions(lab))
        process.send_signal(signal.SIGTERM)
    assert process.returncode == 0
    assert leftovers(lab.paths) == []
    return count


def points(total: int, wanted: int) -> list[int]:
    """So many actions, spread evenly, the first and the last among them; all of them in the long form."""
    if os.environ.get("METALLB_LONG_TESTS"):
        return list(range(1, total + 1))
    return sorted({1 + round(index * (total - 1) / (wanted - 1)) for index in range(wanted)})


def outside() -> set[str]:
    """Tables that a lab has in its namespaces, and could leave on the host. All else is known by the lab's name or directory."""
    tables = subprocess.run(["nft", "list", "tables"], capture_output=True, text=True, check=True).stdout.splitlines()
    return {each for each in tables if each.split()[-1] in {faults.TABLE, "kube-proxy"}}


def left(lab: Lab) -> list[str]:
    """What is there of the lab, its logs and its lock apart, once it has had time to go."""

    def remains() -> list[str]:
        return [*leftovers(lab.paths), *(f"file {path}" for path in unknown(lab))]

    try:
        wait_for(lambda: not remains())
    except WaitTimeoutError:
        return remains()
    return []


def unknown(lab: Lab) -> list[Path]:
    """Files in the state directory that nobody said would stay."""
    return [path for path in lab.paths.root.iterdir() if path.name not in {"logs", "lock"}]


@pytest.mark.parametrize("how", ["kill", "fail"])
def test_a_failure_at_any_action_of_the_set_up_leaves_nothing(doomed: Lab, how: str) -> None:
    """Killed with SIGKILL, or an action that fails: the lab ends, and is gone without anybody asking for it."""
    total = set_up_actions(doomed)
    assert total > 2 * POINTS[how]
    before = outside()
    for number in points(total, POINTS[how]):
        process = begin(doomed, how, number)
        with process:
            assert process.stdout is not None
            came_up = process.stdout.readline() == "ready\n"
            if came_up:  # It could do without what failed, such as a directory that was there already.
                process.send_signal(signal.SIGTERM)
        seen = actions(doomed)
        assert len(seen) >= number, "a set-up had fewer actions than the one before"
        what = f"{how} at {seen[number - 1]}"
        assert left(doomed) == [], what
        assert outside() == before, what
        assert (how, came_up, process.returncode) in {("kill", False, 137), ("fail", False, 1), ("fail", True, 0)}, what


def test_a_lab_killed_with_faults_in_force_leaves_nothing(doomed: Lab) -> None:
    process = begin(doomed, "fail", 0)
    with process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        for fault in (Delay(10), Loss(5), OneWay("n1", "client"), Freeze("n1")):
            control.call(doomed.paths, "inject", fault=fault)
        state = doomed.paths.read_state()
        assert state is not None
        os.kill(state.pid, signal.SIGKILL)
    assert left(doomed) == []


def test_a_killed_guardian_ends_the_lab(doomed: Lab) -> None:
    process = begin(doomed, "fail", 0)
    with process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        process.kill()
    assert left(doomed) == []


def test_down_clears_what_is_left_when_everything_was_killed_at_once(doomed: Lab) -> None:
    total = set_up_actions(doomed)
    process = begin(doomed, "fail", 0)
    with process:
        deadline = time.monotonic() + PATIENCE_S
        while len(actions(doomed)) < total // 2:
            assert time.monotonic() < deadline
            time.sleep(0.005)  # wait_for() pauses for too long to hit this moment.
        os.killpg(process.pid, signal.SIGKILL)
    assert netns.existing(lab_id(doomed.paths.root))
    doomed.command("down")
    assert left(doomed) == []


def test_an_up_that_is_killed_leaves_a_lab_that_down_takes_away(doomed: Lab) -> None:
    """`up` is only a messenger: the lab it started goes on, or was never begun."""
    for seen in ("lock", "state.json"):
        words = [sys.executable, "-m", "lab", "--state", str(doomed.paths.root), "up", "--nodes", "1"]
        with subprocess.Popen(words, cwd=ROOT, stdout=subprocess.DEVNULL) as process:
            deadline = time.monotonic() + PATIENCE_S
            while not (doomed.paths.root / seen).exists():
                assert time.monotonic() < deadline
                time.sleep(0.002)  # wait_for() pauses for too long to hit this moment.
            process.kill()
        doomed.command("down")
        assert left(doomed) == []
