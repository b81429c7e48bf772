"""Builds the commands that lbctl and `make deploy` advise, so that each can be pasted whatever its names and paths contain.

    advice = f"Run {pasteable('kubectl logs -n {} {}', namespace, pod)}."

The template is literal shell text, with `{}` for each value and no quotes around it. tests/repository/test_advised_commands.py
fails if a value gets into a command in another way.
"""

from __future__ import annotations

import re
import shlex
from typing import Final, LiteralString

_NOT_PLAIN: Final = re.compile(rb"[^\w@%+=:,./ -]")


class ShellText(str):
    """Text that is already quoted. As a value of another command, it stays as it is."""

    __slots__ = ()


def pasteable(template: LiteralString, *values: object) -> str:
    """Return a command for a message: in backticks, so that it is not wrapped and gets the user's choice of cluster."""
    return f"`{shell_text(template, *values)}`"


def shell_text(template: LiteralString, *values: object) -> ShellText:
    """Return a command, or a part of one, without backticks. A list or tuple gives several words, and any other value one."""
    return ShellText(template.format(*map(_quoted, values)))


def as_operand(path: object) -> str:
    """Return a path so that no program takes it for a flag."""
    name = str(path)
    looks_like_flag = name.startswith("-") and name != "-"
    return f"./{name}" if looks_like_flag else name


def _quoted(value: object) -> str:
    if isinstance(value, ShellText):
        return value
    if isinstance(value, (list, tuple)):
        return " ".join(map(_quoted, value))
    word = str(value)
    if word.isprintable() and "`" not in word:
        return shlex.quote(word)
    # A backtick would end the command in its message, and the output escapes what is not printable.
    octets = word.encode(errors="surrogateescape")
    escaped = _NOT_PLAIN.sub(lambda octet: b"\\%03o" % ord(octet[0]), octets)
    return f"$'{escaped.decode()}'"
