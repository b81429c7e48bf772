"""A BFD process that keeps hanging, and is slow to exit, is always restarted."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from lab.waiting import until
from speaker.bfd import child as module
from speaker.bfd.child import BfdProcess
from speaker.bfd.messages import SessionSpec
from speaker.processes import child as children
from speaker.processes.child import Spawner
from tests.wires import Lines, at_work

pytestmark = pytest.mark.needs("root")


async def test_hung_process_is_restarted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RESPONSE_TIMEOUT_S", 0.5)
    monkeypatch.setattr(children, "EXIT_TIMEOUT_S", 0.0)  # As on a host so busy that a killed process has not exited by then.
    child = BfdProcess(Lines(), lambda _: None, Spawner(tmp_path, user=None))
    async with at_work(child.run()):
        child.want((SessionSpec(peer="127.0.0.2", local="127.0.0.1"),))
        former: set[int | None] = {None}
        for hung in range(3):
            await until(lambda: child.pid not in former, f"a process after {hung} that hung")
            assert child.pid is not None
            former.add(child.pid)
            os.kill(child.pid, signal.SIGSTOP)
        await until(lambda: child.restarts >= 3, "all are noticed")


async def test_a_process_that_never_gets_ready_is_started_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "READY_TIMEOUT_S", 0.0)
    child = BfdProcess(Lines(), lambda _: None, Spawner(tmp_path, user=None))
    async with at_work(child.run()):
        child.want((SessionSpec(peer="127.0.0.2", local="127.0.0.1"),))
        await until(lambda: child.restarts, "it is noticed")
        assert child.problem == "no response within 0 s"
