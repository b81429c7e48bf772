"""Runs a whole speaker in the test's process, and so in its network namespace."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec.structs import replace

from speaker.edges import linux_edges
from speaker.run import Speaker
from speaker.settings import read
from tests.support.api_servers import client_of
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster
from tests.support.isolation import PROCESS

ME = "node-a"
NO_INTERFACE = re.compile("")


@asynccontextmanager
async def a_speaker(cluster: Cluster, *flags: str) -> AsyncIterator[Speaker]:
    """Run the speaker of node-a for the duration of the block."""
    assert PROCESS.host_namespace, 'a whole speaker changes routing rules and probes its peers; mark the test needs("root")'
    own = [f"--node-name={ME}", "--port=0", "--health-probe-port=0", f"--status-socket={cluster.path / 'controller.sock'}"]
    nobody = cluster.path / "nobody.sock"  # No spawner listens here, so ExaBGP never starts.
    settings = replace(read([*own, *flags], {}), excluded=NO_INTERFACE, bgp_starter=nobody)
    async with client_of(cluster.server) as client, asyncio.TaskGroup() as group:
        speaker = Speaker(settings, linux_edges(settings, client), NAMESPACE)
        tasks = speaker.start(group)
        try:
            yield speaker
        finally:
            await speaker.leave()
            for task in tasks:
                task.cancel()
    await speaker.layer2.return_paths.stop(replaced=False)  # It closes a socket.
