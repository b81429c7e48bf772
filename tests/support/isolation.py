"""Pytest plugin that keeps every test off the host's network.

Each process that runs tests moves into a network namespace with only loopback before it imports them. Where that is denied, a
guard fails the tests that try to get out.
"""

from __future__ import annotations

import contextlib
import os
import sys
import tempfile
from collections.abc import Generator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

import pytest

from lab.network import guard
from lab.network.guard.sitecustomize import LOG_VARIABLE
from lab.network.isolation import isolate
from lab.network.setns import inside
from lab.runtime import private_home
from lab.supervision.lifecycle import PrerequisiteError


@dataclass
class _Process:
    host_namespace: str | None = None
    """Set if this process has left it."""
    refusals: IO[str] | None = None
    """Otherwise, the guard's log."""
    may_install: bool = True


PROCESS: Final = _Process()


@contextlib.contextmanager
def host_network() -> Iterator[None]:
    """Give the body, and the processes that it starts, the host's network. It must only download, and await nothing."""
    if not PROCESS.may_install:
        pytest.fail("only a test with the mark `installs` may use the host's network")
    if PROCESS.host_namespace:
        with inside(PROCESS.host_namespace):
            yield
    else:
        log = os.environ.pop(LOG_VARIABLE)
        try:
            yield
        finally:
            os.environ[LOG_VARIABLE] = log


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "installs: the test downloads packages, inside tests.support.isolation.host_network()")


def pytest_collectstart(collector: pytest.Collector) -> None:
    """The main process of pytest-xdist collects nothing, so each worker starts on the host's network and leaves it here."""
    if not isinstance(collector, pytest.Session):
        return
    PROCESS.host_namespace = isolate()
    if PROCESS.host_namespace is None:
        PROCESS.refusals = tempfile.NamedTemporaryFile("r")  # noqa: SIM115 - Closed by the next line's cleanup.
        collector.config.add_cleanup(PROCESS.refusals.close)
        guard.install(Path(PROCESS.refusals.name))
    else:
        private_home.make_reachable()


def pytest_collection_finish(session: pytest.Session) -> None:
    """Make the downloads that `make` has not made already."""
    if session.config.option.collectonly or not session.items:
        return
    from tests.support import downloads  # noqa: PLC0415 - It imports our code, and plugins are loaded before coverage starts.

    with host_network():
        for download in downloads.needed_by(session.items):
            try:
                download()
            except PrerequisiteError as error:  # This affects only the tests that need it.
                sys.stderr.write(f"{error}\n")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    PROCESS.may_install = item.get_closest_marker("installs") is not None


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail a test that the guard has stopped, even if it caught the exception."""
    report = yield
    attempts = set(PROCESS.refusals.read().splitlines()) if PROCESS.refusals else set()
    if attempts and report.passed:
        report.outcome = "failed"
        report.longrepr = f'the test tried to {", ".join(sorted(attempts))}; use loopback, or mark it needs("root")'
    return report
