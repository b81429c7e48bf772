"""Spawns the speaker's child processes, ExaBGP and BFD. It has no capabilities, so neither do they.

`python -m speaker.spawner FOLDER SOCKET` runs as a sidecar container. Without a sidecar, the speaker starts it without SOCKET,
and it serves the connection on its stdin. The client is speaker/processes/child.py. Only a few standard library modules are
imported, so that it stays small and starts quickly. Messages and flags call it the *starter*.

Each connection (SOCK_SEQPACKET) belongs to one child. A request is a word with file descriptors (SCM_RIGHTS); see REQUESTS. The
only response is the child's exit status. The child is killed when the connection is shut down or lost, and by the kernel when
this process dies. An unknown request closes the connection.

The sidecar is also the sentinel of its node's containers: it ends with them, but not with the speaker or the kubelet. Its own
speaker asks it at SOCKET, and the others at SENTINEL_PORT.
"""

# pathlib and typing would add a third to this process's memory.
# ruff: noqa: PTH103, PTH104, PTH105, PTH108, PTH120

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import struct
import sys
from collections.abc import Collection, Mapping, Sequence

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
"""The directory that holds our packages."""
PRELOAD = b"preload"
REQUESTS: Mapping[bytes, int] = {PRELOAD: 0, b"configure": 1, b"exabgp": 1, b"bfd": 3}
"""Request → the number of file descriptors that it carries.

preload: none. ExaBGP does its imports, because a request for it will probably follow, on another connection.
configure: a socket from which ExaBGP's configuration is read until EOF; the response on it is `done` or an error.
exabgp: its standard error.
bfd: its standard input, output and error."""
GO = b"go"
"""The message that starts a waiting ExaBGP; it comes with its standard error."""
DONE = b"done"
CONFIGURATION = "exabgp.conf"
NOT_STARTED = 127
SENTINEL_PORT = 17478
"""The TCP port that the sidecar holds open on the node's IP. It closes each connection unread."""
READ_TIMEOUT_S = 5.0
"""Timeout of each read of the configuration. No other client is served meanwhile."""
ENVIRONMENT = {
    "exabgp_api_cli": "false",
    "exabgp_api_terminate": "true",
    "exabgp_daemon_user": "root",  # ExaBGP itself does not change its user.
    "exabgp_log_destination": "stderr",
    "exabgp_log_level": "ERROR",
    "exabgp_reactor_speed": "7",
}
"""Settings for ExaBGP that our own environment can override."""


def is_valid_request(message: bytes, descriptors: int, *, started: bool) -> bool:
    """Return whether a request to the spawner is valid: it has all its file descriptors, and starts no second child."""
    return REQUESTS.get(message) == descriptors and not (started and message != b"configure")


def command(child: bytes, folder: str) -> list[str]:
    """Return the command line of a child. The child dies with this process, and can gain no capability."""
    module = ["speaker.bgp.exabgp_main", "server", f"{folder}/{CONFIGURATION}"] if child == b"exabgp" else ["speaker.bfd"]
    return ["setpriv", "--no-new-privs", "--pdeathsig", "KILL", "--", sys.executable, "-P", "-m", *module]


