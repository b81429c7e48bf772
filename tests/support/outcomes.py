"""Pytest hooks that report each test to tools/run_tests.py as soon as its outcome is known."""

import json
from pathlib import Path

import pytest


class Outcomes:
    def __init__(self, file: Path, config: pytest.Config) -> None:
        self._file, self._config = file, config

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._append(report)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" or not report.passed:
            self._append(report)
        if report.failed:  # Pytest's own report comes only when all tests have run.
            self._config.get_terminal_writer().line(f"\nFAILED {report.nodeid}\n{report.longreprtext[-2000:]}")

    def _append(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        reason = ""
        if report.skipped:
            reason = "expected to fail" if hasattr(report, "wasxfail") else report.longrepr[2].removeprefix("Skipped: ")
        with self._file.open("a") as file:
            print(json.dumps([report.nodeid, report.outcome, reason]), file=file)
