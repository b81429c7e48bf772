"""Queries /status of the local daemons through their Unix sockets, for use on a node or inside a Pod."""

from __future__ import annotations

import http.client
import json
import os
import socket
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final

from lbctl.facts.model import ReadFailure, Status
from metallb_py.kube.errors import KubeError, error_from_response
from metallb_py.telemetry.unix import short_path

RUN_DIRECTORY = Path("/run/metallb")
POD_SOCKET = Path("/dev/shm/controller.sock")  # noqa: S108 - Only the controller's Pod sees it.
"""Where the manifests put the controller's socket. In that Pod, the default path in RUN_DIRECTORY is mapped to this one."""
TIMEOUT_S: Final = 3.0
FAILURES: Final = (KubeError, OSError, ValueError, http.client.HTTPException)


class _Connection(http.client.HTTPConnection):
    """HTTP over the Unix socket of a daemon."""

    def __init__(self, path: Path, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        """Open the socket.

        Raises:
            OSError: no process listens there, or we may not connect.
        """
        if sys.platform != "linux":
            raise OSError("status sockets need Linux; use a kubeconfig")
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        with short_path(self._path) as short:
            self.sock.connect(short)


def request(path: Path, route: str, body: bytes | None = None, timeout_s: float = TIMEOUT_S) -> bytes:
    """Return a daemon's response to a GET or, with a body, to a POST.

    An error status raises a KubeError, as by port-forward.
    """
    with closing(_Connection(path, timeout_s)) as connection:
        connection.request("GET" if body is None else "POST", route, body)
        response = connection.getresponse()
        if response.status != http.client.OK:
            raise error_from_response(response.status, response.read())
        return response.read()


def read_status(path: Path) -> Status:
    """Return the /status document of the daemon behind a socket.

    Raises:
        OSError: the daemon does not respond.
        ValueError: the response is not a status document.
    """
    document = json.loads(request(path, "/status"))
    if not isinstance(document, dict) or "component" not in document:
        raise ValueError("not the status socket of a controller or speaker")
    return document


def find_sockets(environment: Mapping[str, str], lab: Path) -> list[Path]:
    """Return the local daemons' sockets: from $METALLB_STATUS_SOCKET, else this checkout's lab, else /run/metallb."""
    if named := environment.get("METALLB_STATUS_SOCKET"):
        return [Path(path) for path in named.split(os.pathsep)]
    return _in_lab(lab) or sorted(RUN_DIRECTORY.glob("*.sock"))


def _in_lab(lab: Path) -> list[Path]:
    # os.walk skips the directories of Pods that terminate meanwhile.
    paths = []
    for folder, _, names in os.walk(lab):
        paths += [Path(folder, name) for name in names if name in {"controller.sock", "speaker.sock"}]
    return sorted(paths)


def default_sockets() -> list[Path]:
    """Return the sockets to query if the command line names none.

    With $KUBECONFIG there are none, because local daemons may belong to another cluster. The exception is a kubeconfig of
    `make lab`: its sockets are used, because its nodes lack the kubelet that a port-forward needs.
    """
    lab = Path(os.environ.get("METALLB_LAB", ".lab"))
    if kubeconfig := os.environ.get("KUBECONFIG"):
        of_this_lab = Path(kubeconfig).resolve().is_relative_to(lab.resolve())
        return _in_lab(lab / "pods") if of_this_lab else []
    return find_sockets(os.environ, lab)


def _resolved(path: Path) -> Path:
    is_moved = os.environ.get("METALLB_STATUS_SOCKET") == str(POD_SOCKET)
    if is_moved and path == RUN_DIRECTORY / POD_SOCKET.name:
        return POD_SOCKET
    return path


def query(paths: Sequence[Path]) -> tuple[list[Status], list[ReadFailure]]:
    """Return the /status documents behind these sockets, and a ReadFailure for each that does not respond."""
    statuses: list[Status] = []
    failures: list[ReadFailure] = []
    with ThreadPoolExecutor(len(paths) or 1) as threads:  # All at once, so that the answers describe one moment.
        reads = [threads.submit(read_status, _resolved(path)) for path in paths]
    for path, read in zip(paths, reads, strict=True):
        try:
            statuses.append(read.result())
        except FAILURES as error:
            failures.append(ReadFailure(str(path), str(error) or type(error).__name__))
    return statuses, failures