class _Server:
    """The server that starts child processes for speakers. Each connection goes through three states.

        idle      it has no child yet
        running   its child runs
        closed    the child has exited, or the speaker has hung up and the child was killed; the exit status was sent

    A sidecar accepts new connections until SIGTERM, and exits once all are closed. If it is terminated together with its
    speaker, it thus keeps running until the speaker has shut its sessions down.
    """

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._signals = _signals()
        self._exabgp = _ExaBgp(folder)
        self._listening: socket.socket | None = None
        """The listening socket; None unless this process accepts new connections."""
        self._sentinel: socket.socket | None = None
        self._connections: list[socket.socket] = []
        """The open connections, the oldest first."""
        self._running: dict[socket.socket, int] = {}
        """The process id of each connection's running child."""

    def serve_one(self, speaker: socket.socket) -> None:
        """Serve a connection until it is closed."""
        self._connections.append(speaker)
        self._serve()

    def serve_all(self, listening: socket.socket, sentinel: socket.socket | None) -> None:
        """Serve all that connect, until SIGTERM has been received and none is connected."""
        self._listening = listening
        self._sentinel = sentinel
        self._serve()

    @property
    def _accepts(self) -> bool:
        return self._listening is not None

    def _serve(self) -> None:
        while self._accepts or self._connections:
            ready = self._wait()
            if self._signals in ready:
                self._handle_signals()
            for speaker in ready:
                if speaker in self._connections:
                    self._handle_connection(speaker)
            if self._listening is not None and self._listening in ready:
                self._accept(self._listening)
            if self._sentinel is not None and self._sentinel in ready:
                with contextlib.suppress(OSError):
                    connection, _ = self._sentinel.accept()
                    connection.close()

    def _wait(self) -> list[socket.socket]:
        """Return the sockets that have something to read."""
        watched = [*self._connections, self._signals, self._listening, self._sentinel]
        ready, _, _ = select.select(list(filter(None, watched)), [], [])
        return ready

    def _accept(self, listening: socket.socket) -> None:
        speaker, _ = listening.accept()
        if _is_authorized(speaker):
            self._connections.append(speaker)

    def _handle_signals(self) -> None:
        numbers = self._signals.recv(64)
        if signal.SIGTERM in numbers and self._listening is not None:
            self._listening.close()
            self._listening = None
        statuses = _reap()
        self._exabgp.ended(statuses, again=self._accepts)
        for speaker, child in list(self._running.items()):
            if child in statuses:
                self._close(speaker, statuses[child])

    def _handle_connection(self, speaker: socket.socket) -> None:
        try:
            self._handle_request(speaker)
        except _ConnectionClosedError:
            self._hang_up(speaker)

    def _handle_request(self, speaker: socket.socket) -> None:
        descriptors: list[int] = []
        try:
            message, descriptors, _, _ = socket.recv_fds(speaker, 64, 3, socket.MSG_CMSG_CLOEXEC)
            if not is_valid_request(message, len(descriptors), started=speaker in self._running):
                raise _ConnectionClosedError
            if message == PRELOAD:
                self._exabgp.preload()
            elif message == b"configure":
                _configure(descriptors[0], self._folder)
            else:
                self._running[speaker] = self._start(message, descriptors)
        except OSError:  # The speaker has ended, or it sent no socket, or no data.
            raise _ConnectionClosedError from None
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    def _start(self, child: bytes, descriptors: Sequence[int]) -> int:
        """Start a child; return its process id."""
        if child == b"exabgp":
            return self._exabgp.start(descriptors[0])
        return _spawn(command(child, self._folder), descriptors)

    def _hang_up(self, speaker: socket.socket) -> None:
        """Close a connection, and kill its child if it has one."""
        if speaker not in self._running:
            self._close(speaker, NOT_STARTED)
            return
        child = self._running[speaker]
        os.kill(child, signal.SIGKILL)
        _, wait_status = os.waitpid(child, 0)
        self._close(speaker, os.waitstatus_to_exitcode(wait_status))
        self._exabgp.ended([child], again=self._accepts)

    def _close(self, speaker: socket.socket, exit_status: int) -> None:
        self._connections.remove(speaker)
        self._running.pop(speaker, None)
        with speaker, contextlib.suppress(OSError):  # It may be gone.
            speaker.send(str(exit_status).encode())


class _ConnectionClosedError(Exception):
    """The speaker has closed this connection, or sent an invalid request."""


class _ExaBgp:
    """Starts ExaBGP, and preloads the next instance on request, or when one exits.

    After a speaker restart or an ExaBGP crash another instance will be needed. The preloaded one does its imports, and waits
    for GO and its stderr. It exits if that takes too long.
    """

    def __init__(self, folder: str) -> None:
        self._command = command(b"exabgp", folder)
        self._started: set[int] = set()
        self._waiting: tuple[int, socket.socket] | None = None
        """The process id of the preloaded instance, and the socket on which it awaits GO."""

    def start(self, stderr: int) -> int:
        """Tell the preloaded ExaBGP process to start, spawning one if necessary; return its process id."""
        child, ours = self._waiting or self._spawn_waiting(stderr)
        self._waiting = None
        with ours, contextlib.suppress(ConnectionError):  # It has already exited, which is handled like any other exit.
            socket.send_fds(ours, [GO], [stderr])
        self._started.add(child)
        return child

    def ended(self, children: Collection[int], *, again: bool) -> None:
        """Record which children have exited. With `again`, preload a successor if one was an ExaBGP."""
        gone = self._started.intersection(children)
        self._started -= gone
        if self._waiting is not None:
            waiting_child, ours = self._waiting
            if waiting_child in children:
                ours.close()
                self._waiting = None
        if gone and again:
            self.preload()

    def preload(self) -> None:
        """Spawn an ExaBGP process that does its imports and then waits for start(), unless one is waiting already."""
        if self._waiting is None:
            with contextlib.suppress(_ConnectionClosedError):
                self._waiting = self._spawn_waiting(2)  # Until GO, it writes to our own stderr.

    def _spawn_waiting(self, stderr: int) -> tuple[int, socket.socket]:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            return _spawn(self._command, [theirs.fileno(), stderr, stderr]), ours


