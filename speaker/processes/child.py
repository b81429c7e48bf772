"""Starts, stops and restarts the speaker's child processes, for bgp/exabgp/supervisor.py and bfd/child.py.

The children have no capabilities, because spawner.py, which spawns them, has none. spawner.py runs in a sidecar container, or
else as a process that this module starts for each child.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import shutil
import signal
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Final, NoReturn, Protocol

import msgspec

from metallb_py.telemetry.tasks import in_own_task
from speaker.processes import spawner
from speaker.processes.capabilities import may_change_users

NOBODY: Final = 65534
BACKOFF_S: Final = (0.0, 0.5, 1.0, 2.0, 5.0)
STABLE_S: Final = 10.0
"""A process that ran this long is restarted without delay."""
EXIT_TIMEOUT_S: Final = 2.0
KILL_TIMEOUT_S: Final = 10.0
CONFIGURE_TIMEOUT_S: Final = 15.0
STARTER_EXITED: Final = "the starter process exited"
CANNOT_CHANGE_USER: Final = (
    "the speaker cannot change user and will not run a child process as root: use the bgp container, as in manifests/base "
    "(METALLB_BGP_STARTER), or grant the speaker the capabilities CHOWN, SETGID, SETPCAP and SETUID"
)
START_TIMEOUTS_S: Final = (15.0, 60.0, 240.0)
_PIPE_BYTES: Final = 1024 * 1024
_WAIT_STEPS: Final = 10
_STDERR_TAIL_BYTES: Final = 4096


class LostError(Exception):
    """The child process is no longer usable; the message says why."""


class StartTimeout:
    """How long a program may take to start. It grows, because each attempt begins from nothing, and CPU may stay short."""

    def __init__(self) -> None:
        self._step = 0

    @property
    def seconds(self) -> float:
        """The timeout for the next attempt to start the program."""
        return START_TIMEOUTS_S[self._step]

    def grow(self) -> None:
        """Lengthen the timeout, because an attempt to start the program has timed out."""
        self._step = min(self._step + 1, len(START_TIMEOUTS_S) - 1)


type Pipes = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Program(Protocol):
    """One run of ExaBGP or of the BFD process. Lines have at most `line_max` bytes, and `opened` closes the pipes."""

    async def configure(self, text: str) -> None:
        """Write the configuration file."""

    def start(self, name: bytes) -> None:
        """Start a program, such as ExaBGP, that passes its API pipes back later through helper_pipes()."""

    async def helper_pipes(
        self, line_max: int, opened: contextlib.ExitStack, group: asyncio.TaskGroup, timeout_s: float
    ) -> Pipes:
        """Return the pipes of the program's API helper, or raise TimeoutError.

        A task in `group` raises LostError when the helper exits.
        """

    async def start_with_pipes(self, name: bytes, line_max: int, opened: contextlib.ExitStack) -> Pipes:
        """Start a program, and return its standard output and input."""

    async def wait_for_exit(self) -> NoReturn:
        """Raise LostError when the program exits."""


class Programs(Protocol):
    """The interface for starting child processes. Spawner implements it."""

    def child(self) -> AbstractAsyncContextManager[Program]:
        """Return a context manager with a child process that can be started, and is killed on exit."""

    def has_sidecar(self) -> bool:
        """Return whether a sidecar starts the children. After SIGTERM, it makes child() raise LostError."""


class Child:
    """One child process, from before it starts until it exits."""

    def __init__(self, connection: socket.socket, stderr: socket.socket, child_stderr: socket.socket) -> None:
        """Wrap the sockets of a child that has not started yet.

        `connection` leads to the spawner; `stderr` receives the child's standard error, `child_stderr` is the other end.
        """
        self._connection = connection
        self._stderr = stderr
        self._child_stderr = child_stderr
        self._fds: list[int] = []
        self._fds_received = asyncio.Event()

    async def configure(self, text: str) -> None:
        """Write ExaBGP's configuration file."""
        try:
            async with asyncio.timeout(CONFIGURE_TIMEOUT_S):
                await self._configure(text)
        except TimeoutError:
            raise LostError(f"the starter did not write the configuration file within {CONFIGURE_TIMEOUT_S:g} s") from None

    async def _configure(self, text: str) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            self._request(b"configure", theirs.fileno())
        reader, writer = await asyncio.open_connection(sock=ours)
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            writer.write(text.encode())
            writer.write_eof()
            answer = await reader.read()
            if answer == spawner.DONE:
                return
            if answer:
                raise LostError(answer.decode())
        if self._child_stderr.fileno() != -1:  # The child has not started, so the spawner's error arrives here.
            self._child_stderr.close()
            await self.wait_for_exit()
        raise LostError(STARTER_EXITED)

    def start(self, name: bytes, *standard: int) -> None:
        """Start the child, with these descriptors as standard input and output."""
        with self._child_stderr:
            self._request(name, *standard, self._child_stderr.fileno())

    async def start_with_pipes(self, name: bytes, line_max: int, opened: contextlib.ExitStack) -> Pipes:
        """Start the child, and return its standard output and input."""
        child_stdin, write_fd = os.pipe()
        read_fd, child_stdout = os.pipe()
        self.start(name, child_stdin, child_stdout)
        os.close(child_stdin)
        os.close(child_stdout)
        return await streams(read_fd, write_fd, line_max, opened)

    async def helper_pipes(
        self, line_max: int, opened: contextlib.ExitStack, group: asyncio.TaskGroup, timeout_s: float
    ) -> Pipes:
        """Receive from ExaBGP's API helper its pipes, and a socket that closes when the helper exits."""
        async with asyncio.timeout(timeout_s):
            await self._fds_received.wait()  # wait_for_exit() finds them in the child's standard error.
        read_fd, write_fd, helper_fd = self._fds
        self._fds = []
        helper = opened.enter_context(socket.socket(fileno=helper_fd))
        with contextlib.suppress(OSError):  # The kernel may refuse. The default size works too, with less headroom.
            fcntl.fcntl(read_fd, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
        pipes = await streams(read_fd, write_fd, line_max, opened)
        group.create_task(_until_closed(helper), name="exabgp: helper")
        return pipes

    def _request(self, request: bytes, *descriptors: int) -> None:
        with contextlib.suppress(ConnectionError):  # The spawner has exited; wait_for_exit() will report it.
            socket.send_fds(self._connection, [request], descriptors)

    async def wait_for_exit(self) -> NoReturn:
        """Wait for the child to exit, and raise LostError with its status and last line of output."""
        output = b""
        while True:
            await _readable(self._stderr)
            text, descriptors, _, _ = socket.recv_fds(self._stderr, 1 << 16, 3)
            if descriptors:
                self._fds += descriptors
                self._fds_received.set()
            if not text:
                break
            output = (output + text)[-_STDERR_TAIL_BYTES:]
        last = next((line.strip() for line in reversed(output.decode(errors="replace").splitlines()) if line.strip()), "")
        status = await self._status()
        if status is not None and status < 0:  # The output of a killed process explains nothing.
            raise LostError(f"killed by {signal.Signals(-status).name}")
        how = STARTER_EXITED if status is None else f"exited with status {status}"
        raise LostError(how + (f": {last}" if last else ""))

    def kill(self) -> None:
        """Tell the spawner to kill the child."""
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_WR)

    async def end(self) -> None:
        """Return when the child has ended; kill it if necessary."""
        self.kill()
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(EXIT_TIMEOUT_S):
                    while await self._status() is not None:
                        pass
        finally:
            for fd in self._fds:
                os.close(fd)

    async def _status(self) -> int | None:
        """Return the child's exit status, once; None when the spawner has ended."""
        with contextlib.suppress(ConnectionError):
            if output := await asyncio.get_running_loop().sock_recv(self._connection, 64):
                return int(output)
        return None


