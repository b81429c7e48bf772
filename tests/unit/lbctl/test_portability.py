"""lbctl on macOS and Windows. Linux imitates both, and .github/workflows/workstations.yaml runs this file on the real ones.

Those have no kube-apiserver, so a web server plays an empty cluster. This file uses nothing from conftest.py.
"""

import json
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
EXEC_VERSION = "client.authentication.k8s.io/v1"
IMITATED = sys.platform == "linux"


class EmptyCluster(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.headers["Authorization"] == "Bearer from-plugin" else 401)
        self.end_headers()
        self.wfile.write(b'{"metadata": {"resourceVersion": "1"}, "items": []}')


class Server(ThreadingHTTPServer):
    request_queue_size = 128


@pytest.fixture
def port():
    with Server(("127.0.0.1", 0), EmptyCluster) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server.server_port
        server.shutdown()


def write_kubeconfig(path, port):
    credential = json.dumps({"apiVersion": EXEC_VERSION, "kind": "ExecCredential", "status": {"token": "from-plugin"}})
    plugin = {"apiVersion": EXEC_VERSION, "command": sys.executable, "args": ["-c", f"print({credential!r})"]}
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{port}"}}],
        "users": [{"name": "test", "user": {"exec": plugin}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    path.parent.mkdir(parents=True)
    path.write_text(json.dumps(kubeconfig))


@pytest.mark.parametrize("system", ["darwin", "win32"] if IMITATED else [sys.platform])
@pytest.mark.parametrize(
    ("command", "status", "words"),
    [
        ("doctor --pre -v", 0, "no old configuration is left"),
        ("probe 127.0.0.1 --port {port}", 0, "they need Linux"),
        ("status --socket speaker.sock", 2, "status sockets need Linux"),
        ("check docs/examples/pools.yaml", 0, "object"),
    ],
)
def test_a_command_works_or_says_what_needs_linux(system, command, status, words, port, tmp_path):
    home = tmp_path / ("C:" if IMITATED and system == "win32" else "home")
    write_kubeconfig(home / ".kube" / "config", port)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("KUBE", "METALLB", "HOME"))}
    environment |= {"USERPROFILE" if system == "win32" else "HOME": str(home), "METALLB_LAB": str(home), "LBCTL_DEBUG": "1"}
    module = ["tests.unit.lbctl.imitated_system", system] if IMITATED else ["lbctl"]
    arguments = [sys.executable, "-m", *module, *command.format(port=port).split()]
    done = subprocess.run(arguments, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == status, done.stderr
    assert words in done.stdout + done.stderr
