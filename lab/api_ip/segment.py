"""Three nodes and a client on the lab's switch, with programs as plain processes."""

from __future__ import annotations

import asyncio
import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from api_ip.settings import HEALTH_PORTS, PROGRAM
from lab.network import netns, topology
from lab.network.setns import inside
from lab.paths import REPO_ROOT
from lab.runtime.processes import GO_ENV


class Segment:
    """The hosts and their processes. Each node has a directory, with a log for each program."""

    def __init__(self, directory: Path, version: int) -> None:
        self.directory = directory
        self.topology = topology.plan(topology.lab_id(directory))
        self.nodes = [node.name for node in self.topology.nodes]
        self.ip = self.topology.network[100] if version == 4 else topology.NETWORK6[0x1000]
        self.processes: dict[tuple[str, str], subprocess.Popen[bytes]] = {}
        for node in self.nodes:
            (directory / node).mkdir()

    def run(self, host: str, command: str) -> str:
        """Return the output of a command, which is split at spaces."""
        return subprocess.check_output(netns.enter(self.topology.netns(host), command.split()), text=True, timeout=180)

    def start(self, node: str, name: str, command: Sequence[str]) -> None:
        """Start a program, unless it is running. It dies with this process."""
        if (node, name) in self.processes and self.processes[node, name].poll() is None:
            return
        entered = netns.enter(self.topology.netns(node), ["setpriv", "--pdeathsig=KILL", *command])
        environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(REPO_ROOT), **GO_ENV}
        with (self.directory / node / f"{name}.log").open("ab") as log:
            self.processes[node, name] = subprocess.Popen(
                entered, cwd=self.directory / node, env=environment, stdout=log, stderr=log, start_new_session=True
            )

    def start_api_ip(self, node: str, *flags: str) -> None:
        """Start `metallb-py api-ip`."""
        self.start(node, PROGRAM, [sys.executable, "-m", "lbctl.entry", PROGRAM, str(self.ip), *flags])

    def kill(self, node: str = "", name: str = "") -> None:
        """Kill a program and its children. An empty argument means all."""
        victims = [self.processes.pop(key) for key in list(self.processes) if node in {"", key[0]} and name in {"", key[1]}]
        for process in victims:
            if process.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        for process in victims:
            process.wait()

    def power_off(self, node: str) -> None:
        """Disconnect a node, so that its clients get no FIN, and kill its programs."""
        self.run(topology.SWITCH, f"ip link set {node} down")
        self.kill(node)
        self.run(node, f"ip address flush to {self.ip}")

    def plug_in(self, node: str) -> None:
        """Connect a node again."""
        self.run(topology.SWITCH, f"ip link set {node} up")

    def holders(self) -> list[str]:
        """Return the nodes whose kernel has the IP."""
        return [node for node in self.nodes if self.run(node, f"ip -oneline address show to {self.ip}")]

    def holder(self) -> str | None:
        """Return the holder, if there is exactly one."""
        holders = self.holders()
        return holders[0] if len(holders) == 1 else None

    def connect(self, host: str, address: str, port: int, timeout_s: float) -> socket.socket:
        """Open a TCP connection from a host."""
        with inside(self.topology.netns(host)):
            return socket.create_connection((address, port), timeout_s)

    def get(self, node: str, path: str) -> str:
        """Return a page from the health port of a node's api-ip, or raise OSError."""
        with closing(http.client.HTTPConnection("localhost")) as connection:
            connection.sock = self.connect(node, "127.0.0.1", HEALTH_PORTS[self.ip.version], 60)
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    def events(self, node: str, event: str) -> list[dict[str, Any]]:
        """Return the lines of api-ip's log with this event."""
        lines = (self.directory / node / f"{PROGRAM}.log").read_text().split("\n")[:-1]
        return [line for line in map(json.loads, lines) if line["msg"] == event]


@contextmanager
def built(directory: Path, version: int = 4) -> Iterator[Segment]:
    """Build the network for an IP of this version, and remove it after the context."""
    segment = Segment(directory, version)
    try:
        asyncio.run(netns.build(segment.topology))
        yield segment
    finally:
        segment.kill()
        netns.tear_down(segment.topology.lab_id)
