"""What the chart renders comes back from a real API server without a difference that Argo CD would report.

Argo CD ignores the fields that the server adds. It reads built-in kinds through their Go types, which drop empty values. It has
no type for a CRD, so there it compares each list as a whole.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from lab.apiserver.server import serving
from lab.cluster import binaries
from lab.cluster.relay import Listen
from lab.runtime.processes import GO_ENV
from tests.integration.release.helm import EVERYTHING, NAMESPACE, template
from tests.support.ports import free_port

VALUES = ("", EVERYTHING, "{naming: metallb, recommended: {enabled: false}, frrk8s: {enabled: true}}")


def differences(sent: Any, stored: Any, path: str, *, typed: bool) -> Iterator[str]:
    if isinstance(sent, dict) and isinstance(stored, dict):
        for key, value in sent.items():
            yield from differences(value, stored.get(key), f"{path}.{key}", typed=typed)
    elif typed and isinstance(sent, list) and isinstance(stored, list) and len(sent) == len(stored):
        for index, item in enumerate(sent):
            yield from differences(item, stored[index], f"{path}[{index}]", typed=typed)
    elif typed and stored is None and not sent:
        return
    elif sent != stored:
        yield path


async def test_the_api_server_stores_what_the_chart_renders(tmp_path: Path) -> None:
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server:

        def kubectl(*words: str, stdin: str = "") -> str:
            command = [binaries.install() / "kubectl", f"--kubeconfig={server.kubeconfig}", f"--cache-dir={tmp_path}", *words]
            done = subprocess.run(command, input=stdin, env=GO_ENV, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
            return done.stdout

        kubectl(
            "apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})
        )
        for values in VALUES:
            rendered = filter(None, yaml.load_all(template(values), yaml.CSafeLoader))
            # The server lacks the Prometheus Operator's CRDs.
            sent = [document for document in rendered if not document["apiVersion"].startswith("monitoring.coreos.com/")]
            dry_run = ("apply", "--server-side", "--force-conflicts", "--dry-run=server", "--output=json", "-f", "-")
            stored = json.loads(kubectl(*dry_run, stdin=yaml.safe_dump_all(sent)))["items"]
            paths = []
            for before, after in zip(sent, stored, strict=True):
                name = f"{before['kind']}/{before['metadata']['name']}"
                paths += differences(before, after, name, typed=before["kind"] != "CustomResourceDefinition")
            assert paths == []
