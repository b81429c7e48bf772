"""A daemon that cannot start ends the wait for it, with the end of its log."""

import asyncio
import re
from pathlib import Path

import pytest

from lab.cluster import binaries
from lab.cluster.start_failures import StartError
from lab.demos import runner
from lab.harness.stage import Stage
from lab.supervision.cleanup import leftovers
from lab.waiting import wait_for
from tests.support.labs import Lab, a_lab

pytestmark = pytest.mark.needs("root", "nft")
CRASH = ("python3", "-Sc", "raise SystemExit('the cause')")


async def wait_for_ever(stage: Stage, _reporter: runner.Reporter, _keep: object) -> str:
    stage.user.run("create", "deployment", "daemon", "--image=metallb-py", "--", *CRASH)
    await asyncio.Event().wait()
    return ""


def test_a_crashing_daemon_ends_the_demo(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)  # This process keeps its handlers.
    paths = a_lab("crashing").paths
    assert runner.run(paths, runner.Demo("demo", 1, wait_for_ever), keep=False) == 1
    assert "cannot start (exit status 1). Its last lines:\n    the cause\n" in capsys.readouterr().err
    assert leftovers(paths) == []


@pytest.mark.parametrize("program", ["etcd", "kube-proxy"])
def test_a_failing_component_ends_the_start(program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for real in binaries.install(programs=binaries.LAB).iterdir():
        if real.name != program:
            binaries.link(real, tmp_path / real.name)
    (tmp_path / program).write_text("#!/bin/sh\necho the cause >&2; exit 3\n")
    (tmp_path / program).chmod(0o755)
    monkeypatch.setenv(binaries.ASSETS_ENV, str(tmp_path))
    broken = a_lab("failing-component")
    said = broken.command("up", "--nodes=1", status=1)
    assert re.search(rf"{program} cannot start on \w+ \(exit status 3\)\. \S+ ends with: the cause", said), said
    wait_for(lambda: not leftovers(broken.paths), "the supervisor to end")


def test_a_broken_workload_ends_the_wait_for_its_pods_until_it_is_repaired(lab: Lab) -> None:
    def deploy(delay_s: int = 0, **fields: object) -> None:
        container = {"name": "daemon", "readinessProbe": {"httpGet": {"port": 80}, "initialDelaySeconds": delay_s}, **fields}
        template = {"metadata": {"labels": {"app": "daemon"}}, "spec": {"containers": [container]}}
        spec = {"selector": {"matchLabels": {"app": "daemon"}}, "template": template}
        metadata = {"name": "daemon", "namespace": "broken"}
        lab.handle.apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec})

    lab.user.run("create", "namespace", "broken")
    try:
        deploy(image="metallb-py", command=CRASH)
        with pytest.raises(StartError, match=r"Pod broken/daemon-\S+ cannot start .*\n    the cause"):
            lab.handle.wait_installed("broken")

        # The old Pod goes on crashing until the new one is ready.
        deploy(delay_s=8, image="nginx")
        lab.handle.wait_installed("broken")

        deploy(image="unknown")
        with pytest.raises(StartError, match="the lab has no image 'unknown'"):
            lab.handle.wait_for_pods("broken")
    finally:
        lab.user.run("delete", "namespace", "broken", "--wait=false")
