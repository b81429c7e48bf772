"""The BFD process: `python -m speaker.bfd`, started by child.py.

It reads commands from stdin and writes notifications to stdout (messages.py), one JSON object per line. At the end of its input
it sends AdminDown to all peers and exits with 0, so it never outlives the speaker. It exits with 1 if its ports are in use.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import sys
from typing import Final

import msgspec

from speaker.bfd import messages
from speaker.bfd.engine import Engine
from speaker.bfd.hub import Forget, Path, Report
from speaker.bfd.messages import (
    Fault,
    Notification,
    PathName,
    Ready,
    SessionEnded,
    Sessions,
    SessionStatus,
    StateChanged,
    Status,
    StatusRequest,
)
from speaker.bfd.packet import Diagnostic, State

SHUTDOWN_TIMEOUT_S: Final = 1.0
_NICE_VALUE: Final = -10
_MS_PER_S: Final = 1000.0


def main() -> int:
    """Run until the input ends; return the exit status."""
    with contextlib.suppress(OSError):  # Needs CAP_SYS_NICE; without it detection times below 150 ms are risky.
        os.setpriority(os.PRIO_PROCESS, 0, _NICE_VALUE)
    gc.freeze()  # Garbage collections skip what was imported, so their pauses are shorter.
    return asyncio.run(_run())


async def _run() -> int:
    engine = Engine(_emit_report, _emit_fault)
    try:
        engine.start()
    except OSError as error:
        sys.stderr.write(
            f"bfd: cannot bind UDP ports 3784 and 4784: {error.strerror or error}; is another BFD daemon running on this node?\n"
        )
        return 1
    try:
        _emit(Ready(os.getpid()))
        async for line in await _stdin_reader():
            _handle_command(engine, line)
        await engine.shutdown(SHUTDOWN_TIMEOUT_S)
    finally:
        engine.close()
    return 0


def _handle_command(engine: Engine, line: bytes) -> None:
    try:
        command = messages.decode_command(line)
        specs = command.sessions if isinstance(command, Sessions) else ()
        wanted = [spec.config for spec in specs]  # This validates the addresses.
    except (msgspec.DecodeError, ValueError) as error:
        sys.stderr.write(f"bfd: invalid command: {error}\n")
        return
    match command:
        case Sessions():
            engine.apply(wanted)
        case StatusRequest():
            engine.sync_vrfs()  # The speaker asks every second, so this needs no timer of its own.
            engine.catch_up()
            _emit(_status(engine))


async def _stdin_reader() -> asyncio.StreamReader:
    reader = asyncio.StreamReader(limit=16 * 1024 * 1024)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    return reader


def _emit(notification: Notification) -> None:
    with contextlib.suppress(BrokenPipeError):  # The speaker has exited; stdin will reach EOF too.
        sys.stdout.buffer.write(messages.encode(notification) + b"\n")
        sys.stdout.buffer.flush()


def _emit_report(effect: Report | Forget) -> None:
    name = PathName.of(effect.path)
    if isinstance(effect, Forget):
        _emit(SessionEnded(name))
    else:
        _emit(_changed(name, effect))


def _emit_fault(path: Path, problem: str) -> None:
    _emit(Fault(PathName.of(path), problem))


def _changed(name: PathName, report: Report) -> StateChanged:
    change = report.change
    return StateChanged(
        path=name,
        state=_state_name(change.state),
        before=_state_name(change.before),
        diagnostic=_diagnostic_name(change.diagnostic),
        peer_state=_state_name(change.peer_state),
        peer_diagnostic=_diagnostic_name(change.peer_diagnostic),
        caused_by_stall=change.caused_by_stall,
    )


def _state_name(state: State) -> str:
    return state.name.lower()


def _diagnostic_name(diagnostic: int) -> str:
    try:
        return Diagnostic(diagnostic).name.lower()
    except ValueError:
        return f"reserved_{diagnostic}"


def _status(engine: Engine) -> Status:
    return Status(
        sessions=tuple(_session_status(engine, path) for path in engine.hub.sessions),
        refused={reason.value: count for reason, count in sorted(engine.hub.discarded.items())},
    )


def _session_status(engine: Engine, path: Path) -> SessionStatus:
    session = engine.hub.sessions[path]
    stats = engine.hub.stats[path]
    return SessionStatus(
        path=PathName.of(path),
        discriminators=(session.discriminator, session.peer_discriminator),
        state=_state_name(session.state),
        diagnostic=_diagnostic_name(session.diagnostic),
        peer_state=_state_name(session.peer_state),
        peer_diagnostic=_diagnostic_name(session.peer_diagnostic),
        transmit_interval_ms=session.transmit_interval_us / messages.US_PER_MS,
        detection_time_ms=session.detection_time_us / messages.US_PER_MS,
        peer_demands=session.peer_demands,
        packets_in=stats.packets_in,
        packets_out=stats.packets_out,
        ups=stats.ups,
        downs=stats.downs,
        longest_gap_ms=round(stats.longest_gap_s * _MS_PER_S, 1),
        fault=engine.faults.get(path, ""),
    )


if __name__ == "__main__":
    sys.exit(main())
