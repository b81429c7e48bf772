"""Real Helm upgrades a release of chart 0.4.0 on a real API server."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from lab.apiserver.server import serving
from lab.cluster.relay import Listen
from release.chart import CHART
from release.product import ROOT
from tests.integration.release.helm import helm
from tests.ports import free_port

RELEASED = "16ee58ec"
ALONE = "fast failover is on without traffic steering"


def released_chart(folder: Path) -> Path:
    archive = subprocess.run(["git", "archive", RELEASED, "charts"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks commit {RELEASED}")
    subprocess.run(["tar", "--extract"], cwd=folder, input=archive.stdout, check=True)
    return folder / "charts" / CHART.name


async def test_reused_values_keep_their_meaning_and_one_more_gives_the_recommended_install(tmp_path: Path) -> None:
    program, old = helm(), released_chart(tmp_path)
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server:

        def run(*words: str | Path, status: int = 0) -> str:
            environment = {"HOME": str(tmp_path), "KUBECONFIG": str(server.kubeconfig)}
            done = subprocess.run([program, *words], env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == status, done.stderr
            return done.stdout + done.stderr

        def features() -> set[str]:
            lines = {line.strip(" -") for line in run("get", "manifest", "lb").splitlines()}
            return lines & {"fast-failover", "fast-failover-scope=All", "traffic-steering"}

        run("install", "lb", old, "--set=fastFailover.enabled=true,crds.enabled=false")
        assert ALONE in run("upgrade", "lb", CHART, "--reuse-values")
        assert features() == {"fast-failover"}
        assert "WARNING" not in run("upgrade", "lb", CHART, "--reuse-values", "--set=recommended.enabled=true")
        assert features() == {"fast-failover", "fast-failover-scope=All", "traffic-steering"}
        assert "speaker.secretName" in run("upgrade", "lb", CHART, "--reuse-values", "--set=controller.enabled=false", status=1)
