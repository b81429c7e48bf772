"""Parses a daemon's flags and environment variables from a table (controller/settings.py, speaker/settings.py).

The syntax is that of Go's flag package, so that MetalLB manifests work unchanged: one or two dashes, `--port=1` or `--port 1`,
`--flag` or `--flag=false`. The last occurrence wins, a flag overrides its variable, and an empty variable is unset. Unlike in
Go, a positional argument is an error.

An unknown flag may belong to a newer MetalLB, so it is ignored and logged. A likely typo of a known flag is an error: ignoring
it could make the daemon serve another load balancer's Services.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final, NoReturn

import msgspec

from metallb_py.bootstrap.version import VERSION

Value = str | int | bool

EXIT_BAD_FLAGS: Final = 1
UNKNOWN: Final = "unknown to metallb-py; it may belong to a newer MetalLB"

_TRUE: Final = frozenset({"1", "t", "T", "true", "TRUE", "True"})  # The strings that Go's strconv.ParseBool accepts.
_FALSE: Final = frozenset({"0", "f", "F", "false", "FALSE", "False"})
_KINDS: Final = {str: "string", int: "int", bool: "true|false"}


class FlagError(Exception):
    """A flag or variable is wrong. The message names it, its value and the remedy."""


class HelpRequested(Exception):  # noqa: N818 - it is not an error
    """The command line asks for --help."""


class VersionRequested(Exception):  # noqa: N818 - it is not an error
    """The command line asks for --version."""


class Flag(msgspec.Struct, frozen=True, kw_only=True):
    """One setting. The type of `default` is the type of the value.

    Attributes:
        name: without dashes; empty for a setting with a variable only.
        default: the value when neither the flag nor its variable is given.
        help: one sentence for --help and for the reference page.
        env: the environment variable for it; empty for none.
        choices: the allowed values; empty allows any.
        low: minimum of an int.
        high: maximum of an int.
        no_effect: why the flag is accepted but does nothing; None for all others.
    """

    name: str = ""
    default: Value = ""
    help: str = ""
    env: str = ""
    choices: tuple[str, ...] = ()
    low: int | None = None
    high: int | None = None
    no_effect: str | None = None

    @property
    def key(self) -> str:
        """The name of this setting in Parsed."""
        return self.name or self.env


class Parsed(msgspec.Struct, frozen=True):
    """The value of every setting of a table, and which of them the operator gave."""

    values: Mapping[str, Value]
    given: frozenset[str]
    not_in_effect: tuple[Flag, ...]
    """Ignored settings that were changed from their default; the daemon logs them once."""

    def text(self, key: str) -> str:
        """The value of a string setting."""
        value = self.values[key]
        assert isinstance(value, str), key
        return value

    def integer(self, key: str) -> int:
        """The value of an int setting."""
        value = self.values[key]
        assert isinstance(value, int), key
        return value

    def boolean(self, key: str) -> bool:
        """The value of a boolean setting."""
        value = self.values[key]
        assert isinstance(value, bool), key
        return value


def parse(table: Sequence[Flag], arguments: Sequence[str], environment: Mapping[str, str]) -> Parsed:
    """Read a command line (without the program's name) and an environment.

    Raises:
        FlagError: a misspelt flag, a missing or bad value, a positional argument.
        HelpRequested: -h, -help or --help came first.
        VersionRequested: -version or --version came first.
    """
    by_name = {flag.name: flag for flag in table if flag.name}
    values: dict[str, Value] = {flag.key: flag.default for flag in table}
    given: set[str] = set()
    unknown: dict[str, Flag] = {}
    for flag in table:
        text = environment.get(flag.env, "") if flag.env else ""
        if text:
            values[flag.key] = _read(flag, text, f"environment variable {flag.env}")
            given.add(flag.key)
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        name, has_value, text = _split(argument)
        if name in {"h", "help"} and name not in by_name:
            raise HelpRequested
        if name == "version":
            raise VersionRequested
        if name not in by_name:
            _reject_typo(name, table)
            value_follows = not has_value and rest and not rest[0].startswith("-")
            if value_follows:
                rest.pop(0)
            unknown[name] = Flag(name=name, no_effect=UNKNOWN)
            continue
        flag = by_name[name]
        if not has_value:
            if isinstance(flag.default, bool):
                text = "true"
            elif rest:
                text = rest.pop(0)
            else:
                raise FlagError(f"flag --{name} needs a value: --{name}=VALUE")
        values[flag.key] = _read(flag, text, f"flag --{name}")
        given.add(flag.key)
    changed = [flag for flag in table if flag.key in given and values[flag.key] != flag.default]
    ignored = [flag for flag in changed if flag.no_effect]
    return Parsed(values, frozenset(given), (*ignored, *unknown.values()))


def _reject_typo(name: str, table: Iterable[Flag]) -> None:
    """Raise FlagError if an unknown name differs from a known one by one typo, or only in case and hyphens.

    Two typos would be too many: MetalLB's node-name and pod-name differ by that little.
    """
    normalized = _normalize(name)
    for flag in table:
        if _is_typo(normalized, _normalize(flag.name or flag.env)):
            hint = f"did you mean --{flag.name}?" if flag.name else f"{flag.env} is an environment variable."
            raise FlagError(f"unknown flag --{name}: {hint} See --help.")


def _normalize(name: str) -> str:
    return re.sub("[-_.]", "", name).lower()


def is_on(name: str, arguments: Iterable[str]) -> bool:
    """Return whether a boolean flag is on in another program's command line, as parse() would read it."""
    last_value = "false"
    for argument in arguments:
        flag, equals, text = argument.lstrip("-").partition("=")
        if argument.startswith("-") and flag == name:
            last_value = text if equals else "true"
    return last_value in _TRUE


def _is_typo(written: str, known: str) -> bool:
    """Whether two strings differ by at most one character or one transposition."""
    written, known = _without_common_prefix(written, known)
    # Reversing both strips the common suffix too, which leaves only the part that differs.
    written, known = _without_common_prefix(written[::-1], known[::-1])
    differs_in_one_character = len(written) <= 1 and len(known) <= 1
    is_transposition = len(written) == 2 and written == known[::-1]
    return differs_in_one_character or is_transposition


def _without_common_prefix(first: str, second: str) -> tuple[str, str]:
    common = 0
    for in_first, in_second in zip(first, second, strict=False):
        if in_first != in_second:
            break
        common += 1
    return first[common:], second[common:]


def _split(argument: str) -> tuple[str, bool, str]:
    """Split an argument into the flag's name, whether it has a value after `=`, and that value."""
    undashed = argument.lstrip("-")
    dashes = len(argument) - len(undashed)
    name, equals, text = undashed.partition("=")
    if dashes == 0 or argument in {"-", "--"}:
        raise FlagError(f"unexpected argument {argument!r}: only flags are accepted; pass booleans as --name=false")
    if dashes > 2 or not name:
        raise FlagError(f"bad flag syntax {argument!r}: write --name=value")
    return name, bool(equals), text


def _read(flag: Flag, text: str, origin: str) -> Value:
    """Convert a string to the flag's type."""
    if isinstance(flag.default, bool):
        if text not in _TRUE | _FALSE:
            raise FlagError(f"{origin}: {text!r} is not a boolean; use true or false")
        return text in _TRUE
    if isinstance(flag.default, int):
        try:
            number = int(text, 10)
        except ValueError:
            raise FlagError(f"{origin}: {text!r} is not an integer") from None
        too_low = flag.low is not None and number < flag.low
        too_high = flag.high is not None and number > flag.high
        if too_low or too_high:
            raise FlagError(f"{origin}: {number} is out of range; {_range(flag)}")
        return number
    if flag.choices and text not in flag.choices:
        raise FlagError(f"{origin}: {text!r} is not one of {_choices(flag)}")
    return text


def _choices(flag: Flag) -> str:
    shown = [choice or '""' for choice in flag.choices]
    return ", ".join(shown)


def _range(flag: Flag) -> str:
    if flag.low is None:
        return f"at most {flag.high}"
    return f"at least {flag.low}" if flag.high is None else f"{flag.low} to {flag.high}"


def usage(program: str, table: Sequence[Flag]) -> str:
    """Return the text of --help: every flag with its type, default, variable and meaning."""
    lines = [f"Usage: {program} [flags]", "", "Flags (one dash or two):"]
    for flag in table:
        if not flag.name:
            continue
        lines.append(f"  --{flag.name} {_KINDS[type(flag.default)]}")
        lines.append(f"        {_help_line(flag)}")
    lines += ["  --version", "        Print the version and exit."]
    variables = [flag for flag in table if not flag.name]
    if variables:
        lines += ["", "Environment variables:"]
        for flag in variables:
            lines += [f"  {flag.env}", f"        {_help_line(flag)}"]
    return "\n".join(lines) + "\n"


def _help_line(flag: Flag) -> str:
    notes = []
    if flag.choices:
        notes.append(f"one of {_choices(flag)}")
    if flag.low is not None or flag.high is not None:
        notes.append(_range(flag))
    if flag.env and flag.name:
        notes.append(f"environment variable {flag.env}")
    if flag.default != "":
        default = str(flag.default).lower() if isinstance(flag.default, bool) else flag.default
        notes.append(f"default {default}")
    if flag.no_effect:
        notes.append(f"accepted but ignored: {flag.no_effect}")
    if not notes:
        return flag.help
    return f"{flag.help} ({'; '.join(notes)})"


@contextmanager
def exit_on_error(program: str, table: Sequence[Flag], operands: str = "") -> Iterator[None]:
    """Print --help or --version and exit with 0, or print a FlagError and exit with 1. `operands` extends the usage line."""
    try:
        yield
    except VersionRequested:
        sys.stdout.write(f"metallb-py {program} {VERSION}\n")
        raise SystemExit(0) from None
    except HelpRequested:
        sys.stdout.write(usage(program + operands, table))
        raise SystemExit(0) from None
    except FlagError as error:
        exit_with_error(program, error)


def exit_with_error(program: str, error: FlagError) -> NoReturn:
    """Print a settings error as one line on stderr and exit with status 1."""
    sys.stderr.write(f"{program}: {error}\n")
    raise SystemExit(EXIT_BAD_FLAGS) from error
