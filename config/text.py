"""Bounds user input: checks its length before parsing, and truncates and escapes it for display.

An object's annotations can hold 256 KiB of arbitrary characters. Every parser in config.values calls `check_length` first, so
long input is cheap to reject. Anything user-supplied that appears in a condition, Event, log, /status or terminal goes through
`sanitize`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

SHOWN_MAX: Final = 200
"""Maximum number of displayed characters of user input."""
MESSAGE_MAX: Final = 1024
"""Maximum length of a message that includes user input; also the limit for Events."""

LINE_MAX: Final = 8192
"""The longest line in a log."""


class TextError(ValueError):
    """A string that cannot be parsed. `remedy` says what to use instead."""

    def __init__(self, message: str, remedy: str) -> None:
        super().__init__(message)
        self.message = message
        self.remedy = remedy


def sanitize(text: str, longest: int = SHOWN_MAX) -> str:
    """Return the text as one line of at most `longest` characters, with non-printable and control characters escaped."""
    line = escape(text[:longest])
    fits = len(text) <= longest and len(line) <= longest  # Escaping may have made it longer.
    return line if fits else line[: longest - 1] + "…"


def escape(text: str) -> str:
    """Return the text with non-printable and control characters escaped."""
    return text if text.isprintable() else "".join(map(_escaped, text))


def _escaped(character: str) -> str:
    if character.isprintable():
        return character
    return ascii(character)[1:-1]  # Without the quotes.


def user_text(text: str) -> str:
    """Return a user's text for a message. Backticks are escaped too, because there they mark a command that lbctl advises."""
    return sanitize(text.replace("`", "\\x60"))


def quoted(text: str) -> str:
    """Return a user's text for a message, in quotes."""
    return f"'{user_text(text)}'"


def join_limited(names: Sequence[str], most: int) -> str:
    """Join up to `most` names, and count the rest."""
    rest = len(names) - most
    listed = ", ".join(names[:most])
    return f"{listed} and {rest} more" if rest > 0 else listed


def check_length(text: str, longest: int, remedy: str) -> str:
    """Return the text unchanged if it is not too long.

    Raises:
        TextError: it is longer than `longest`.
    """
    if len(text) > longest:
        raise TextError(f"'{sanitize(text, 32)}' has {len(text)} characters; the maximum is {longest}", remedy)
    return text


NAME_MAX: Final = 253
"""The longest name of an object."""


def parse_name(text: str, remedy: str) -> str:
    """Return the text unchanged if it can be an object name. The object need not exist.

    Raises:
        TextError: no object can have this name.
    """
    check_length(text, NAME_MAX, remedy)
    if not text.isprintable():
        raise TextError(f"{quoted(text)} is not a valid name", remedy)
    return text


INT64_MAX: Final = 2**63 - 1


def parse_uint(text: str) -> int:
    """Parse a decimal integer from 0 to INT64_MAX.

    Raises:
        TextError: it is not a number, or too large.
    """
    remedy = f"use an integer from 0 to {INT64_MAX}"
    check_length(text, 20, remedy)
    is_number = text.isascii() and text.isdecimal()
    if not is_number or int(text) > INT64_MAX:
        raise TextError(f"{quoted(text)} is not an integer in range", remedy)
    return int(text)
