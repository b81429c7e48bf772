"""Recorded error responses of a real API server map to the right exceptions."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from metallb_py.kube.errors import (
    AlreadyExists,
    Conflict,
    Forbidden,
    Gone,
    Invalid,
    KubeError,
    NotFound,
    Status,
    Unauthorized,
    Unreachable,
    error_from_response,
    error_from_status,
)

RECORDED = Path(__file__).parents[3] / "recorded" / "apiserver" / "errors.jsonl"
BY_STATUS: dict[int, tuple[type[KubeError], ...]] = {
    400: (Invalid,),
    401: (Unauthorized,),
    403: (Forbidden,),
    404: (NotFound,),
    405: (Invalid,),
    406: (Invalid,),
    409: (Conflict,),
    410: (Gone,),
    415: (Invalid,),
    422: (Invalid,),
    429: (Unreachable,),
    500: (Unreachable,),
    504: (Unreachable, Gone),
}


def recorded_errors() -> Iterator[tuple[str, int, Any]]:
    return map(json.loads, RECORDED.read_text().splitlines())


@pytest.mark.parametrize(("name", "status", "body"), [pytest.param(*each, id=each[0]) for each in recorded_errors()])
def test_recorded_errors_map_to_exception_types(name: str, status: int, body: Any) -> None:
    content = body.encode() if isinstance(body, str) else json.dumps(body).encode()
    error = error_from_response(status, content)
    assert isinstance(error, BY_STATUS[status]), name
    assert error.status == status
    if isinstance(body, dict) and body.get("message"):
        assert error.message == body["message"]
        assert error.reason == body.get("reason", "")


def test_already_exists_is_distinguished_from_conflict() -> None:
    taken = error_from_status(Status(code=409, reason="AlreadyExists", message='services "a" already exists'))
    assert type(taken) is AlreadyExists
    assert type(error_from_status(Status(code=409, reason="Conflict"))) is Conflict


@pytest.mark.parametrize(
    ("retry_after", "details", "seconds"),
    [("7", "{}", 7.0), ("", '{"retryAfterSeconds": 3}', 3.0), ("soon", "{}", None), ("0", "{}", None), ("", "null", None)],
)
def test_error_carries_retry_after(retry_after: str, details: str, seconds: float | None) -> None:
    error = error_from_response(429, b'{"code": 429, "details": %s}' % details.encode(), retry_after=retry_after)
    assert isinstance(error, Unreachable)
    assert (error.retry_after_s, error.phase) == (seconds, "answer")


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"<html>\n  <b>Bad gateway</b></html>", "HTTP status 502: <html> <b>Bad gateway</b></html>"),
        (b"", "HTTP status 502"),
        (b"\xff\xfe", "HTTP status 502: \ufffd\ufffd"),
        (b'{"reason": "BadGateway"}', "BadGateway"),
    ],
)
def test_an_answer_that_is_no_status_becomes_the_message(body: bytes, message: str) -> None:
    assert error_from_response(502, body).message == message


def test_long_error_body_is_truncated() -> None:
    assert len(error_from_response(502, b"x" * 100_000).message) < 600


def test_other_answers_are_plain_errors() -> None:
    assert type(error_from_response(302, b"")) is KubeError