class Spawner(msgspec.Struct, frozen=True):
    """Starts children through the sidecar that listens at `at`, or else locally, as `user` if this process is root.

    `folder` holds ExaBGP's configuration; it is on a tmpfs and private to this speaker. Without a sidecar it is created here,
    accessible only to that user.
    """

    folder: Path
    at: Path | None = None
    user: int | None = NOBODY

    @asynccontextmanager
    async def child(self) -> AsyncIterator[Child]:
        """Return a context manager with a child process that can be started, and is ended on exit."""
        stderr, child_stderr = socket.socketpair()
        with stderr, child_stderr:
            async with self._connected(child_stderr) as connection:
                child = Child(connection, stderr, child_stderr)
                try:
                    yield child
                finally:
                    await child.end()

    def has_sidecar(self) -> bool:
        """Return whether the sidecar's socket exists. It outlasts the sidecar, unless the kubelet runs its preStop hook."""
        return self.at is not None and self.at.exists()

    @asynccontextmanager
    async def _connected(self, stderr: socket.socket) -> AsyncIterator[socket.socket]:
        if self.at is not None:
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as connection:
                try:
                    connection.connect(str(self.at))
                except OSError as error:
                    reason = f"the bgp container is not running ({self.at}: {error.strerror})"
                    raise LostError(reason) from None
                yield connection
            return
        self._prepare()
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with ours, theirs:
            ours.setblocking(False)
            process = await asyncio.create_subprocess_exec(
                *self._command(),
                stdin=theirs.fileno(),
                stdout=asyncio.subprocess.DEVNULL,
                stderr=stderr.fileno(),
                start_new_session=True,
            )
            theirs.close()
            try:
                yield ours
            finally:
                ours.close()
                await _reap(process)

    def _prepare(self) -> None:
        """Create the folder, in which only the child's user can read and write."""
        changes_user = os.geteuid() == 0 and self.user is not None
        if changes_user and not may_change_users():
            raise LostError(CANNOT_CHANGE_USER)
        mask = os.umask(0o022)  # Parent directories must be traversable.
        try:
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            if changes_user and self.user is not None:
                os.chown(self.folder, self.user, self.user, follow_symlinks=False)
        except OSError as error:
            remedy = "set METALLB_BGP_FOLDER to a directory on a tmpfs that the speaker can create"
            raise LostError(f"cannot create {self.folder} ({error.strerror}): {remedy}") from None
        finally:
            os.umask(mask)

    def _command(self) -> list[str]:
        """Return the command line of a spawner that has no capability and dies with us."""
        setpriv = shutil.which("setpriv")
        if setpriv is None:
            raise LostError("setpriv is missing (package util-linux); it is required to run child processes unprivileged")
        drop = ["--no-new-privs", "--pdeathsig", "KILL"]
        if os.geteuid() == 0:
            drop += ["--clear-groups", "--bounding-set", "-all"]
            if self.user is not None:
                drop += ["--reuid", str(self.user), "--regid", str(self.user)]
        return [setpriv, *drop, "--", sys.executable, "-IS", spawner.__file__, str(self.folder)]


