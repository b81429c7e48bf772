"""The local cache of one kind, which tracks the keys that changed. No I/O.

A Reflector writes it, and a reconcile loop reads it between awaits. An object counts as changed only if its fingerprint
differs, so our own status writes and other programs' heartbeats do not wake the loop. It holds views, not whole documents.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType

from metallb_py.kube.objects import KeyedObject, ObjectKey, View

type Fingerprint[T: KeyedObject] = Callable[[T], object]
"""The relevant part of an object: two objects with equal fingerprints lead to the same decisions."""


def full_fingerprint(view: View) -> object:
    """Return the fingerprint for kinds of which every field except the resource version matters."""
    return (
        type(view),
        *(getattr(view, name) for name in view.__struct_fields__ if name != "metadata"),
        *metadata_fingerprint(view),
    )


def metadata_fingerprint(view: View) -> tuple[object, ...]:
    """Return the fields of metadata that a decision may read."""
    meta = view.metadata
    return (meta.uid, meta.labels, meta.annotations, meta.deletion_timestamp, meta.owner_references)


def generation_fingerprint(view: View) -> object:
    """Return the fingerprint for custom resources: status writes do not count, since metadata.generation ignores them."""
    meta = view.metadata
    return (meta.uid, meta.generation, meta.labels, meta.deletion_timestamp)


class Store[T: KeyedObject]:
    """Objects by key. `synced` becomes true with the first complete list and stays so."""

    def __init__(self) -> None:
        self.kind_removed = False
        """Whether it is empty because the API server does not serve the kind, or denies an optional watch."""
        self.synced = False
        self._objects: dict[ObjectKey, T] = {}
        self._changed: set[ObjectKey] | None = None
        """None until take_changed() is called: a store that nobody asks would keep the key of every object that ever
        existed."""
        self._snapshot: Mapping[ObjectKey, T] | None = None
        self._follower: tuple[Fingerprint[T], Callable[[ObjectKey], None]] | None = None

    def follow(self, fingerprint: Fingerprint[T], notify: Callable[[ObjectKey], None]) -> None:
        """Call `notify` when an object is added or deleted, or this fingerprint of it changes.

        It runs during the write, so it must only record the key. There can be one follower.
        """
        self._follower = (fingerprint, notify)

    def __len__(self) -> int:
        return len(self._objects)

    def get(self, key: ObjectKey) -> T | None:
        """Return the object with that key, or None."""
        return self._objects.get(key)

    def snapshot(self) -> Mapping[ObjectKey, T]:
        """Return an immutable snapshot of all objects, cached until the next change."""
        if self._snapshot is None:
            self._snapshot = MappingProxyType(self._objects.copy())
        return self._snapshot

    def take_changed(self) -> frozenset[ObjectKey]:
        """Return the keys added, changed or deleted since the last call; each is reported once. At first, return all keys."""
        taken = frozenset(self._objects if self._changed is None else self._changed)
        self._changed = set()
        return taken

    def put(self, view: T, fingerprint: Fingerprint[T]) -> bool:
        """Store an object; return whether it is new or changed."""
        key = ObjectKey(view.key)
        old = self._objects.get(key)
        self._objects[key] = view
        self._snapshot = None
        self._notify_follower(key, old, view)
        if old is not None and not _differ(old, view, fingerprint):
            return False
        self._mark_changed((key,))
        return True

    def delete(self, key: ObjectKey) -> bool:
        """Remove an object; return whether it was there."""
        old = self._objects.pop(key, None)
        if old is None:
            return False
        self._snapshot = None
        self._notify_follower(key, old, None)
        self._mark_changed((key,))
        return True

    def replace(self, views: Iterable[T], fingerprint: Fingerprint[T], *, keep: Iterable[ObjectKey] = ()) -> bool:
        """Make the store hold exactly these objects; return whether anything changed (always true the first time).

        `keep` names objects that the server still has but whose present revision cannot be read: their last readable revision
        stays.
        """
        fresh = {ObjectKey(view.key): view for view in views}
        for key in keep:
            if key in self._objects and key not in fresh:
                fresh[key] = self._objects[key]
        old = self._objects
        changed = {key for key in old if key not in fresh}
        for key, view in fresh.items():
            if key not in old or _differ(old[key], view, fingerprint):
                changed.add(key)
        first = not self.synced
        self._objects = fresh
        self._snapshot = None
        self._mark_changed(changed)
        self.synced = True
        if self._follower is not None:
            for key in old.keys() | fresh.keys():
                self._notify_follower(key, old.get(key), fresh.get(key))
        return first or bool(changed)

    def _mark_changed(self, keys: Iterable[ObjectKey]) -> None:
        if self._changed is not None:
            self._changed.update(keys)

    def _notify_follower(self, key: ObjectKey, old: T | None, new: T | None) -> None:
        if self._follower is not None:
            fingerprint, notify = self._follower
            try:
                same = old is not None and new is not None and fingerprint(old) == fingerprint(new)
            except Exception:  # noqa: BLE001 - the follower reads the object next and reports the error
                same = False
            if not same:
                notify(key)


def _differ[T: KeyedObject](old: T, new: T, fingerprint: Fingerprint[T]) -> bool:
    """Return whether two revisions may lead to different decisions. A new uid means a new object under an old name."""
    if old.uid != new.uid:
        return True
    if old.version and old.version == new.version:
        return False
    return bool(fingerprint(old) != fingerprint(new))
