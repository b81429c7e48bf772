"""Real Helm takes a release of MetalLB through the commands of `lbctl migrate plan`. No Pod runs."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from lab.apiserver.server import serving
from lab.cluster.relay import Listen
from lab.runtime.processes import GO_ENV
from tests.integration.release.helm import NAMESPACE, helm
from tests.support.installs.metallb_chart import stand_in
from tests.support.marks import long
from tests.support.ports import free_port
from tools.release.product import ROOT


@long
async def test_each_form_renders_and_only_the_basic_install_gets_a_further_step(tmp_path: Path) -> None:
    program = helm()
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server:

        def run(*words: str | Path) -> str:
            environment = {"HOME": str(tmp_path), "KUBECONFIG": str(server.kubeconfig)} | GO_ENV
            done = subprocess.run(words, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        def rehearse(command: list[str]) -> tuple[str, str]:
            release = json.loads(run(program, *command[1:], "--dry-run=server", "--output=json"))
            return release["manifest"], release["info"]["notes"]

        def planned(*flags: str) -> list[str]:
            (upgrade,) = json.loads(run(sys.executable, "-m", "lbctl", "migrate", "plan", "--output=json", *flags))["upgrades"]
            return upgrade["command"]

        values = "--set=fullnameOverride=metallb,standInImage=localhost/metallb:v0.16.2"
        run(program, "install", "metallb", stand_in(tmp_path), f"--namespace={NAMESPACE}", "--create-namespace", values)
        manifest, notes = rehearse(planned())
        assert "--fast-failover" in manifest
        assert "basic install" not in notes

        basic = "--set=recommended.enabled=false"
        run(program, "upgrade", "metallb", tmp_path / "metallb", f"--namespace={NAMESPACE}", "--reuse-values", basic)
        manifest, notes = rehearse(planned())
        assert "NET_ADMIN" not in manifest
        (further_step,) = (line.split() for line in notes.splitlines() if line.startswith("  helm upgrade"))
        manifest, _ = rehearse(further_step)
        assert "--traffic-steering" in manifest
