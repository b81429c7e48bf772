"""Runs a coroutine so that Ctrl-C ends it without a traceback."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Like asyncio.run(), but the loop handles SIGINT. The default handler may cancel a future while it is being completed."""
    in_main_thread = threading.current_thread() is threading.main_thread()
    handles_sigint = in_main_thread and callable(signal.getsignal(signal.SIGINT))

    async def cancellable() -> T:
        task = asyncio.current_task()
        if handles_sigint and task is not None:
            with suppress(NotImplementedError):  # On Windows, the handler of asyncio.run() stays.
                asyncio.get_running_loop().add_signal_handler(signal.SIGINT, task.cancel)
        return await main

    try:
        return asyncio.run(cancellable())
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None
