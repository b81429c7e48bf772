"""Escaping, colour and progress on a terminal. Piped output stays plain, and does not pay for importing rich."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from contextvars import ContextVar
from typing import Any, Final, TextIO, cast

from config.text import escape, sanitize
from lbctl.output.formats import terminal_width, wrap

COLOURS: Final = {"OK": "green", "WARN": "yellow", "UNKNOWN": "yellow", "FAIL": "red"}
_update: Final[ContextVar[Callable[[str], None] | None]] = ContextVar("update", default=None)
_OWN_CONTROLS: Final = re.compile(rf"(\n|\x1b\[3[123]m(?:{'|'.join(COLOURS)})\x1b\[0m)")
"""The only control sequences that pass unescaped: the end of a line, and the result of colour_status()."""


class _Terminal:
    """A stream that writes what `clean` makes of the text."""

    def __init__(self, stream: TextIO, clean: Callable[[str], str]) -> None:
        self._stream = stream
        self._clean = clean
        self.unguarded: TextIO = getattr(stream, "unguarded", stream)

    def write(self, text: str) -> int:
        self._stream.write(self._clean(text))
        return len(text)

    def isatty(self) -> bool:
        return True

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def _printable(text: str) -> str:
    parts = _OWN_CONTROLS.split(text)
    parts[::2] = map(escape, parts[::2])  # The odd parts are the matches of _OWN_CONTROLS.
    return "".join(parts)


def _printable_and_wrapped(text: str) -> str:
    """Escape and wrap text for standard error. Standard output is not wrapped, because it may be JSON or a table."""
    return "\n".join(wrap(escape(line), terminal_width()) for line in text.split("\n"))


@contextmanager
def _guarding(*, stdout: bool, stderr: bool) -> Iterator[None]:
    with ExitStack() as stack:
        if stdout:
            stack.enter_context(redirect_stdout(cast("TextIO", _Terminal(sys.stdout, _printable))))
        if stderr:
            stack.enter_context(redirect_stderr(cast("TextIO", _Terminal(sys.stderr, _printable_and_wrapped))))
        yield


@contextmanager
def guarded() -> Iterator[None]:
    """Escape the control characters in all that is printed to a terminal, so that no file or object can steer it."""
    with _guarding(stdout=sys.stdout.isatty(), stderr=sys.stderr.isatty()):
        yield


def colour_status(line: str) -> str:
    """Return a line with its leading OK, WARN, UNKNOWN or FAIL coloured, on a terminal and unless NO_COLOR is set."""
    word = line.lstrip().partition(" ")[0]
    if word not in COLOURS or not sys.stdout.isatty():
        return line
    from rich.console import Console  # noqa: PLC0415

    console = Console()
    with console.capture() as coloured:
        console.out(word, style=COLOURS[word], end="")
    return line.replace(word, coloured.get(), 1)


@contextmanager
def progress(message: str) -> Iterator[Callable[[str], None]]:
    """Show a spinner on standard error, if that is a terminal; yield a function that changes its message."""
    if not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.console import Console  # noqa: PLC0415
    from rich.live import Live  # noqa: PLC0415
    from rich.spinner import Spinner  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    spinner = Spinner("line", Text(sanitize(message)))
    console = Console(file=getattr(sys.stderr, "unguarded", sys.stderr))
    stdout_too = sys.stdout.isatty()
    # Live replaces the streams with its own, which must be guarded too.
    with Live(spinner, console=console, transient=True, redirect_stdout=stdout_too), _guarding(stdout=stdout_too, stderr=True):
        token = _update.set(lambda text: spinner.update(text=Text(sanitize(text))))
        try:
            yield report_progress
        finally:
            _update.reset(token)


def report_progress(message: str) -> None:
    """Change the message of the spinner, if one is shown."""
    update = _update.get()
    if update is not None:
        update(message)
