"""Decodes list responses and watch events.

An undecodable object is reported by key and does not affect the others.
"""

from __future__ import annotations

from contextlib import suppress
from enum import StrEnum
from typing import Final

import msgspec

from config.kinds.meta import ObjectMeta
from metallb_py.kube.errors import Malformed, Status, error_from_status
from metallb_py.kube.objects import KeyedObject, ObjectKey, key_of
from metallb_py.kube.resources import Resource, Unreadable


class EventKind(StrEnum):
    """The type of a watch event."""

    ADDED = "ADDED"
    MODIFIED = "MODIFIED"
    DELETED = "DELETED"
    BOOKMARK = "BOOKMARK"


class Undecoded(msgspec.Struct, frozen=True):
    """An object that could not be read: its key, and what is wrong with it.

    `cause` is the exception if our own code failed.
    """

    key: ObjectKey
    problem: str
    cause: Exception | None = None


class Listing[T: KeyedObject](msgspec.Struct, frozen=True):
    """All objects of a kind at one moment. `resource_version` is where a watch continues."""

    items: list[T]
    undecoded: tuple[Undecoded, ...]
    resource_version: str


class WatchEvent[T: KeyedObject](msgspec.Struct, frozen=True):
    """One line of a watch. `object` is None in a bookmark, and when the object could not be read (then `undecoded` is set)."""

    kind: EventKind
    object: T | None
    resource_version: str
    undecoded: Undecoded | None = None


class _ListMeta(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    resource_version: str = ""
    continue_: str = msgspec.field(default="", name="continue")


class _List(msgspec.Struct, frozen=True, kw_only=True):
    metadata: _ListMeta = _ListMeta()
    items: tuple[msgspec.Raw, ...] | None = None


class _WatchLine(msgspec.Struct, frozen=True, kw_only=True):
    type: str
    object: msgspec.Raw


class _Name(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    name: str = ""
    namespace: str = ""
    resource_version: str = ""


class _Identified(msgspec.Struct, frozen=True, kw_only=True):
    """The fields that identify an object. A bookmark has only the resource version."""

    metadata: _Name = _Name()

    @property
    def key(self) -> ObjectKey:
        return key_of(ObjectMeta(name=self.metadata.name, namespace=self.metadata.namespace))


_READ_LIST: Final = msgspec.json.Decoder(_List)
_READ_LINE: Final = msgspec.json.Decoder(_WatchLine)
_READ_STATUS: Final = msgspec.json.Decoder(Status)
_READ_IDENTITY: Final = msgspec.json.Decoder(_Identified)
_ITEMS: Final = b'"items":['
_NEXT_ITEM: Final = (b',{"metadata":', b',{"apiVersion":')
"""How built-in and custom resources begin in a list."""
BATCH_BYTES: Final = 1 << 18


def decode_object[T: KeyedObject](resource: Resource[T], document: bytes) -> T:
    """Return the object in a response.

    Raises:
        Malformed: the response is not such an object.
    """
    try:
        return resource.decode(document)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Malformed(f"{resource.kind} {_identify(document).key}: {error}") from error


def decode_page[T: KeyedObject](resource: Resource[T], body: bytes) -> tuple[Listing[T], str]:
    """Return the objects in one page of a list, and the token for the next page; empty after the last.

    Raises:
        Malformed: the response is not a list.
    """
    try:
        page = _READ_LIST.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Malformed(f"the list of {resource.plural} cannot be read: {error}") from error
    items: list[T] = []
    undecoded: list[Undecoded] = []
    for raw in page.items or ():
        try:
            items.append(resource.decode(raw))
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            undecoded.append(_undecoded(_identify(raw).key, error))
    return Listing(items, tuple(undecoded), page.metadata.resource_version), page.metadata.continue_


class ListReader[T: KeyedObject]:
    """Decodes an unpaginated list while it arrives, so that the document is never in memory as a whole.

    It cuts the buffer where an item seems to begin, and decodes what lies before. If that is no JSON, the cut was inside an
    item, and it waits for more bytes.
    """

    def __init__(self, resource: Resource[T]) -> None:
        self._resource = resource
        self._pending = bytearray()
        self._cut_at = BATCH_BYTES
        self._items: list[T] = []
        self._undecoded: list[Undecoded] = []

    def feed(self, data: bytes) -> None:
        """Take the next bytes."""
        pending = self._pending
        pending += data
        if len(pending) < self._cut_at:
            return
        self._cut_at = 2 * len(pending)  # If this cut fails, wait for twice as much, which keeps the effort linear.
        start = pending.find(_ITEMS) + len(_ITEMS)
        has_items = start >= len(_ITEMS)  # Otherwise find() has returned -1.
        cut = max(pending.rfind(beginning) for beginning in _NEXT_ITEM)
        if has_items and start < cut:
            with suppress(Malformed):
                self._decode(bytes(pending[:cut]) + b"]}")
                del pending[start : cut + 1]  # The list's header stays, for the next batch.
                self._cut_at = BATCH_BYTES

    def end(self) -> Listing[T]:
        """Return the list.

        Raises:
            Malformed: the response is not a list.
        """
        version = self._decode(bytes(self._pending))
        return Listing(self._items, tuple(self._undecoded), version)

    def _decode(self, document: bytes) -> str:
        page, _ = decode_page(self._resource, document)
        self._items += page.items
        self._undecoded += page.undecoded
        return page.resource_version


def _undecoded(key: ObjectKey, error: Exception) -> Undecoded:
    cause = error.__cause__ if isinstance(error, Unreadable) else None
    return Undecoded(key, str(error), cause if isinstance(cause, Exception) else None)


def _identify(document: bytes | msgspec.Raw) -> _Identified:
    """Identify an object that cannot be decoded. Its key is "?" if even its metadata is unreadable."""
    try:
        return _READ_IDENTITY.decode(document)
    except msgspec.DecodeError, UnicodeDecodeError:
        return _Identified(metadata=_Name(name="?"))


def decode_event[T: KeyedObject](resource: Resource[T], line: bytes) -> WatchEvent[T]:
    """Return the event in one line of a watch.

    Raises:
        KubeError: the line reports an error, or is not a watch event.
    """
    try:
        parts = _READ_LINE.decode(line)
        if parts.type == "ERROR":
            raise error_from_status(_READ_STATUS.decode(parts.object))
        kind = EventKind(parts.type)
        if kind is EventKind.BOOKMARK:
            return WatchEvent(kind, None, _READ_IDENTITY.decode(parts.object).metadata.resource_version)
    except (msgspec.DecodeError, UnicodeDecodeError, ValueError) as error:
        raise Malformed(f"the watch of {resource.plural} sent an invalid event: {error}") from error
    try:
        view = resource.decode(parts.object)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        identity = _identify(parts.object)
        return WatchEvent(kind, None, identity.metadata.resource_version, _undecoded(identity.key, error))
    return WatchEvent(kind, view, view.version)
