"""Connects to the API server. run() is for subcommands that modify the cluster; read-only ones use collect.py."""

from __future__ import annotations

import argparse
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from lbctl.facts import interruptible
from lbctl.facts.api import cluster_name
from lbctl.options import RETRY_FOR_S, credentials
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient


@asynccontextmanager
async def client_for(login: Credentials) -> AsyncIterator[KubeClient]:
    """Yield a client that repeats a request after a temporary error, and close it."""
    client = await KubeClient.connect(login, user_agent="lbctl", retry_for_s=RETRY_FOR_S)
    try:
        yield client
    finally:
        await client.close()


def run(subcommand: str, action: Callable[[KubeClient, Credentials], Awaitable[int]], options: argparse.Namespace) -> int:
    """Connect to the selected cluster, and return the exit status of `action`."""

    async def connected() -> int:
        login = credentials(options)
        if sys.stderr.isatty():
            print(f"lbctl {subcommand}: cluster {cluster_name(login)}", file=sys.stderr)
        async with client_for(login) as client:
            return await action(client, login)

    return interruptible.run(connected())
