"""Lets flags stand before the subcommand, as kubectl does. It moves them behind it, where its parser accepts them."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from lbctl.commands import HIDDEN, SUBCOMMANDS
from lbctl.options import add_common_flags

_OWN_FLAGS: Final = ("-h", "--help", "--version")
"""The flags of lbctl itself."""


def subcommand_first(arguments: Sequence[str]) -> list[str]:
    """Return a command line that starts with its subcommand. The flags keep their order, so the last one still wins."""
    if not arguments or not _is_flag(arguments[0]) or _abbreviates(arguments[0], _OWN_FLAGS):
        return list(arguments)
    position = _subcommand_position(arguments)
    if position is None:
        return [word for word in arguments if word in _OWN_FLAGS]
    leading = arguments[:position]
    words = list(takewhile(lambda word: not _is_flag(word), arguments[position:]))  # `migrate plan` has two.
    trailing = arguments[position + len(words) :]
    return [*words, *leading, *trailing]


def for_completion(before: Sequence[str], prefix: str) -> list[str]:
    """Return the words before the one that is being completed, in an order that the parser accepts."""
    words = subcommand_first(before)
    if words:
        return words
    is_value = bool(before) and _abbreviates(before[-1], _common_flags_with_value())
    is_common_flag = _is_flag(prefix) and not _abbreviates(prefix, _OWN_FLAGS)
    return ["pools", *before] if is_value or is_common_flag else []  # `pools` stands in, as it has just the common flags.


def _subcommand_position(arguments: Sequence[str]) -> int | None:
    """Return the index of the subcommand, or else of a possible typo. Flags' values are skipped, as in `--context status`."""
    with_value = _common_flags_with_value()
    candidates = []
    for position in range(1, len(arguments)):
        is_value = _abbreviates(arguments[position - 1], with_value)
        if not is_value and not _is_flag(arguments[position]):
            candidates.append(position)
    known = [position for position in candidates if arguments[position] in {*SUBCOMMANDS, *HIDDEN, "help"}]
    return next(iter(known or candidates), None)


def _common_flags_with_value() -> list[str]:
    parser = argparse.ArgumentParser()
    add_common_flags(parser, "")
    actions = parser._actions  # noqa: SLF001 - argparse has no public list
    return [flag for action in actions if action.nargs != 0 for flag in action.option_strings]


def _is_flag(word: str) -> bool:
    return word.startswith("-") and word != "-"


def _abbreviates(word: str, flags: Sequence[str]) -> bool:
    return _is_flag(word) and any(flag.startswith(word) for flag in flags)
