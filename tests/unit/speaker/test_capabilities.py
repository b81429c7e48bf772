"""Whether processes without rights may choose an interface, found out by one that has rights."""

from __future__ import annotations

import socket

import pytest

from speaker.processes.capabilities import unprivileged_bind_to_device, without_capabilities

pytestmark = pytest.mark.needs("root")


def bind(one: socket.socket) -> None:
    one.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo\0")


def test_capability_is_dropped_and_restored() -> None:
    """No kernel lets go of an interface for somebody without rights; old ones refuse the first, too."""
    with socket.socket() as one:
        bind(one)
        with pytest.raises(PermissionError), without_capabilities():
            bind(one)
        bind(one)


def test_permission_check_asks_the_kernel(monkeypatch: pytest.MonkeyPatch) -> None:
    class Refused(socket.socket):
        """Refused as old kernels refuse every socket."""

        def __init__(self, *words: int) -> None:
            super().__init__(*words)
            bind(self)

    ask = unprivileged_bind_to_device.__wrapped__
    assert ask(), "the kernels that tests run on are not that old"
    monkeypatch.setattr(socket, "socket", Refused)
    assert not ask()
