"""A stacked control plane on a Segment: real etcd and kube-apiserver on every node."""

from __future__ import annotations

import http.client
import secrets
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager

from lab.api_ip.segment import Segment
from lab.cluster import binaries, control_plane
from lab.network.topology import API_PORT, CLIENT


class ControlPlanes:
    """Starts the programs, and calls them from the client."""

    def __init__(self, segment: Segment) -> None:
        self._segment = segment
        self._programs = binaries.install(programs=binaries.API_SERVER)
        self._addresses = {node.name: str(node.ip) for node in segment.topology.nodes}
        self._token = secrets.token_hex(16)
        self.pki = control_plane.issue_keys(segment.directory, [str(segment.ip), *self._addresses.values()])
        self._tls = ssl.create_default_context(cafile=self.pki.certificate_path)
        for node in segment.nodes:
            (segment.directory / node / "pki").symlink_to("../pki")
            (segment.directory / node / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")

    def start(self, node: str, *api_flags: str) -> None:
        """Start those of a node's programs that are not running."""
        peers = {name: f"http://{address}:2380" for name, address in self._addresses.items()}
        api_server = [*control_plane.apiserver_command(self._addresses[node], API_PORT), "--bind-address=::", *api_flags]
        for name, *flags in (control_plane.etcd_command(node, peers), api_server):
            self._segment.start(node, name, [str(self._programs / name), *flags])

    @contextmanager
    def request(self, path: str, timeout_s: float, node: str = "") -> Iterator[http.client.HTTPResponse]:
        """Send a GET on a new connection, to a node's own address or else to the shared IP."""
        address = self._addresses.get(node, str(self._segment.ip))
        with (
            closing(http.client.HTTPConnection(address, API_PORT)) as connection,
            self._segment.connect(CLIENT, address, API_PORT, timeout_s) as plain,
        ):
            connection.sock = self._tls.wrap_socket(plain, server_hostname=address)
            connection.request("GET", path, headers={"Authorization": f"Bearer {self._token}"})
            yield connection.getresponse()

    def answers(self, path: str = "/api/v1/namespaces/default", timeout_s: float = 5, node: str = "") -> bool:
        """Return whether a request succeeds. The default one reads from etcd."""
        try:
            with self.request(path, timeout_s, node) as response:
                return response.status == 200
        except OSError, http.client.HTTPException:
            return False
