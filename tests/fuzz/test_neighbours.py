"""A bounded run of the fuzzer of ARP, NDP and netlink in every test run."""

import pytest

from tests.fuzz.neighbours import Target, main


def test_mutated_messages_do_not_crash_or_get_invalid_replies() -> None:
    target = Target(seed=1)
    for _ in range(30_000):
        data, netlink = target.next()
        target.feed(data, netlink=netlink)
    outcome = target.outcome
    assert min(outcome.refused, outcome.read, outcome.answered) > 3_000
    assert outcome.netlink > 1_000
    assert outcome.netlink_refused < outcome.netlink / 2


def test_reply_to_malformed_input_is_detected() -> None:
    target = Target(seed=1, answers=lambda frame: frame[20:22] != b"\0\1")
    with pytest.raises(AssertionError, match="a malformed message led to"):  # noqa: PT012  (which one it is depends on the seed)
        for _ in range(1_000):
            data, netlink = target.next()
            target.feed(data, netlink=netlink)


def test_command_runs_the_requested_count(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--count", "200", "--seed", "3"]) == 0
    assert capsys.readouterr().out.startswith("200 inputs")


def test_an_attribute_that_is_cut_short_is_refused() -> None:
    """pyroute2 has an exception of another kind for it; found among changed messages of a recorded kernel."""
    cut = (
        "640000000200000000000000000000000700f65a1ca2010010000000431001000001000009000300657468340000000008000a8011000000"
        "08000400dc05000005001000060000000a0001000200000000400000080005000f0000000c001a000800020006000100"
    )
    target = Target(seed=1)
    target.feed(bytes.fromhex(cut), netlink=True)
    assert target.outcome.netlink_refused == 1
