"""Builds speakers with more and more optional parts, and writes the loaded modules after each to standard error, as JSON."""

import asyncio
import json
import sys

from metallb_py.kube.auth import Access, Credentials
from metallb_py.kube.client import KubeClient
from speaker import optional, settings
from speaker.edges import linux_edges
from speaker.run import Speaker


async def assemble(*flags):
    configured = settings.read(["--node-name=a", "--ml-bindaddr=192.0.2.1", "--ml-labels=app=metallb", *flags], {})
    client = await KubeClient.connect(Credentials(lambda: Access("https://127.0.0.1:1")))
    speaker = Speaker(configured, linux_edges(configured, client), "metallb-system")
    speaker._tasks()
    speaker.report()
    await client.close()
    return list(sys.modules)


if __name__ == "__main__":
    default = asyncio.run(assemble())
    recommended = asyncio.run(assemble("--fast-failover", "--fast-failover-scope=All", "--traffic-steering"))
    for name in optional._MODULES:
        getattr(optional, name)
    json.dump([default, recommended, list(sys.modules)], sys.stderr)
