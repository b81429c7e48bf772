"""Runs etcd and kube-apiserver for a benchmark that needs no whole lab."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from asyncio.subprocess import Process
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

from lab.clients.kubeconfig import admin_credentials
from metallb_py.kube.client import KubeClient


@asynccontextmanager
async def child(*command: str, **options: Any) -> AsyncIterator[Process]:
    """Run a program within the context, and then terminate it."""
    process = await asyncio.create_subprocess_exec(*command, **options)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.terminate()
            await process.wait()


class ApiServer(NamedTuple):
    """`served` is what `lab apiserver` prints: the url, ca, token and kubeconfig."""

    pid: int
    served: Mapping[str, str]
    client: KubeClient


@asynccontextmanager
async def api_server(state: Path, *flags: str) -> AsyncIterator[ApiServer]:
    """Run `lab apiserver`, with an administrator's client."""
    command = (sys.executable, "-m", "lab", "apiserver", "--listen=127.0.0.1:0", f"--state={state}", *flags)
    async with child(*command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        served = json.loads(await process.stdout.readline())
        client = await KubeClient.connect(admin_credentials(served["kubeconfig"]), retry_for_s=60)
        try:
            yield ApiServer(process.pid, served, client)
        finally:
            await client.close()
