"""The real API server accepts the bundled ingress-nginx over the released ones."""

from __future__ import annotations

import asyncio
import json
import subprocess
from pathlib import Path

import pytest

from lab.clients.kubectl import INGRESS_MANIFESTS
from lab.cluster import binaries
from tests.support.api_servers import running_server
from tests.support.programs import RELEASED, unpack_released


@pytest.mark.offered("the history back to commit d77255b")
@pytest.mark.parametrize("commit", [RELEASED, "61f6d43a"])
@pytest.mark.parametrize("mode", ["--server-side=false", "--server-side=true"])
async def test_applying_the_bundle_over_a_released_one_turns_the_surge_on(tmp_path: Path, commit: str, mode: str) -> None:
    released = unpack_released(tmp_path, commit) / "manifests" / "ingress-nginx"
    async with running_server(tmp_path / "api") as server:

        async def kubectl(*words: str | Path) -> bytes:
            command = [binaries.install() / "kubectl", f"--kubeconfig={server.kubeconfig}", f"--cache-dir={tmp_path}", *words]
            return await asyncio.to_thread(subprocess.check_output, command)

        await kubectl("apply", mode, "--filename", released)
        await kubectl("apply", mode, "--filename", INGRESS_MANIFESTS)
        stored = await kubectl("get", "daemonset/ingress-nginx-controller", "--namespace=ingress-nginx", "--output=json")
    spec = json.loads(stored)["spec"]
    assert spec["updateStrategy"] == {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
    (container,) = spec["template"]["spec"]["containers"]
    assert container["readinessProbe"]["successThreshold"] == 3
