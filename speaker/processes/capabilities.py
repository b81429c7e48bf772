"""Inspects the Linux capabilities of this process, and what an unprivileged process may do on this host."""

from __future__ import annotations

import ctypes
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Final

_HEADER: Final = (ctypes.c_uint32 * 2)(0x20080522, 0)
"""The capget(2) header: _LINUX_CAPABILITY_VERSION_3, and 0 for this thread."""
_TO_CHANGE_USERS: Final = 1 << 0 | 1 << 6 | 1 << 7 | 1 << 8
"""CHOWN, SETGID, SETUID and SETPCAP."""


def may_change_users() -> bool:
    """Return whether this process can chown files to another user, and start unprivileged processes as that user."""
    return _capabilities()[0] & _TO_CHANGE_USERS == _TO_CHANGE_USERS


@cache
def unprivileged_bind_to_device() -> bool:
    """Return whether a process without capabilities may use SO_BINDTODEVICE, as it may since Linux 5.7.

    This is tested rather than inferred from the version, because distributions backport features.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as tried, without_capabilities():
        try:
            tried.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo\0")
        except PermissionError:
            return False
    return True


@contextmanager
def without_capabilities() -> Iterator[None]:
    """Drop all effective capabilities while the body runs; it must not await. Only this thread is affected (capset(2))."""
    saved = _capabilities()
    none_effective = (ctypes.c_uint32 * 6)(0, *saved[1:3], 0, *saved[4:])
    _libc().capset(_HEADER, none_effective)
    try:
        yield
    finally:
        _libc().capset(_HEADER, saved)


def _capabilities() -> ctypes.Array[ctypes.c_uint32]:
    """Return six words: the effective, permitted and inheritable sets of capabilities 0 to 31, and then of 32 to 63."""
    saved = (ctypes.c_uint32 * 6)()
    _libc().capget(_HEADER, saved)
    return saved


@cache
def _libc() -> ctypes.CDLL:
    """Return the C library. It is loaded on first use, because lbctl imports this module on Windows too."""
    return ctypes.CDLL(None)
