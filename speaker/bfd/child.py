"""Supervises the BFD process: starts it with the first session, restarts it, and forwards its notifications.

The process is polled for its status every second. If it does not respond it is killed, because routers would take its silence
for a path failure. The next process resumes the sessions that were up with the same discriminators, so a quick restart is
invisible to the routers.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

import msgspec

from metallb_py.kernel.timer import wait_until
from metallb_py.telemetry.log_protocol import Logger
from speaker.bfd import messages
from speaker.bfd.messages import (
    Command,
    DesiredSessions,
    Notification,
    PathName,
    Ready,
    SessionSpec,
    StateChanged,
    Status,
    StatusRequest,
)
from speaker.processes.child import LostError, Programs, StartTimeout, responds, restart_with_backoff, until_lost

POLL_INTERVAL_S: Final = 1.0
RESPONSE_TIMEOUT_S: Final = 2.0
SHUTDOWN_TIMEOUT_S: Final = 1.5
_LINE_MAX: Final = 16 * 1024 * 1024


class BfdProcess:
    """Runs the BFD process with the sessions passed to want(). Call run(), and leave() at shutdown."""

    def __init__(self, log: Logger, on_notification: Callable[[Notification], None], spawner: Programs) -> None:
        """Set up the supervisor, without starting the process.

        `on_notification` receives every message from the process.
        """
        self._log = log
        self._on_notification = on_notification
        self._spawner = spawner
        self._wanted: tuple[SessionSpec, ...] = ()
        self._resumable: dict[PathName, tuple[int, int]] = {}
        """The discriminators of the sessions that are up, for the next process."""
        self._first_session_wanted = asyncio.Event()
        self._responded = asyncio.Event()
        self._writer: asyncio.StreamWriter | None = None
        """The stdin of the process; None until the process is ready."""
        self._exited = asyncio.Event()
        self._leaving = False
        self._start_timeout = StartTimeout()
        self.restarts = 0
        self.problem = ""
        """Why the process is not running, or why it last exited."""
        self.pid: int | None = None
        """The PID of the running process in its own PID namespace; None if it is not running."""

    def want(self, sessions: tuple[SessionSpec, ...]) -> None:
        """Set the BFD sessions that the process should run."""
        if sessions == self._wanted:
            return
        self._wanted = sessions
        self._first_session_wanted.set()
        self._send(DesiredSessions(sessions))

    async def run(self) -> None:
        """Keep the process running once the first session is configured."""
        await self._first_session_wanted.wait()
        await restart_with_backoff(self._run_once, self._on_lost)

    async def leave(self) -> None:
        """Send AdminDown to all peers and stop the process."""
        self._send(DesiredSessions(()))
        self._leaving = True
        if self._writer is not None:
            self._writer.close()  # The process exits at the end of its input, once the peers have been notified.
            await wait_until(self._exited, asyncio.get_running_loop().time() + SHUTDOWN_TIMEOUT_S)

    def _on_lost(self, reason: str, delay_s: float, is_new_reason: bool) -> None:  # noqa: FBT001 - as restart_with_backoff() calls it
        self.restarts += 1
        self.problem = reason
        self._on_notification(Status(sessions=(), refused={}))  # The true state is unknown from now on.
        if is_new_reason:
            self._log.warning("BFD is started again", reason=reason, delay_s=delay_s)

    async def _run_once(self) -> None:
        """Run one BFD process until it exits or hangs, which raises LostError; returns only after leave()."""
        with contextlib.ExitStack() as opened:
            async with self._spawner.child() as child:
                reader, writer = await child.start_with_pipes(b"bfd", _LINE_MAX, opened)
                self._exited.clear()
                self._responded.clear()
                try:
                    # Each task can end all three with a LostError: on an exit, invalid output, or silence.
                    async with until_lost() as group:
                        group.create_task(child.wait_for_exit(), name="bfd: exit")
                        group.create_task(self._read(reader, writer), name="bfd: lines")
                        group.create_task(self._poll(), name="bfd: liveness")
                except LostError:
                    if not self._leaving:
                        raise
                finally:
                    self._writer = None
                    self.pid = None
                    self._exited.set()

    async def _read(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for line in reader:
            try:
                notification = messages.decode_notification(line)
            except msgspec.DecodeError as error:
                raise LostError(f"invalid output: {error}") from None
            self._track_resumable(notification)
            if isinstance(notification, Ready):
                self._on_ready(notification.pid, writer)
            if isinstance(notification, Ready | Status):
                self._responded.set()
            self._on_notification(notification)

    def _track_resumable(self, notification: Notification) -> None:
        """Remember which sessions are up, in case the process dies."""
        if isinstance(notification, Status):
            up = [session for session in notification.sessions if session.state == "up"]
            self._resumable = {session.path: session.discriminators for session in up}
        elif isinstance(notification, StateChanged) and notification.state != "up":
            self._resumable.pop(notification.path, None)

    def _on_ready(self, pid: int, writer: asyncio.StreamWriter) -> None:
        """Send the desired sessions to a BFD process that has just started."""
        self._writer = writer
        self.pid = pid
        sessions = tuple(self._with_discriminators(session) for session in self._wanted)
        self._send(DesiredSessions(sessions))

    def _with_discriminators(self, session: SessionSpec) -> SessionSpec:
        """Add the discriminators if the session was up in the previous process, so that the new one resumes it."""
        return msgspec.structs.replace(session, resumed=self._resumable.get(session.name))

    async def _poll(self) -> None:
        """Wait until the process is ready, then check that it keeps answering."""
        try:
            await self._await_response(self._start_timeout.seconds)
        except LostError:
            self._start_timeout.grow()
            raise
        while not self._leaving:
            self._responded.clear()
            self._send(StatusRequest())
            await self._await_response(RESPONSE_TIMEOUT_S)
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _await_response(self, timeout_s: float) -> None:
        if not await responds(self._responded, timeout_s):
            self._resumable.clear()  # The routers have timed out by now.
            raise LostError(f"no response within {timeout_s:g} s")

    def _send(self, command: Command) -> None:
        if self._writer is not None and not self._leaving:
            self._writer.write(messages.encode(command) + b"\n")
