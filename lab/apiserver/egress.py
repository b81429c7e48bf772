"""Sends kube-apiserver's connections to nodes, Pods and Services through a proxy in this process.

Tests make up those addresses, so a server that shares the host's network must not really dial them. lab.network.guard stops
such connections, but only those that Python makes.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path

from lab.network.guard.sitecustomize import LOG_VARIABLE


class _Tunnel(socketserver.StreamRequestHandler):
    """Serves one HTTP CONNECT request."""

    def handle(self) -> None:
        _, target, _ = self.rfile.readline().decode().split()
        while self.rfile.readline().strip():
            pass
        host, _, port = target.rpartition(":")
        with contextlib.suppress(OSError), socket.create_connection((host.strip("[]"), int(port))) as remote:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            _carry(self.connection, remote)


def _carry(client: socket.socket, remote: socket.socket) -> None:
    peers = {client: remote, remote: client}
    while True:
        readable, _, _ = select.select(list(peers), [], [])
        for source in readable:
            data = source.recv(65536)
            if not data:
                return
            peers[source].sendall(data)


@contextlib.contextmanager
def guarded(state: Path) -> Iterator[list[str]]:
    """Run the proxy, and yield the server's flags for it. Without the guard, do neither."""
    if LOG_VARIABLE not in os.environ:
        yield []
        return
    name = f"lab-egress-{secrets.token_hex(8)}"  # An abstract socket, because a path may be too long.
    connection = {"proxyProtocol": "HTTPConnect", "transport": {"uds": {"udsName": f"@{name}"}}}
    configuration = {
        "apiVersion": "apiserver.k8s.io/v1beta1",
        "kind": "EgressSelectorConfiguration",
        "egressSelections": [{"name": "cluster", "connection": connection}],
    }
    file = state / "egress.json"
    file.write_text(json.dumps(configuration))
    with socketserver.ThreadingUnixStreamServer(f"\0{name}", _Tunnel) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield [f"--egress-selector-config-file={file}"]
        finally:
            proxy.shutdown()
