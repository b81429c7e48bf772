"""Runs nftables commands through libnftables. A call costs 0.4 ms of CPU, and spawning nft would cost 5 to 13 ms."""

from __future__ import annotations

import asyncio
import ctypes
import functools
from typing import Final

from lab.network.setns import inside

_LIBRARY: Final = "libnftables.so.1"


class DataplaneError(RuntimeError):
    """nftables rejected a ruleset; the message comes from nftables."""


async def apply(namespace: str, commands: str) -> None:
    """Run an `nft -f` script atomically in a namespace.

    It runs in a thread, with its own library context, because deleting rules waits 10 ms or more for an RCU grace period.

    Raises:
        DataplaneError: the script was rejected; the old rules remain in effect.
    """
    await asyncio.to_thread(_apply, namespace, commands)


def _apply(namespace: str, commands: str) -> None:
    library = _library()
    with inside(namespace):
        context = library.nft_ctx_new(0)
        try:
            library.nft_ctx_buffer_error(context)
            if library.nft_run_cmd_from_buffer(context, commands.encode()):
                raise DataplaneError(library.nft_ctx_get_error_buffer(context).decode(errors="replace").strip())
        finally:
            library.nft_ctx_free(context)


@functools.cache
def _library() -> ctypes.CDLL:
    """Load the functions of nftables/libnftables.h that are used here."""
    library = ctypes.CDLL(_LIBRARY)
    library.nft_ctx_new.argtypes, library.nft_ctx_new.restype = (ctypes.c_uint32,), ctypes.c_void_p
    library.nft_run_cmd_from_buffer.argtypes = (ctypes.c_void_p, ctypes.c_char_p)
    library.nft_ctx_get_error_buffer.argtypes, library.nft_ctx_get_error_buffer.restype = (ctypes.c_void_p,), ctypes.c_char_p
    for function in (library.nft_ctx_buffer_error, library.nft_ctx_free):
        function.argtypes = (ctypes.c_void_p,)
    return library