def _signals() -> socket.socket:
    """Return a socket from which the numbers of arriving signals can be read."""
    reader, writer = socket.socketpair()
    writer.setblocking(False)
    signal.set_wakeup_fd(writer.detach())
    for number in (signal.SIGCHLD, signal.SIGTERM):
        signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})  # See metallb_py/bootstrap/signals.py.
    return reader


def _reap() -> dict[int, int]:
    """Return the exit status of each ended process by its id; process 1 of a container inherits all orphans."""
    statuses = {}
    with contextlib.suppress(ChildProcessError):  # No child is left.
        while True:
            child, wait_status = os.waitpid(-1, os.WNOHANG)
            if child == 0:  # The others still run.
                break
            statuses[child] = os.waitstatus_to_exitcode(wait_status)
    return statuses


def _spawn(argv: Sequence[str], stdio_fds: Sequence[int]) -> int:
    """Start a program, and return its pid. `stdio_fds` become its stdin, stdout and stderr, which gets a failure to start."""
    try:
        moves = [(os.POSIX_SPAWN_DUP2, descriptor, number) for number, descriptor in enumerate(stdio_fds)]
        # A host that shuts down sends SIGTERM to every process. The speaker still needs its children to withdraw the routes.
        return os.posix_spawnp(argv[0], list(argv), _environment(), file_actions=moves, setsigmask={signal.SIGTERM})
    except OSError as error:
        os.write(stdio_fds[2], f"{argv[0]} cannot be started: {error.strerror}\n".encode())
        raise _ConnectionClosedError from None


def _environment() -> dict[str, str]:
    """Return a child's environment. With `-P`, Python ignores the current directory, so a checkout goes into PYTHONPATH."""
    environment = ENVIRONMENT | os.environ
    if os.access(f"{ROOT}/pyproject.toml", os.R_OK):
        inherited = environment.get("PYTHONPATH")
        environment["PYTHONPATH"] = f"{inherited}{os.pathsep}{ROOT}" if inherited else ROOT
    return environment


def _configure(descriptor: int, folder: str) -> None:
    """Write ExaBGP's configuration atomically, readable only by its owner."""
    with socket.socket(fileno=os.dup(descriptor)) as source:
        source.settimeout(READ_TIMEOUT_S)
        text = b"".join(iter(lambda: source.recv(1 << 16), b""))
        path = f"{folder}/{CONFIGURATION}"
        try:
            os.makedirs(folder, mode=0o700, exist_ok=True)
            new = _temporary_name(path)
            with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.write(text)
            os.replace(new, path)
            answer = DONE
        except OSError as error:
            answer = f"{path} cannot be written: {error.strerror}".encode()
        with contextlib.suppress(OSError):
            source.sendall(answer)


def _temporary_name(path: str) -> str:
    """Return a free name under which to prepare a file, which is then renamed to `path`."""
    new = f"{path}.new"
    with contextlib.suppress(FileNotFoundError):
        os.unlink(new)
    return new


def _is_authorized(speaker: socket.socket) -> bool:
    """Return whether the peer is root or our own user (SO_PEERCRED, unix(7))."""
    _, user, _ = struct.unpack("3i", speaker.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return user in {0, os.geteuid()}


def _open_sentinel_port(address: str) -> socket.socket | None:
    """Listen at SENTINEL_PORT. BGP works without it, so a failure is only reported."""
    try:
        sentinel = socket.create_server((address, SENTINEL_PORT), family=socket.AF_INET6 if ":" in address else socket.AF_INET)
    except OSError as error:
        os.write(2, f"cannot listen on TCP port {SENTINEL_PORT}: {error.strerror}\n".encode())
        return None
    sentinel.setblocking(False)
    return sentinel


def main(folder: str, at: str = "") -> None:
    """Serve all connections to the socket `at`, or only the one at standard input."""
    os.chdir(ROOT)
    if not at:
        _Server(folder).serve_one(socket.socket(fileno=0))
        return
    from metallb_py.bootstrap.sockets import require_sockets  # noqa: PLC0415 - Only the sidecar has our packages on its path.

    require_sockets("bgp")
    node_ip = os.environ.get("METALLB_ML_BIND_ADDR")
    sentinel = _open_sentinel_port(node_ip) if node_ip else None
    new = _temporary_name(at)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listening:
        before = os.umask(0)  # Root without capabilities needs the permission to connect.
        listening.bind(new)
        os.umask(before)
        listening.listen()
        os.rename(new, at)  # From now on speakers can find it.
        _Server(folder).serve_all(listening, sentinel)


if __name__ == "__main__":
    main(*sys.argv[1:])
