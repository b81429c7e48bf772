"""A user's clone, in which tests type `make deploy`."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tools.release.product import ROOT

USERS_OWN = {"values.yaml", "build"}
FAILED = 2
"""The exit status of make, whatever that of its recipe."""


class Clone:
    """Links to a source tree, beside the user's own values, records and programs."""

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self.folder = folder
        self.values = folder / "values.yaml"
        (folder / "bin").mkdir(parents=True)
        # The tests may run under make, but a user's make is no sub-make.
        self.environment = {name: value for name, value in environment.items() if name not in {"MAKELEVEL", "MAKEFLAGS"}}
        self.environment["PATH"] = f"{folder}/bin:{environment['PATH']}"
        self.check_out(ROOT)

    def check_out(self, source: Path) -> None:
        for path in self.folder.iterdir():
            if path.is_symlink():
                path.unlink()
        for path in source.glob("[!.]*"):
            if path.name not in USERS_OWN:
                (self.folder / path.name).symlink_to(path)
        (self.folder / ".venv").symlink_to(sys.prefix)

    def add_program(self, name: str, script: str) -> None:
        program = self.folder / "bin" / name
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)

    def start(self, line: str) -> subprocess.Popen[str]:
        """Start a command line as a terminal does: in a process group that Ctrl-C can reach."""
        return subprocess.Popen(
            ["sh", "-c", line],
            cwd=self.folder,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509 - a background job ignores it
        )

    def shell(self, line: str, status: int = 0) -> str:
        with self.start(line) as process:
            printed, _ = process.communicate()
        print(f"$ {line}\n{printed}", flush=True)  # noqa: T201 - the transcript, for a failure
        assert process.returncode == status, printed
        return printed

    def deploy(self, variables: str, status: int = 0) -> str:
        return self.shell(command(variables), status)


def command(variables: str) -> str:
    return f"make --assume-old=set-up-python deploy {variables}"
