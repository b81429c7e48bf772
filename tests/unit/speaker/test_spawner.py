"""What the spawner understands, by itself."""

from __future__ import annotations

import pytest

from speaker.processes.spawner import REQUESTS, command, is_valid_request


@pytest.mark.parametrize("message", REQUESTS)
def test_a_request_is_a_known_word_with_all_its_descriptors(message: bytes) -> None:
    count = REQUESTS[message]
    assert [is_valid_request(message, number, started=False) for number in range(5)] == [number == count for number in range(5)]
    assert not is_valid_request(message + b"\0", count, started=False)


def test_a_connection_has_one_child_and_its_configuration_may_change() -> None:
    again = {message: is_valid_request(message, count, started=True) for message, count in REQUESTS.items()}
    assert again == {b"preload": False, b"configure": True, b"exabgp": False, b"bfd": False}


@pytest.mark.parametrize("message", [b"", b"sh", b"exabgp; sh", b"EXABGP", b"\xff" * 64])
def test_nothing_else_is_understood(message: bytes) -> None:
    assert not any(is_valid_request(message, number, started=False) for number in range(4))


def test_a_child_dies_with_its_spawner_and_can_gain_no_right() -> None:
    for child in (b"exabgp", b"bfd"):
        words = command(child, "/run/bgp")
        assert words[: words.index("--")] == ["setpriv", "--no-new-privs", "--pdeathsig", "KILL"]
