"""Runs the console blocks of pages in docs/ as a reader would type them: in one shell, in order, and checks every answer."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from lab.clients.kubectl import GO_ENV
from lab.waiting import WaitTimeoutError, wait_for

ROOT = Path(__file__).parents[2]
MARK = "----8<----"
COMMAND_LIMIT_S = 60
LOOKS = re.compile(r"^kubectl [^|]*\b(?:get|describe) [^|]*$|routers show$| ip route show ")
STATUS = re.compile(r"  # status (\d+)$")
AGE = re.compile(r"(\d+[smh])+")
NEWER = re.compile(r"^## .*kubectl 1\.(\d+) or newer", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Step:
    """A command, and the output that the page shows. `...` stands for any text, any blanks for others, and an age for another one."""

    command: str
    promised: str
    since: int = 0
    """kubectl's minor version that brought the command."""

    @property
    def status(self) -> str:
        """The exit status according to the page: 0, unless a comment gives another."""
        found = STATUS.search(self.command)
        return found[1] if found else "0"

    def kept_by(self, printed: str) -> bool:
        pattern = ".*".join(r"\s+".join(map(_word, part.split())) for part in self.promised.split("..."))
        return re.search(rf"\A\s*{pattern}\s*\Z", printed, re.DOTALL) is not None


def _word(text: str) -> str:
    """The pattern of a word of an output."""
    return r"(\d+[smh])+" if AGE.fullmatch(text) else re.escape(text)


def steps(page: str) -> list[Step]:
    """The commands of a page, in order."""
    found = []
    for section in re.split(r"^(?=## )", page, flags=re.MULTILINE):
        newer = NEWER.match(section)
        for block in re.findall(r"^```console\n(.*?)^```", section, re.DOTALL | re.MULTILINE):
            for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
                command, _, promised = part.partition("\n")
                found.append(Step(command, promised.strip(), int(newer[1]) if newer else 0))
    return found


def run(todo: Sequence[Step], home: Path, *, limit_s: float) -> None:
    """Run the steps with a lab and a home directory below `home`, and compare every answer with the page.

    A command that only reads is repeated for a while, as a reader would do if the answer came too early.
    """
    own = {"METALLB_LAB": str(home / "lab"), "HOME": str(home), "PYTHONUNBUFFERED": "1"} | GO_ENV
    environment = dict(os.environ) | own
    shell = subprocess.Popen(
        ["bash"], cwd=ROOT, env=environment, text=True, start_new_session=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip
    limit = threading.Timer(limit_s, os.killpg, (shell.pid, signal.SIGKILL))
    limit.start()
    try:
        with shell:
            _typed(shell, f'kubectl() {{ timeout {COMMAND_LIMIT_S} env kubectl "$@"; }}')
            for step in todo:
                text, status = _outcome(shell, step)
                assert status == step.status, f"$ {step.command}\nstatus {status}\n{text}"
                assert step.kept_by(text), f"$ {step.command}\npromised: {step.promised}\nprinted: {text}"
    finally:
        limit.cancel()
        subprocess.run([sys.executable, "-m", "lab", "down"], cwd=ROOT, env=environment, check=False)


def _outcome(shell: subprocess.Popen[str], step: Step) -> tuple[str, str]:
    """What a step printed, and its exit status. A command that only looks is repeated until it prints what is promised."""
    text = status = ""

    def done() -> bool:
        nonlocal text, status
        text, status = _typed(shell, step.command)
        return not LOOKS.search(step.command) or bool(step.kept_by(text))

    with suppress(WaitTimeoutError):  # The caller shows the difference.
        wait_for(done)
    return text, status


def _typed(shell: subprocess.Popen[str], command: str) -> tuple[str, str]:
    """What a command printed, and its exit status."""
    assert shell.stdin
    assert shell.stdout
    shell.stdin.write(f"{command}\nprintf '\\n{MARK}%s\\n' $?\n")
    shell.stdin.flush()
    printed: list[str] = []
    for line in shell.stdout:
        if line.startswith(MARK):
            return "".join(printed), line.removeprefix(MARK).strip()
        printed.append(line)
    raise AssertionError(f"$ {command}\nthe time was up, or the shell ended, after: {''.join(printed)}")
