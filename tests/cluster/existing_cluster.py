"""Lets tests use the cluster of `make cluster`, if METALLB_CLUSTER names its state directory."""

import asyncio
import contextlib
import os
import re
import threading
from collections.abc import Iterator
from pathlib import Path

from lab.cluster.relay import Listen, bind, relay
from lab.paths import Paths
from tests.support.isolation import PROCESS

STATE = os.environ.get("METALLB_CLUSTER")


@contextlib.contextmanager
def reachable() -> Iterator[None]:
    """Relay its API server's port from the tests' loopback to the host's."""
    if not STATE or not PROCESS.host_namespace:
        yield
        return
    kubeconfig = Paths(Path(STATE)).kubeconfig.read_text()
    port = int(re.search(r"https://127\.0\.0\.1:(\d+)", kubeconfig)[1])
    listener = bind(Listen("127.0.0.1", port))
    done = threading.Event()

    async def serve() -> None:
        async with relay(listener, lambda: Listen("127.0.0.1", port, PROCESS.host_namespace)):
            await asyncio.to_thread(done.wait)

    thread = threading.Thread(target=asyncio.run, args=[serve()])
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
