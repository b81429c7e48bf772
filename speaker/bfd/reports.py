"""Builds the messages in which the BFD process reports its sessions and their changes to the speaker. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from speaker.bfd import messages
from speaker.bfd.hub import BfdPath, Forget, Hub, SessionChanged
from speaker.bfd.messages import PathName, SessionEnded, SessionStatus, StateChanged, Status
from speaker.bfd.packet import Diagnostic, SessionState

_MS_PER_S: Final = 1000.0


def notification(effect: SessionChanged | Forget) -> StateChanged | SessionEnded:
    """Return the message for a session's change of state, or for its end."""
    name = PathName.of(effect.path)
    if isinstance(effect, Forget):
        return SessionEnded(name)
    change = effect.change
    return StateChanged(
        path=name,
        state=_state_name(change.state),
        before=_state_name(change.before),
        diagnostic=_diagnostic_name(change.diagnostic),
        peer_state=_state_name(change.peer_state),
        peer_diagnostic=_diagnostic_name(change.peer_diagnostic),
        caused_by_stall=change.caused_by_stall,
    )


def _state_name(state: SessionState) -> str:
    return state.name.lower()


def _diagnostic_name(diagnostic: int) -> str:
    try:
        return Diagnostic(diagnostic).name.lower()
    except ValueError:
        return f"reserved_{diagnostic}"


def status(hub: Hub, faults: Mapping[BfdPath, str]) -> Status:
    """Return the state of all sessions. `faults` has the last socket error of each path."""
    return Status(
        sessions=tuple(_session_status(hub, path, faults.get(path, "")) for path in hub.sessions),
        refused={reason.value: count for reason, count in sorted(hub.discarded.items())},
    )


def _session_status(hub: Hub, path: BfdPath, fault: str) -> SessionStatus:
    session = hub.sessions[path]
    stats = hub.stats[path]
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
        fault=fault,
    )
