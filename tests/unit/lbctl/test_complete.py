"""Shell completion, also through a real bash."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from lbctl.__main__ import main
from lbctl.commands import SUBCOMMANDS, complete


@pytest.fixture(autouse=True)
def nowhere(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "none"))


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("ex", ["explain"]),
        ("explain LB01", [f"LB01{number}" for number in range(10)]),
        ("explain --con", ["--context"]),
        ("check --out", ["--output"]),
        ("status -o j", ["json"]),
        ("maintenance st", ["start", "stop"]),
        ("what-if --context x n", ["node"]),
        ("what-if node n1 d", ["down", "drained"]),
        ("completion ", ["bash", "zsh", "fish", "kubectl"]),
        ("migrate ", ["convert", "plan", "save"]),
        ("migrate plan --kubec", ["--kubeconfig"]),
        ("", list(SUBCOMMANDS)),
        ("check ", []),
        ("--context prod ex", ["explain"]),
        ("--context status maintenance st", ["start", "stop"]),
        ("-o json what-if node n1 d", ["down", "drained"]),
        ("--context prod migrate plan --kubec", ["--kubeconfig"]),
        ("--context prod migrate ", ["convert", "plan", "save"]),
        ("--con", ["--context"]),
        ("-o j", ["json"]),
    ],
)
def test_words_are_completed(line: str, found: list[str]) -> None:
    assert complete.candidates(line.split(" ")) == found


def test_flags_of_every_subcommand_complete() -> None:
    assert all("--help" in complete.candidates([verb, "--h"]) for verb in SUBCOMMANDS)


@pytest.mark.parametrize("typed", ["lbctl what-if node n1 d", "lbctl --context prod what-if node n1 d"])
def test_bash_completes(typed: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["completion", "bash"]) == 0
    script = tmp_path / "load"
    script.write_text(capsys.readouterr().out)
    program = tmp_path / "lbctl"
    program.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m lbctl "$@"\n')
    program.chmod(0o755)
    line = f'. {script}; COMP_LINE="{typed}"; COMP_POINT={len(typed)}; _python_argcomplete lbctl; echo "${{COMPREPLY[*]}}"'
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    bash = shutil.which("bash")
    assert bash is not None
    done = subprocess.run([bash, "-c", line], env=environment, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["down", "drained"]
