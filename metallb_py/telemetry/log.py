"""Structured logging: one JSON object per line on standard output.

Each line has ts (RFC 3339), mono (CLOCK_MONOTONIC seconds, for ordering lines across the processes of a host), level, caller,
component and msg, then the event's fields. Libraries that use the standard logging module write to the same stream. Fields
whose name suggests a secret are redacted. Each daemon calls configure once; modules call get_logger.
"""

from __future__ import annotations

import logging
import re
import sys
import time
import traceback
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO, Final, Protocol, cast

import msgspec
import structlog
from structlog.typing import EventDict, WrappedLogger

from metallb_py.telemetry.log_protocol import Logger

LEVELS: Final[Mapping[str, int]] = {
    "all": logging.DEBUG,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "none": logging.CRITICAL + 1,
}
"""The values of --log-level, from most to least verbose."""

_LEVEL_NAMES: Final = {"warning": "warn", "critical": "error", "exception": "error"}
_SECRET: Final = re.compile(
    r"(passw(or)?d|secret([_-]?(key|data))?|token|authorization|(private|client)[_-]?key([_-]?data)?)$", re.IGNORECASE
)
_BEARER: Final = re.compile(r"\b(bearer|basic)\s+[^\s\"']+", re.IGNORECASE)
REDACTED: Final = "(blanked)"
LINES_MAX: Final = 1000
"""Maximum lines per field value; a traceback has a few dozen."""


def configure(
    level: str, *, component: str, stream: BinaryIO | None = None, plain: Callable[[str], str] = lambda text: text
) -> None:
    """Log from this level up to a stream (default: standard output).

    `plain` truncates and escapes every string, because some contain user input.

    Raises:
        KeyError: no such level; the flag parser allows only those of LEVELS.
    """
    threshold = LEVELS[level]
    sink = _Sink(stream or sys.stdout.buffer, component, threshold, plain)
    structlog.configure(
        processors=[
            structlog.processors.CallsiteParameterAdder(
                [structlog.processors.CallsiteParameter.FILENAME, structlog.processors.CallsiteParameter.LINENO]
            ),
            sink.render,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(min(threshold, logging.CRITICAL)),
        logger_factory=lambda *_: sink,
        cache_logger_on_first_use=False,
    )
    root = logging.getLogger()
    root.handlers = [_Bridge(sink)]
    # Libraries log at WARNING or above: their info messages do not help operators.
    root.setLevel(max(threshold, logging.WARNING) if level != "all" else logging.DEBUG)
    logging.captureWarnings(capture=True)


class BoundLogger(Logger, Protocol):
    """A Logger that can also log exceptions; get_logger returns one."""

    def exception(self, event: str, /, **fields: Any) -> Any:
        """Log an unexpected failure with its traceback; call it while handling the exception."""


def get_logger(name: str) -> BoundLogger:
    """Return the logger of one component; every line names it."""
    return cast("BoundLogger", structlog.get_logger(part=name))


class _Sink:
    """Renders and writes lines. structlog calls its methods by the name of the level."""

    def __init__(self, stream: BinaryIO, component: str, threshold: int, plain: Callable[[str], str]) -> None:
        self._stream = stream
        self._plain = plain
        self._component = component
        self._silent = threshold > logging.CRITICAL

    def render(self, _: WrappedLogger, level: str, fields: EventDict) -> bytes:
        event = fields.pop("event", "")
        caller = f"{fields.pop('filename', '?')}:{fields.pop('lineno', 0)}"
        cause = fields.pop("exc_info", None)
        if cause:
            error = cause if isinstance(cause, BaseException) else sys.exc_info()[1]
            if error is not None:
                fields.setdefault("error", f"{type(error).__name__}: {error}")
                fields["traceback"] = "".join(traceback.format_exception(error))
        return self.line(level, caller, str(event), fields)

    def line(self, level: str, caller: str, message: str, fields: Mapping[str, Any]) -> bytes:
        head = {
            "ts": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            "mono": round(time.monotonic(), 6),
            "level": _LEVEL_NAMES.get(level, level),
            "caller": caller,
            "component": self._component,
            "msg": self._plain(_BEARER.sub(REDACTED, message)),
        }
        body = {key: redact(key, value, self._plain) for key, value in fields.items() if key not in head}
        return msgspec.json.encode(head | body, enc_hook=str)

    def write(self, line: bytes) -> None:
        if self._silent:
            return
        try:
            self._stream.write(line + b"\n")
            self._stream.flush()
        except OSError, ValueError:
            self._silent = True  # The reader of our log has gone; the process continues without it.

    debug = info = warning = error = critical = exception = write


def redact(key: str, value: object, plain: Callable[[str], str] = lambda text: text) -> object:
    """Redact secrets in a value: fields whose name suggests one, at any depth, and bearer tokens in strings.

    `plain` is applied to each line of each string.
    """
    if _SECRET.search(key) and value not in ("", None):
        return REDACTED
    if isinstance(value, str):
        without_tokens = _BEARER.sub(REDACTED, value)
        lines = without_tokens.split("\n", LINES_MAX)[:LINES_MAX]
        return "\n".join(map(plain, lines))
    if isinstance(value, Mapping):
        return {plain(str(name)): redact(str(name), member, plain) for name, member in value.items()}
    if isinstance(value, list | tuple):
        return [redact(key, item, plain) for item in value]
    if isinstance(value, bytes):
        return f"{len(value)} bytes"
    return value


class _Bridge(logging.Handler):
    """Passes on what libraries log through the standard logging module."""

    def __init__(self, sink: _Sink) -> None:
        super().__init__()
        self._sink = sink

    def emit(self, record: logging.LogRecord) -> None:
        fields: dict[str, Any] = {"part": record.name}
        error = record.exc_info[1] if record.exc_info else None
        if error:
            fields["error"] = f"{type(error).__name__}: {error}"
            fields["traceback"] = "".join(traceback.format_exception(error))
        caller = f"{Path(record.pathname).name}:{record.lineno}"
        line = self._sink.line(record.levelname.lower(), caller, record.getMessage(), fields)
        self._sink.write(line)