async def _until_closed(helper: socket.socket) -> None:
    """Raise LostError when ExaBGP's API helper process exits. ExaBGP itself notices that only at the next command."""
    helper.setblocking(False)
    await asyncio.get_running_loop().sock_recv(helper, 1)
    raise LostError("API helper exited")


async def _reap(process: asyncio.subprocess.Process) -> None:
    """Wait for a process to exit; kill it if it does not, or if the caller is cancelled."""
    ends = asyncio.create_task(process.wait())
    try:
        await asyncio.wait([ends], timeout=EXIT_TIMEOUT_S)  # asyncio.timeout() does not work in a cancelled task.
    finally:
        if not ends.done():
            with contextlib.suppress(ProcessLookupError, PermissionError):
                process.kill()
            await asyncio.wait([ends], timeout=KILL_TIMEOUT_S)
        ends.cancel()


async def streams(reads: int, writes: int, limit: int, opened: contextlib.ExitStack) -> Pipes:
    """Return our ends of two pipes as streams; lines have at most `limit` bytes. `opened` closes everything in any case."""
    loop = asyncio.get_running_loop()
    ours_in, ours_out = (os.fdopen(fd, mode, buffering=0) for fd, mode in ((reads, "rb"), (writes, "wb")))
    reader = asyncio.StreamReader(limit=limit)
    read_transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), ours_in)
    opened.callback(read_transport.close)
    transport, protocol = await loop.connect_write_pipe(asyncio.streams.FlowControlMixin, ours_out)
    opened.callback(transport.close)
    return reader, asyncio.StreamWriter(transport, protocol, None, loop)


async def responds(response: asyncio.Event, timeout_s: float) -> bool:
    """Return whether a child responds in time.

    A stall of the speaker itself must not count, because the response may be waiting unread. So the wait has many short steps,
    and a stall of any length uses up only one.
    """
    for _ in range(_WAIT_STEPS):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s / _WAIT_STEPS):
                return await response.wait()
    return response.is_set()


async def _readable(of: socket.socket) -> None:
    ready = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_reader(of, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(of)


@asynccontextmanager
async def until_lost() -> AsyncIterator[asyncio.TaskGroup]:
    """Open the group of the tasks that serve a child.

    When a task raises LostError, the group ends and raises that error itself.
    """
    try:
        async with asyncio.TaskGroup() as group:
            yield group
            await asyncio.Event().wait()  # Only a failure or a cancellation ends the group.
    except ExceptionGroup as raised:
        lost, others = raised.split(LostError)
        if lost is None or others is not None:
            raise
        raise LostError(str(lost.exceptions[0])) from None


async def restart_with_backoff(run_once: Callable[[], Awaitable[None]], lost: Callable[[str, float, bool], None]) -> None:
    """Call `run_once` until it returns, restarting it with backoff whenever it raises LostError.

    `lost` is called for each failure with the reason, the delay in seconds, and whether the reason is new, so that a repeating
    failure is logged only once.
    """
    loop = asyncio.get_running_loop()
    attempt, last_reason = 0, ""
    while True:
        started = loop.time()
        try:
            await in_own_task(run_once)
        except LostError as error:
            reason = str(error)
        else:
            return
        attempt = 0 if loop.time() - started > STABLE_S else attempt + 1
        delay_s = BACKOFF_S[min(attempt, len(BACKOFF_S) - 1)]
        lost(reason, delay_s, attempt == 0 or reason != last_reason)
        last_reason = reason
        await asyncio.sleep(delay_s)
