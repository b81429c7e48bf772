"""API request errors, classified by what the caller should do next.

The client raises no others. error_from_status is pure, so tests run it on recorded responses of a real server.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal

import msgspec

MESSAGE_LIMIT: Final = 500


class StatusCause(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """One cause of a failure."""

    reason: str = ""


class StatusDetails(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """The details of a Status."""

    causes: tuple[StatusCause, ...] | None = None
    retry_after_seconds: int = 0


class Status(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """meta/v1 Status: the API server's answer when it does not return an object."""

    status: str = ""
    message: str = ""
    reason: str = ""
    code: int = 0
    details: StatusDetails | None = None


class KubeError(Exception):
    """Base: the request failed. Carries the HTTP status (0: there was no response), reason and message."""

    def __init__(self, message: str, *, status: int = 0, reason: str = "") -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason
        self.message = message


class NotFound(KubeError):  # noqa: N818 - named after the situation, so that `except NotFound` reads well; as the others here
    """No such object or kind: create it, forget it, or wait for the kind."""


class Conflict(KubeError):  # noqa: N818
    """The object changed since it was read: read again and decide again."""


class AlreadyExists(Conflict):
    """An object with that name exists: read it."""


class Gone(KubeError):  # noqa: N818
    """The resource version is too old (or, in 504, too new) for the server: list again."""


class Unauthorized(KubeError):  # noqa: N818
    """The server does not accept our credentials: read them again."""


class Forbidden(KubeError):  # noqa: N818
    """Our Role does not allow this: the operator must grant the verb that the message names."""


class Invalid(KubeError):  # noqa: N818
    """The request itself is wrong; repeating it unchanged is useless."""


class Malformed(KubeError):  # noqa: N818
    """The response is not what the API promises."""


Phase = Literal["connect", "exchange", "answer"]


class Unreachable(KubeError):  # noqa: N818
    """The server cannot serve us now: wait, then try again.

    Attributes:
        retry_after_s: the wait the server asked for, in seconds; None if it asked for none.
        phase: how far the request got: no connection, a broken exchange, or a retryable response (429, 5xx).
    """

    def __init__(
        self,
        message: str,
        *,
        phase: Phase,
        retry_after_s: float | None = None,
        status: int = 0,
        reason: str = "",
    ) -> None:
        super().__init__(message, status=status, reason=reason)
        self.phase: Phase = phase
        self.retry_after_s = retry_after_s


class Abandoned(Unreachable):
    """The client gave up the connection, because its server may be dead. A write may have been applied."""


_BY_CODE: Final[Mapping[int, type[KubeError]]] = {
    400: Invalid,
    401: Unauthorized,
    403: Forbidden,
    404: NotFound,
    405: Invalid,
    406: Invalid,
    409: Conflict,
    410: Gone,
    413: Invalid,
    415: Invalid,
    422: Invalid,
}


def error_from_status(status: Status, *, retry_after: str = "") -> KubeError:
    """Return the error for a Status. `retry_after` is the Retry-After header; only seconds are supported."""
    message = status.message or status.reason or f"HTTP status {status.code}"
    details = status.details or StatusDetails()
    causes = details.causes or ()
    if status.code == 504 and any(cause.reason == "ResourceVersionTooLarge" for cause in causes):
        return Gone(message, status=status.code, reason=status.reason)
    if status.code == 409 and status.reason == "AlreadyExists":
        return AlreadyExists(message, status=status.code, reason=status.reason)
    if status.code == 429 or status.code >= 500 or status.code == 0:
        seconds = float(retry_after) if retry_after.isdecimal() else float(details.retry_after_seconds)
        retry_after_s = seconds if seconds > 0 else None
        return Unreachable(message, phase="answer", retry_after_s=retry_after_s, status=status.code, reason=status.reason)
    kind = _BY_CODE.get(status.code, KubeError)
    return kind(message, status=status.code, reason=status.reason)


def error_from_response(code: int, body: bytes, *, retry_after: str = "") -> KubeError:
    """Return the error for a non-2xx response. A body that is not a Status, such as a proxy's page, becomes the message."""
    try:
        status = msgspec.json.decode(body, type=Status)
    except msgspec.DecodeError, UnicodeDecodeError:
        beginning = body[: 4 * MESSAGE_LIMIT].decode("utf-8", "replace")  # A character has up to four bytes.
        one_line = " ".join(beginning.split())
        text = one_line[:MESSAGE_LIMIT]
        status = Status(message=f"HTTP status {code}: {text}" if text else "")
    return error_from_status(msgspec.structs.replace(status, code=code), retry_after=retry_after)
