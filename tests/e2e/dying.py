"""Runs a lab whose supervisor fails at its n-th action: `python -m tests.e2e.dying kill|fail N STATE`. For test_teardown.

An action is any change to the machine that Python reports to an audit hook: starting a process, opening a file for writing,
making a directory, renaming or removing something, binding or connecting a socket, entering a namespace. `kill` ends the
process with SIGKILL before the action, as when a machine runs out of memory; `fail` lets the action end with an error, as with
a full disk. Standard error lists every action, so a run with action 0, which never comes, shows how many there are.

Only the actions up to the boot of the control plane count, which are the same in every run. They end with the first connection
to the API server, and a line says so. After that, the number of actions depends on how fast Kubernetes starts.
"""

from __future__ import annotations

import errno
import os
import signal
import sys

from metallb_py.bootstrap.lazy_imports import lazy_libraries

with lazy_libraries():  # Each run loads all of it again.
    from lab.main import main

ACTIONS = {
    "subprocess.Popen",
    "os.mkdir",
    "os.rename",
    "os.remove",
    "os.chmod",
    "shutil.rmtree",
    "socket.bind",
}


class Fate:
    """Counts actions and makes the chosen one fail."""

    def __init__(self, how: str, number: int) -> None:
        self.how = how
        self.number = number
        self.armed = False
        self.count = 0

    def arm(self) -> None:
        """Start counting: this process is the supervisor."""
        self.armed = True

    def see(self, event: str, details: tuple[object, ...]) -> None:
        """The audit hook."""
        if not self.armed or details[:1] == (os.devnull,):
            return
        if event == "socket.connect":
            self.armed = False
            os.write(2, b"no more actions\n")
        writes = event == "open" and isinstance(details[2], int) and bool(details[2] & (os.O_WRONLY | os.O_RDWR | os.O_CREAT))
        enters = event == "open" and "/ns/net" in str(details[0])
        if not (writes or enters or event in ACTIONS):
            return
        self.count += 1
        os.write(2, f"action {self.count}: {event} {details[:1]}\n".encode())
        if self.count == self.number:
            if self.how == "kill":
                os.kill(os.getpid(), signal.SIGKILL)
            raise OSError(errno.ENOSPC, f"injected at action {self.number}: {event} {details[:1]}")


if __name__ == "__main__":
    fate = Fate(sys.argv[1], int(sys.argv[2]))
    os.register_at_fork(after_in_child=fate.arm)
    sys.addaudithook(fate.see)
    sys.exit(main(["--state", sys.argv[3], "supervise", "--nodes", "1"]))
