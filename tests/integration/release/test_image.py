"""The image: the same bytes each time, and daemons that run in it with the rights of the manifests."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from kube.resources import SECRETS
from release.files import once
from tests.api_servers import access_to
from tests.builders import NAMESPACE
from tests.integration.release.container import RUNC, running, unpacked
from tests.integration.test_rbac import there, tokens
from tests.ports import free_port
from tests.unit.controller.cluster import a_cluster

pytestmark = [pytest.mark.needs("root", RUNC)]
ROOT = Path(__file__).parents[3]


def built(to: Path, seed: int) -> Path:
    """An archive of the image."""
    command = (sys.executable, "-m", "release", "image", "--to")
    subprocess.run([*command, to], cwd=ROOT, env=os.environ | {"PYTHONHASHSEED": str(seed)}, check=True)
    return next(to.glob("*.tar"))


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory, testrun_uid: str) -> Path:
    """One for all processes of a run."""
    shared = tmp_path_factory.getbasetemp().parent
    return next(once(shared, "image", testrun_uid.encode(), lambda to: built(to, seed=1)).glob("*.tar"))


@pytest.fixture(scope="module")
def root(archive: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpacked(archive, tmp_path_factory.mktemp("root"))


def test_the_same_input_gives_the_same_image(archive: Path, tmp_path: Path) -> None:
    assert built(tmp_path, seed=2).read_bytes() == archive.read_bytes()


async def test_the_controller_gives_addresses_as_nobody_with_nothing_but_flags(root: Path, tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster:
        token = await tokens(cluster)
        account, run = tmp_path / "account", tmp_path / "run"
        account.mkdir()
        run.mkdir()
        run.chmod(0o777)
        (account / "token").write_text(token["controller"])
        (account / "ca.crt").write_bytes(access_to(cluster.server).ca or b"")
        host, _, port = cluster.server.url.removeprefix("https://").rpartition(":")
        environment = {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port, "METALLB_NAMESPACE": NAMESPACE}
        ports = ("--port=0", "--health-probe-port=0", f"--webhook-port={free_port()}")
        mounts = {"/run/metallb": run, "/var/run/secrets/kubernetes.io/serviceaccount": account}
        at = tmp_path / "controller"
        async with running(
            root, at, "30-controller.yaml", "controller",
            environment=environment, arguments=ports, mounts=mounts, own_network=False,
        ):  # fmt: skip
            await there(cluster.client, SECRETS, "memberlist")
            await cluster.pool()
            await cluster.service()
            assert await cluster.address() == "192.168.20.20"
