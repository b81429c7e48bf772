"""The metadata prefix that identifies a member of this package and its profile, such as `mlpy1 subsecond;`.

Go members forward metadata without reading it. While a member without the marker ("foreign") is alive, no profile faster than
`balanced` is used. Members that accept all keys of a mixed-key cluster add `any key;`. A member that asks all others for
patience names ASKS_PATIENCE instead of its profile. The marker is not authenticated beyond the shared key.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from memberlist.extensions import PROFILE_NAMES

_START: Final = b"mlpy1 "
_END: Final = b";"
_ANY_KEY: Final = b"any key;"
_ONE_KEY: Final = b"one key;"  # An escape, written only if the application's metadata begins with _ANY_KEY or _ONE_KEY.
ASKS_PATIENCE: Final = "waiting"
MARK_MAX: Final = len(_START) + max(map(len, PROFILE_NAMES)) + len(_END)


def marked(profile: str, meta: bytes, *, any_key: bool = False) -> bytes:
    """Prefix the metadata with the profile's marker; without a profile, return it unchanged."""
    if not profile:
        return meta
    if any_key:
        keys = _ANY_KEY
    elif meta.startswith((_ANY_KEY, _ONE_KEY)):
        keys = _ONE_KEY
    else:
        keys = b""
    return _START + profile.encode() + _END + keys + meta


@lru_cache(maxsize=256)
def understands_any_key(meta: bytes) -> bool:
    """Return whether the marker says that its member accepts all keys."""
    _, _, after_profile = meta.partition(_END)
    return meta.startswith(_START) and after_profile.startswith(_ANY_KEY)


def read_mark(meta: bytes) -> tuple[str, bytes]:
    """Split metadata into the configured profile ("" without a marker) and the application's bytes.

    An unknown profile name of up to 32 bytes is returned as it is.
    """
    if not meta.startswith(_START):
        return "", meta
    name, end, rest = meta[len(_START) :].partition(_END)
    if not end or not 0 < len(name) <= 32 or not name.isalnum():
        return "", meta
    if rest.startswith((_ANY_KEY, _ONE_KEY)):
        rest = rest[len(_ANY_KEY) :]  # Both have this length.
    return name.decode("ascii"), rest
