"""Lines are JSON objects with the promised keys, and no secret gets into one."""

import io
import json
import logging
import time
import warnings
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from config.text import sanitize
from metallb_py.telemetry.log import REDACTED, configure, get_logger, redact


def lines(stream: io.BytesIO) -> list[dict[str, Any]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def test_a_line_has_the_promised_keys_first() -> None:
    stream = io.BytesIO()
    configure("info", component="speaker", stream=stream)
    before = time.monotonic()
    get_logger("engine").info("address_taken_over", address="192.0.2.10", after_s=3.1)
    (line,) = lines(stream)
    assert list(line)[:6] == ["ts", "mono", "level", "caller", "component", "msg"]
    assert before - 0.001 <= line["mono"] <= time.monotonic()
    assert line["ts"].endswith("Z")
    assert line["caller"].startswith("test_log.py:")
    del line["ts"], line["mono"], line["caller"]
    assert line == {
        "level": "info",
        "component": "speaker",
        "msg": "address_taken_over",
        "part": "engine",
        "address": "192.0.2.10",
        "after_s": 3.1,
    }


@pytest.mark.parametrize(
    ("level", "said"),
    [
        ("all", ["debug", "info", "warn", "error"]),
        ("debug", ["debug", "info", "warn", "error"]),
        ("info", ["info", "warn", "error"]),
        ("warn", ["warn", "error"]),
        ("error", ["error"]),
        ("none", []),
    ],
)
def test_levels_go_from_all_to_none(level: str, said: list[str]) -> None:
    stream = io.BytesIO()
    configure(level, component="c", stream=stream)
    log = get_logger("x")
    log.debug("a")
    log.info("b")
    log.warning("c")
    log.error("d")
    assert [line["level"] for line in lines(stream)] == said


def test_an_exception_brings_its_traceback() -> None:
    stream = io.BytesIO()
    configure("info", component="c", stream=stream)
    try:
        int("odd")
    except ValueError as error:
        get_logger("x").exception("failed")
        get_logger("x").warning("failed", exc_info=error)
    first, second = lines(stream)
    assert (first["level"], second["level"]) == ("error", "warn")
    assert first["error"] == second["error"] == "ValueError: invalid literal for int() with base 10: 'odd'"
    assert "test_log.py" in first["traceback"]


def test_library_logs_use_the_same_stream() -> None:
    stream = io.BytesIO()
    configure("info", component="c", stream=stream)
    logging.getLogger("aiohttp.client").warning("lost %s", "connection")
    logging.getLogger("aiohttp.client").info("chatter")
    try:
        Path("/nowhere").read_text(encoding="utf-8")
    except OSError:
        logging.getLogger("asyncio").exception("hook failed")
    first, second = lines(stream)
    assert (first["msg"], first["part"], first["level"]) == ("lost connection", "aiohttp.client", "warn")
    assert (second["level"], second["error"]) == ("error", "FileNotFoundError: [Errno 2] No such file or directory: '/nowhere'")


def test_python_warnings_are_logged() -> None:
    stream = io.BytesIO()
    with warnings.catch_warnings():
        warnings.simplefilter("always")
        configure("info", component="c", stream=stream)
        warnings.warn("old thing", UserWarning, stacklevel=1)
        logging.captureWarnings(capture=False)
    assert "old thing" in lines(stream)[0]["msg"]


@pytest.mark.parametrize("key", ["password", "token", "Authorization", "secret", "secret_key", "client-key-data", "passwd"])
def test_secret_fields_are_redacted(key: str) -> None:
    assert redact(key, "s3cret") == REDACTED
    assert redact(key, {"inner": "s3cret"}) == REDACTED
    assert redact(key, "") == ""


def test_nested_secrets_are_redacted() -> None:
    document = {"spec": {"password": "p", "peers": [{"token": "t", "address": "192.0.2.1"}]}, "raw": b"k", "key": "ns/name"}
    assert redact("document", document) == {
        "spec": {"password": REDACTED, "peers": [{"token": REDACTED, "address": "192.0.2.1"}]},
        "raw": "1 bytes",
        "key": "ns/name",
    }
    assert redact("error", "sent Authorization: Bearer eyJhbGciOi") == f"sent Authorization: {REDACTED}"


def test_object_names_are_not_redacted() -> None:
    assert redact("ml_secret_name", "metallb-memberlist") == "metallb-memberlist"
    assert redact("service", "default/token-server") == "default/token-server"


def test_broken_pipe_is_not_fatal() -> None:
    stream = io.BytesIO()
    configure("info", component="c", stream=stream)
    stream.close()
    get_logger("x").info("first")
    get_logger("x").info("second")


def test_user_text_is_sanitized() -> None:
    stream = io.BytesIO()
    configure("info", component="c", stream=stream, plain=partial(sanitize, longest=10))
    error = ValueError("\x9b31m\ud800" + "9" * 100_000)
    get_logger("p").error("failed", exc_info=error, texts=["\u202e"], named={"\x1b": 1}, several="a\nb")
    line = json.loads(stream.getvalue())
    assert line["error"] == "ValueErro…"
    assert line["traceback"].split("\n")[0] == "ValueErro…"
    assert (line["texts"], line["named"], line["several"]) == ([r"\u202e"], {r"\x1b": 1}, "a\nb")
