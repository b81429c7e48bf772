"""Starts and stops a lab: checks the host, runs the supervisor in the background and cleans up after a killed one.

The lock in the state directory shows whether a lab is running, and the State file describes it.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network
from pathlib import Path
from typing import Final

from lab.network import namespaces, topology
from lab.network.topology import Topology
from lab.paths import LAB_COMMAND, REPO_ROOT, LabError, Paths, State
from lab.paths import PrerequisiteError as PrerequisiteError  # noqa: PLC0414 - Exported.
from lab.runtime.images import NGINX
from lab.runtime.processes import BASE_PATH
from lab.supervision import cleanup
from lab.waiting import WaitTimeoutError, wait_for

STOP_TIMEOUT_S: Final = 20.0
CLEANUP_TIMEOUT_S: Final = 180.0
"""Deleting the hosts' disks is slow on a busy machine, above all with images on them."""
_PROGRAMS: Final = {
    "nsenter": "util-linux",
    "setsid": "util-linux",
    "unshare": "util-linux",
    "setpriv": "util-linux",
    "ip": "iproute2",
    "nft": "nftables",
    NGINX: "nginx-light",
    "curl": "curl",
}
_CONNTRACK_RULE: Final = "add table ip probe; add chain ip probe probe; add rule ip probe probe ct state new"
"""Makes the kernel load nf_conntrack. A host without a firewall has not done so, and kube-proxy exits without its sysctls."""


def check_host(identity: str) -> None:
    """Check whether a lab of that identity can run here.

    Raises:
        PrerequisiteError: it cannot.
    """
    if sys.platform != "linux" or not Path("/proc/self/ns/net").exists():
        raise PrerequisiteError("the lab needs a Linux kernel with network namespace support")
    if os.geteuid() != 0:
        raise PrerequisiteError("the lab needs root to create network namespaces; run it as root, for example with sudo")
    try:
        namespaces.create(probe := f"{identity}-probe-{os.getpid()}")
        namespaces.remove(probe)
        namespaces.remove_directory()
    except OSError as error:
        raise PrerequisiteError(
            f"the lab needs network namespaces, but root cannot create one on this host ({error.strerror or error}); "
            "run it in a VM, on bare metal or in a privileged container"
        ) from None
    check_programs(_PROGRAMS)
    command = ["unshare", "--net", "nft", _CONNTRACK_RULE]
    done = subprocess.run(command, env={"PATH": BASE_PATH}, capture_output=True, text=True, check=False)
    if done.returncode:
        raise PrerequisiteError(f"the lab needs a kernel with nftables and connection tracking: {done.stderr.strip()}")


def check_programs(packages: Mapping[str, str]) -> None:
    """Raise PrerequisiteError, naming its Debian package, for a program that is not installed."""
    for program, package in packages.items():
        if shutil.which(program, path=BASE_PATH) is None:
            raise PrerequisiteError(f"the lab needs {program}; install it with: apt-get install {package}")


def start_supervisor(paths: Paths, module: str, flags: Sequence[str]) -> None:
    """Run a module's `supervise` subcommand in the background, and return when it is ready.

    Raises:
        LabError: a lab is already running, or this one failed to start and was cleaned up.
    """
    left = paths.read_state()
    if left is not None and not _is_supervisor(left.pid):  # It was killed a moment ago, and its guardian is cleaning up.
        _wait_ended(left)
    with paths.lock():
        shutil.rmtree(paths.logs, ignore_errors=True)
        paths.logs.mkdir(parents=True)
    # setsid --fork detaches the supervisor, so that we need not reap it.
    command = ["setsid", "--fork", sys.executable, "-m", module, "--state", str(paths.root), "supervise", *flags]
    with paths.supervisor_log.open("ab") as log:
        process = subprocess.Popen(command, cwd=REPO_ROOT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)
    with process:
        assert process.stdout is not None
        try:
            line = process.stdout.readline().decode().strip()
        except KeyboardInterrupt:
            down(paths)
            raise
    if line != "ready":
        if (left := paths.read_state()) is not None:
            _wait_ended(left)
        with contextlib.suppress(LabError), paths.lock():  # It may have been killed before it could clean up.
            cleanup.clear(paths, topology.lab_id(paths.root))
        raise LabError(line or f"the lab failed to start; see {paths.supervisor_log}")


def down(paths: Paths) -> bool:
    """Remove the lab, and the remains of a killed one; return whether one was running.

    Raises:
        LabError: it could not be stopped.
    """
    if not paths.root.exists():
        return False
    running = _is_locked(paths)
    if running:
        state = _state_of_lock_holder(paths)
        limit_s = CLEANUP_TIMEOUT_S if state and state.containers else STOP_TIMEOUT_S
        if state is not None and _is_supervisor(state.pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(state.pid, signal.SIGTERM)
        if not _wait_unlocked(paths, limit_s):
            _kill_supervisor(paths)
        if state is not None:
            _wait_ended(state)
    with paths.lock():
        cleanup.clear(paths, topology.lab_id(paths.root))
    return running


def _state_of_lock_holder(paths: Paths) -> State | None:
    """Return the State, which a supervisor writes a moment after it took the lock."""
    with contextlib.suppress(WaitTimeoutError):
        wait_for(lambda: paths.read_state() or not _is_locked(paths), timeout_s=STOP_TIMEOUT_S)
    return paths.read_state()


def _is_locked(paths: Paths) -> bool:
    try:
        with paths.lock():
            return False
    except LabError:
        return True


def _wait_unlocked(paths: Paths, limit_s: float) -> bool:
    try:
        return wait_for(lambda: not _is_locked(paths), timeout_s=limit_s)
    except WaitTimeoutError:
        return False


def _is_supervisor(pid: int) -> bool:
    try:
        return b"supervise" in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return False


def _wait_ended(state: State) -> None:
    """Wait for the processes: a supervisor releases its lock a moment before it ends, and its guardian ends after it."""
    with contextlib.suppress(WaitTimeoutError):
        wait_for(lambda: not any(map(_is_supervisor, (state.pid, state.guardian))), timeout_s=CLEANUP_TIMEOUT_S)


def _kill_supervisor(paths: Paths) -> None:
    """Kill an unresponsive supervisor. Its processes die with it."""
    state = paths.read_state()
    if state is None:
        raise LabError(f"an unknown process holds {paths.root / 'lock'}")
    if not _is_supervisor(state.pid):
        raise LabError(f"process {state.pid} is not this lab's supervisor, but {paths.root / 'lock'} is held")
    os.kill(state.pid, signal.SIGKILL)
    if not _wait_unlocked(paths, STOP_TIMEOUT_S):
        raise LabError(f"the supervisor, process {state.pid}, did not exit")


def running_topology(paths: Paths) -> Topology:
    """Return the topology of the running lab.

    Raises:
        LabError: there is none.
    """
    state = paths.read_state()
    if state is None or not _is_locked(paths):
        raise LabError(f"no lab is up in {paths.root}; start one with: {LAB_COMMAND} up")
    network = IPv4Network(state.network)
    return topology.plan(topology.lab_id(paths.root), nodes=state.nodes, network=network, cni=topology.Cni(state.cni))
