"""`lbctl handover` with a real controller and a real API server."""

from __future__ import annotations

import asyncio
import re
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from config.transfer import HAND_OVER_TO, HANDOVER, TAKE_OVER_FROM
from controller.observe import ADDRESS_ASSIGNED
from lab.waiting import until
from lbctl.__main__ import main
from metallb_py.kube.client import PatchKind
from metallb_py.kube.resources import NAMESPACES, SERVICES
from tests.integration.permissions import allow, create
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster, a_cluster, ips


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    """A controller, and two Services that have 192.168.20.20 and 192.168.20.21."""
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    async with a_cluster(tmp_path) as made, made.controlled():
        await made.pool()
        for name, node in (("old", "n1"), ("new", "n2")):
            await made.service(name)
            await made.address(name)
            await made.endpoint(name, node)
        monkeypatch.setenv("KUBECONFIG", str(made.server.kubeconfig))
        yield made


async def lbctl(*arguments: str) -> int:
    """The exit status of `lbctl handover`."""
    return await asyncio.to_thread(main, ("handover", *arguments))


def said(capsys: pytest.CaptureFixture[str]) -> str:
    """What lbctl printed, in one line and without the log of the controller, which runs in this process."""
    lines = capsys.readouterr().out.splitlines()
    return " ".join(" ".join(line for line in lines if not re.match(r"\d{4}-\d\d-\d\d ", line)).split())


