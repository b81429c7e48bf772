"""Queries /status of the local daemons through their Unix sockets, for use on a node or inside a Pod."""

from __future__ import annotations

import http.client
import json
import os
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from cli.facts.model import ReadFailure, Status
from telemetry.unix import short_path

RUN_DIRECTORY = Path("/run/metallb")
TIMEOUT_S: Final = 3.0


class StatusConnection(http.client.HTTPConnection):
    """HTTP over the Unix socket of a daemon."""

    def __init__(self, path: Path) -> None:
        super().__init__("localhost", timeout=TIMEOUT_S)
        self._path = path

    def connect(self) -> None:
        """Open the socket.

        Raises:
            OSError: no process listens there, or we may not connect.
        """
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        with short_path(self._path) as short:
            self.sock.connect(short)


def read_status(path: Path) -> Status:
    """Return the /status document of the daemon behind a socket.

    Raises:
        OSError: the daemon does not respond.
        ValueError: the response is not a status document.
    """
    connection = StatusConnection(path)
    try:
        connection.request("GET", "/status")
        body = connection.getresponse().read()
    finally:
        connection.close()
    document = json.loads(body)
    if not isinstance(document, dict) or "component" not in document:
        raise ValueError("not the status socket of a controller or speaker")
    return document


def find_sockets(environment: Mapping[str, str], lab: Path) -> list[Path]:
    """Return the local daemons' sockets: from $METALLB_STATUS_SOCKET, else this checkout's lab, else /run/metallb."""
    if named := environment.get("METALLB_STATUS_SOCKET"):
        return [Path(one) for one in named.split(":")]
    return _in_lab(lab) or sorted(RUN_DIRECTORY.glob("*.sock"))


def _in_lab(lab: Path) -> list[Path]:
    # os.walk skips the directories of Pods that terminate meanwhile.
    return sorted(
        Path(folder, name) for folder, _, names in os.walk(lab) for name in names if name in {"controller.sock", "speaker.sock"}
    )


def default_sockets() -> list[Path]:
    """Return the default sockets. Local daemons may belong to any cluster, so $KUBECONFIG rules out all but those of its own lab.

    Port-forward needs a kubelet, which the nodes of `make lab` lack.
    """
    lab = Path(os.environ.get("METALLB_LAB", ".lab"))
    if kubeconfig := os.environ.get("KUBECONFIG"):
        return _in_lab(lab / "pods") if Path(kubeconfig).resolve().is_relative_to(lab.resolve()) else []
    return find_sockets(os.environ, lab)


def query(paths: Sequence[Path]) -> tuple[list[Status], list[ReadFailure]]:
    """Return the /status documents behind these sockets, and a ReadFailure for each that does not respond."""
    statuses: list[Status] = []
    failures: list[ReadFailure] = []
    for path in paths:
        try:
            statuses.append(read_status(path))
        except (OSError, ValueError, http.client.HTTPException) as error:
            failures.append(ReadFailure(str(path), str(error) or type(error).__name__))
    return statuses, failures
