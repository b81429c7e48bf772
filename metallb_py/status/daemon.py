"""The sections of /status that the controller and the speaker both have."""

from collections.abc import Mapping, Sequence

from msgspec import Struct


class PendingWrite(Struct, kw_only=True, omit_defaults=True):
    """A write to the API server that has not succeeded yet. A failing one says how often in a row, why, and since when."""

    state: str = ""
    failures: int = 0
    error: str | None = None
    since: str | None = None


WriteQueue = Mapping[str, PendingWrite]
"""The pending writes of one kind, by object."""


class FailingObject(Struct, kw_only=True):
    """An object for which our code raises an exception."""

    object: str
    doing: str
    error: str


class FailuresStatus(Struct, kw_only=True):
    """The number of exceptions since the start, the number of objects that fail now, and the first of those."""

    total: int
    failing: int
    objects: Sequence[FailingObject]


class DaemonStatus(Struct, kw_only=True, tag_field="component"):
    """The base of both documents. Each field is a section, which lbctl decodes on its own. None means unknown."""

    tasks: int | None = None
    stale_views: Mapping[str, int] | None = None
    """The seconds of silence of each kind whose watch is stale."""
    pending_requests: Mapping[str, WriteQueue] | None = None
    failures: FailuresStatus | None = None
