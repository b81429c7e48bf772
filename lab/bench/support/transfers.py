"""Downloads and uploads over many connections, on links of limited speed."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Final

from lab.cluster.handle import Cluster
from lab.harness.testbed import Testbed
from lab.network.setns import inside
from lab.network.topology import CLIENT, SWITCH
from lab.paths import LabError

CONNECTIONS: Final = 24
WARM_UP_S: Final = 1
TRANSFER_S: Final = 3
_UPLOAD: Final = bytes(50_000)


def deploy_files(cluster: Cluster) -> None:
    """Start the Pods that serve downloads."""
    cluster.apply(Path(__file__).with_name("files.yaml").read_text(encoding="utf-8"))


@contextmanager
def limited(bed: Testbed, machine: str, interface: str) -> Iterator[None]:
    """Let an interface send 100 Mbit/s within the context."""
    bed.cluster.run(machine, "sh", "-c", f"tc qdisc add dev {interface} root tbf rate 100mbit burst 128k latency 20ms")
    try:
        yield
    finally:
        bed.cluster.run(machine, "sh", "-c", f"tc qdisc delete dev {interface} root")


def throughput_mbit(bed: Testbed, target: str, transfer: Callable[[float, HTTPConnection], int]) -> float:
    """Return the total Mbit/s of many connections. `transfer` gets the time from which to count, and returns its bytes."""
    with connect(bed, target) as connections, ThreadPoolExecutor(CONNECTIONS) as pool:
        start = time.monotonic() + WARM_UP_S
        size = sum(pool.map(partial(transfer, start), connections))
    return size * 8 / 1e6 / TRANSFER_S


def download(path: str, start: float, connection: HTTPConnection) -> int:
    """Return the bytes that arrive within TRANSFER_S of `start`."""
    size = 0
    while True:
        connection.request("GET", path)
        with connection.getresponse() as response:
            if response.status != 200:
                raise LabError(f"{connection.host}{path} answers with status {response.status}")
            while data := response.read1(1 << 16):
                if (now := time.monotonic()) > start + TRANSFER_S:
                    return size
                size += len(data) if now > start else 0


def upload(start: float, connection: HTTPConnection) -> int:
    """Return the bytes that arrive within TRANSFER_S of `start`. An answer shows that nginx has read the previous body."""
    size = 0
    while True:
        post(connection, _UPLOAD)
        now = time.monotonic()
        if now > start + TRANSFER_S:
            return size
        if now > start:
            size += len(_UPLOAD)


@contextmanager
def limited_links(bed: Testbed) -> Iterator[None]:
    """Limit what each node sends, and what its switch port sends to it."""
    with ExitStack() as stack:
        for node in bed.cluster.nodes:
            stack.enter_context(limited(bed, node, "eth0"))
            stack.enter_context(limited(bed, SWITCH, node))
        yield


def post(connection: HTTPConnection, body: bytes) -> None:
    """Send a request, and read its answer."""
    connection.request("POST", "/", body)
    connection.getresponse().read()


@contextmanager
def connect(bed: Testbed, target: str) -> Iterator[list[HTTPConnection]]:
    """Yield open connections from the client."""
    with ExitStack() as stack:
        opened = [stack.enter_context(closing(HTTPConnection(bed.ips[target], timeout=10))) for _ in range(CONNECTIONS)]
        for connection in opened:
            connection.auto_open = 0  # It would reconnect outside the client's namespace.
            with inside(bed.cluster.topology.netns(CLIENT)):
                connection.connect()
        yield opened