async def test_ip_is_transferred_to_another_service(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    await cluster.change("old", spec={"ports": [{"port": 443}]})
    assert await lbctl("svc/old", "svc/new") == 1
    assert "TCP/443" in said(capsys)
    assert await lbctl("svc/old", "svc/new", "--force") == 0
    assert said(capsys) == (
        "transferring 192.168.20.20 from default/old to default/new default/new has 192.168.20.20; "
        "default/old has 192.168.20.22"
    )
    assert [ips(await cluster.get(name)) for name in ("old", "new")] == ["192.168.20.22", "192.168.20.20"]
    assert await cluster.event("new", "TookOver") == 'Took 192.168.20.20 over from "default/old"'
    assert await cluster.event("old", "HandedOver") == 'Handed 192.168.20.20 over to "default/new"'


async def test_failed_transfer_is_reported_and_leaves_no_annotations(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    await cluster.change("new", metadata={"annotations": {"metallb.io/loadBalancerIPs": "192.168.20.21"}})
    await cluster.service("plain", type="ClusterIP")
    await cluster.endpoint("plain", "n1")
    await cluster.service("broken")
    await cluster.endpoint("broken", "n1", ready=False)
    says = {
        "svc/old svc/new": (
            'default/old keeps 192.168.20.20: "default/new" requests 192.168.20.21; remove metallb.io/loadBalancerIPs'
        ),
        "svc/old svc/plain": 'default/old keeps 192.168.20.20: "default/plain" is not managed by this controller',
        "svc/old svc/broken": "default/broken has no ready endpoints",
        "svc/old svc/gone": "Service default/gone not found; check the namespace",
        "svc/plain svc/new": "default/plain has no external IP to transfer",
        "svc/old svc/old": "source and target are both default/old",
    }
    for arguments, expected in says.items():
        assert await lbctl(*arguments.split()) == 1, arguments
        assert expected in said(capsys), arguments
    assert await lbctl("svc/old", "svc/new", "--force") == 1, "the controller's rules still hold"
    assert 'the transfer failed: "default/new" requests 192.168.20.21' in said(capsys)
    for name in ("old", "new", "plain"):
        assert not {HAND_OVER_TO, TAKE_OVER_FROM, HANDOVER} & set((await cluster.get(name)).metadata.annotations or {})
    assert ips(await cluster.get("old")) == "192.168.20.20"


async def test_owner_of_one_service_gets_instructions_for_the_other(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    await cluster.add(NAMESPACES, "shop")
    await cluster.add(SERVICES, "web", {"namespace": "shop"}, spec={"type": "LoadBalancer", "ports": [{"port": 80}]})
    await allow(
        cluster, "somebody", {"apiGroups": [""], "resources": ["services"], "verbs": ["get", "patch"]}, namespace="default"
    )
    assert await lbctl("svc/old", "shop/web", "--as", "somebody") == 1
    request = "kubectl annotate --overwrite service web -n shop lb.metallb-py.io/take-over-from=default/old"
    assert (
        said(capsys)
        == f"no permission to patch shop/web. The transfer starts when someone with that permission runs: `{request}`"
    )
    await cluster.client.patch(
        SERVICES, "web", {"metadata": {"annotations": {TAKE_OVER_FROM: "default/old"}}}, namespace="shop"
    )
    assert "192.168.20.20" in await cluster.event("old", "HandedOver")


async def requests(cluster: Cluster, *names: str) -> set[str]:
    """The annotations on these Services that request a handover."""
    return {key for name in names for key in (await cluster.get(name)).metadata.annotations or {}} & {
        HAND_OVER_TO,
        TAKE_OVER_FROM,
    }


async def test_copied_annotations_are_not_taken_for_success(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    await cluster.change("new", metadata={"annotations": {TAKE_OVER_FROM: "default/old", HANDOVER: "took default/old"}})
    await cluster.change("old", metadata={"annotations": {HAND_OVER_TO: "default/new"}})
    assert await lbctl("old", "new") == 1
    assert f"{TAKE_OVER_FROM}-" in said(capsys)


async def test_a_second_run_completes_an_abandoned_handover_and_moves_no_other_ip(cluster: Cluster) -> None:
    assert await lbctl("old", "new", "--timeout=0") == 1
    await cluster.event("old", "HandedOver")
    await cluster.address("old")
    assert await lbctl("old", "new") == 0
    assert (ips(await cluster.get("new")), await requests(cluster, "old", "new")) == ("192.168.20.20", set())


@pytest.mark.parametrize(
    ("name", "state", "reason"),
    [("old", "gives default/new", "HandsOver"), ("new", "took default/old", "TakesOver")],
)
async def test_a_handover_in_which_neither_service_has_an_ip_is_not_resumed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str, state: str, reason: str
) -> None:
    async with a_cluster(tmp_path) as cluster:  # Without a controller, the state stays.
        await cluster.service("old")
        await cluster.service("new")
        condition = {
            "type": ADDRESS_ASSIGNED,
            "status": "False",
            "reason": reason,
            "message": "",
            "lastTransitionTime": "2027-01-01T00:00:00Z",
        }
        patch = {"metadata": {"annotations": {HANDOVER: state}}, "status": {"conditions": [condition]}}
        await cluster.client.patch(SERVICES, name, patch, namespace="default", subresource="status", kind=PatchKind.MERGE)
        assert await lbctl("old", "new", "--timeout=0", f"--kubeconfig={cluster.server.kubeconfig}") == 1
        assert f"default/{name} has another transfer in progress" in said(capsys)
        assert await requests(cluster, "old", "new") == set()


@pytest.mark.parametrize(("what", "status"), [("Ctrl-C", 130), ("deleted", 1)])
async def test_an_interrupted_handover_reports_the_state_and_cleans_up(tmp_path: Path, what: str, status: int) -> None:
    async with a_cluster(tmp_path) as cluster:  # Without a controller, the handover stays queued.
        for name in ("old", "new"):
            await cluster.service(name)
        await cluster.write_status("old", {"ip": "192.168.20.20"})
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "lbctl", "handover", "old", "new", "--force", f"--kubeconfig={cluster.server.kubeconfig}"),
            stdout=asyncio.subprocess.PIPE,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # Background jobs ignore it.
        )
        await until(lambda: requests(cluster, "new"))
        if what == "Ctrl-C":
            process.send_signal(signal.SIGINT)
        else:
            await cluster.client.delete(SERVICES, "new", namespace="default")
        output, _ = await process.communicate()
        assert (process.returncode, await requests(cluster, "old")) == (status, set())
        assert b"default/old has 192.168.20.20" in output


@pytest.mark.parametrize(
    ("policy", "flags", "warnings"), [("Local", [], 1), ("Local", ["--traffic-steering"], 0), ("Cluster", [], 0)]
)
async def test_a_possible_move_without_forwarding_is_a_warning(
    cluster: Cluster, capsys: pytest.CaptureFixture[str], policy: str, flags: list[str], warnings: int
) -> None:
    metadata = {"name": "speaker-n1", "namespace": NAMESPACE, "labels": {"app": "metallb", "component": "speaker"}}
    spec = {"nodeName": "n1", "containers": [{"name": "speaker", "image": "image:7", "args": flags}]}
    await create(cluster, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    await cluster.change("new", spec={"externalTrafficPolicy": policy})
    assert await lbctl("svc/old", "svc/new") == 0
    assert " ".join(capsys.readouterr().err.split()).count("n1 cannot forward them") == warnings
