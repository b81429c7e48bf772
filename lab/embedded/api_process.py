"""Runs the API server, embedded or real, as a child process of the supervisor."""

from __future__ import annotations

import asyncio
import os
import sys
from dataclasses import dataclass, field
from typing import Final

import msgspec

from lab.apiserver import real
from lab.network.topology import API_PORT, Topology
from lab.paths import REPO_ROOT, LabError, Paths
from lab.runtime import processes
from telemetry.log import get_logger

API_START_S: Final = 60.0
_PYTHON: Final = {"PYTHONUNBUFFERED": "1", "HOME": "/root"}

log = get_logger(__name__)


class ApiReady(msgspec.Struct):
    """The line by which the API server reports that it is ready."""

    url: str
    ca: str
    token: str
    kubeconfig: str


@dataclass(slots=True)
class ApiServer:
    """The API server as a child process, restarted whenever it ends, with the same port and state."""

    paths: Paths
    topology: Topology
    kind: str = "lab"  # or "real", see lab.apiserver.real
    ready: ApiReady | None = None
    running: processes.Running | None = None
    wanted: asyncio.Event = field(default_factory=asyncio.Event)
    serves: asyncio.Event = field(default_factory=asyncio.Event)

    async def start(self) -> None:
        """Start it and wait until it serves.

        Raises:
            LabError: it ended, or was not ready in time; the message has the log's path.
        """
        cp = self.topology.control_plane
        self.wanted.set()
        scratch = self.paths.api / "process"
        scratch.mkdir(parents=True, exist_ok=True)
        listen = f"{self.topology.netns(cp.name)}={cp.ip}:{API_PORT}"
        argv = ["-m", "lab.apiserver.imitation", "--listen", "127.0.0.1:0", "--listen", listen, "--state", str(self.paths.api)]
        env = _PYTHON
        if self.kind == "real":
            argv[1] = "lab.apiserver.server"
            env = _PYTHON | {real.ASSETS_ENV: os.environ.get(real.ASSETS_ENV, "")}
        log_file = self.paths.logs / "apiserver.log"
        program = processes.Program((sys.executable, *argv), scratch, log_file, cwd=REPO_ROOT, env=env, pipe_stdout=True)
        self.running = await processes.start(program)
        try:
            async with asyncio.timeout(API_START_S if self.kind == "lab" else real.READY_S):
                line = await self.running.line()
            self.ready = msgspec.json.decode(line, type=ApiReady)
            self.serves.set()
        except (TimeoutError, msgspec.DecodeError) as error:
            self.running.kill()
            raise LabError(f"the API server did not start; see {log_file}") from error

    async def stop(self) -> None:
        """Kill it and do not restart it."""
        self.wanted.clear()
        self.serves.clear()
        if self.running is not None:
            self.running.kill()
            await self.running.wait()

    async def allow(self) -> None:
        """Start it again, and wait until it serves.

        Raises:
            LabError: it does not serve in time.
        """
        self.wanted.set()
        try:
            async with asyncio.timeout(API_START_S):
                await self.serves.wait()
        except TimeoutError:
            raise LabError(f"the API server did not restart; see {self.paths.logs / 'apiserver.log'}") from None

    async def keep_running(self) -> None:
        """Restart it after an unexpected exit. Standard output after the first line is discarded; it logs to standard error."""
        while True:
            assert self.running is not None
            while await self.running.line():
                pass
            self.serves.clear()
            log.warning("api_server_ended", status=await self.running.wait())
            await self.wanted.wait()
            await self.start()
