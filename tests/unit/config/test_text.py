from __future__ import annotations

import pytest

from config.text import SHOWN_MAX, TextError, check_length, parse_uint, quoted, sanitize


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("web", "web"),
        ("größe 日本 \N{GRINNING FACE}", "größe 日本 \N{GRINNING FACE}"),
        ("a\nb\tc\x1b[31m\x00\x9b", r"a\nb\tc\x1b[31m\x00\x9b"),
        ("\u202eevil\u2028\ud800", r"\u202eevil\u2028\ud800"),
        ("a" * SHOWN_MAX, "a" * SHOWN_MAX),
    ],
)
def test_invisible_and_control_characters_are_escaped(text: str, expected: str) -> None:
    assert sanitize(text) == expected


@pytest.mark.parametrize("text", ["a" * 100_000, "\x1b" * 100_000, "\x1b" * SHOWN_MAX, "日" * (SHOWN_MAX + 1)])
def test_text_is_escaped_then_visibly_truncated(text: str) -> None:
    assert len(sanitize(text)) == SHOWN_MAX
    assert sanitize(text).endswith("…")
    assert len(quoted(text)) == SHOWN_MAX + 2


def test_a_text_that_is_too_long_is_refused_with_its_length_and_a_remedy() -> None:
    assert check_length("abc", 3, "write less") == "abc"
    with pytest.raises(TextError) as caught:
        check_length("9" * 12_000, 64, "write less")
    assert "has 12000 characters; the maximum is 64" in caught.value.message
    assert len(caught.value.message) < 100
    assert caught.value.remedy == "write less"


@pytest.mark.parametrize(("text", "number"), [("0", 0), ("007", 7), ("9223372036854775807", 2**63 - 1)])
def test_a_whole_number_is_read(text: str, number: int) -> None:
    assert parse_uint(text) == number


@pytest.mark.parametrize("text", ["", " 1", "-1", "+1", "1.0", "1_0", "٣", "²", "9223372036854775808", "9" * 4301])
def test_non_integers_are_rejected(text: str) -> None:
    with pytest.raises(TextError):
        parse_uint(text)
