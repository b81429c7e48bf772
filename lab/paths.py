"""The layout of a lab's state directory, by default .lab in the checkout."""

from __future__ import annotations

import fcntl
import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

REPO_ROOT: Final = Path(__file__).resolve().parent.parent
FILES: Final = Path(__file__).resolve().parent / "files"
"""The manifests that the lab applies: symlinks in a checkout, copies in an installed package."""
STATE_ENV: Final = "METALLB_LAB"
IS_CHECKOUT: Final = (REPO_ROOT / "pyproject.toml").exists()
LAB_COMMAND: Final = f"{shlex.quote(os.path.relpath(sys.executable))} -m lab" if IS_CHECKOUT else "metallb-py-lab"
"""How to invoke the lab from the current directory, for use in messages."""


class LabError(RuntimeError):
    """A lab operation failed; the message gives the reason and the remedy."""


class PrerequisiteError(RuntimeError):
    """The host lacks a prerequisite; the message says how to get it."""


class State(msgspec.Struct, frozen=True, kw_only=True):
    """Lets other processes find a running lab. Process `guardian` cleans up after process `pid`."""

    lab_id: str
    pid: int
    guardian: int
    nodes: int
    network: str
    containers: bool = False
    """Whether Pods run in containerd rather than as plain processes."""
    cni: str = "bridge"


@dataclass(frozen=True, slots=True)
class Paths:
    """The files of one lab."""

    root: Path

    @property
    def logs(self) -> Path:
        """The logs: one file for every container, one for every Kubernetes component, one for the supervisor."""
        return self.root / "logs"

    @property
    def api(self) -> Path:
        """The administrator's kubeconfig, programs and caches."""
        return self.root / "api"

    @property
    def pods(self) -> Path:
        """A directory for every Pod, by uid."""
        return self.root / "pods"

    @property
    def hosts(self) -> Path:
        """The disk of every host, by name."""
        return self.root / "hosts"

    @property
    def binaries(self) -> Path:
        """A link to the directory with the Kubernetes programs."""
        return self.api / "bin"

    @property
    def kubeconfig(self) -> Path:
        """The administrator's kubeconfig."""
        return self.api / "kubeconfig"

    @property
    def export_command(self) -> str:
        """The shell command after which kubectl works with this lab."""
        kubeconfig = shlex.quote(str(self.kubeconfig))
        binaries = shlex.quote(str(self.binaries))
        return f"export KUBECONFIG={kubeconfig} PATH={binaries}:$PATH"

    @property
    def state(self) -> Path:
        """A State as JSON while a lab is up."""
        return self.root / "state.json"

    @property
    def supervisor_log(self) -> Path:
        """The supervisor's log."""
        return self.logs / "supervisor.log"

    def read_state(self) -> State | None:
        """Return the State of the running supervisor, or of one that was killed."""
        try:
            return msgspec.json.decode(self.state.read_bytes(), type=State)
        except FileNotFoundError, msgspec.DecodeError:
            return None

    @property
    def control(self) -> Path:
        """The supervisor's socket."""
        return self.root / "control.sock"

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Hold the lock of this directory: only its holder builds, runs or removes the lab.

        Raises:
            LabError: another process holds it.
        """
        self.root.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(self.root / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                state = self.read_state()
                who = f" (supervisor process {state.pid})" if state else ""
                raise LabError(f"a lab is already up in {self.root}{who}; stop it with: {LAB_COMMAND} down") from None
            yield
        finally:
            os.close(descriptor)


def paths(given: str | None) -> Paths:
    """Return the state directory: --state, else METALLB_LAB, else .lab in the checkout or the current directory."""
    usual = REPO_ROOT if IS_CHECKOUT else Path.cwd()
    return Paths(Path(given or os.environ.get(STATE_ENV) or usual / ".lab").resolve())
