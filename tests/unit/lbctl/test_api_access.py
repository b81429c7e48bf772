"""lbctl reaches the cluster that kubectl would, and rides out its temporary errors."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from pathlib import Path

import pytest

from lbctl.__main__ import main
from lbctl.facts.daemons import STATUS_READER, ServiceAccount
from lbctl.facts.probe_client import PROBER
from tests.support.patience import PATIENCE_S
from tests.unit.metallb_py.kube.responder import Line, Request, listing, responding
from tools.release.product import ROOT


async def test_home_kubeconfig_wins_in_a_pod_even_if_its_cluster_is_slow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    asked = Counter[str]()

    async def answer(request: Request, line: Line) -> None:
        asked[request.path] += 1
        await (line.answer(429, b"too many requests") if asked[request.path] == 1 else line.answer(200, listing(1)))

    async with responding(answer) as server:
        config = {
            "current-context": "home",
            "contexts": [{"name": "home", "context": {"cluster": "home"}}],
            "clusters": [{"name": "home", "cluster": {"server": server.url}}],
        }
        (tmp_path / ".kube").mkdir()
        (tmp_path / ".kube" / "config").write_text(json.dumps(config))
        monkeypatch.setattr("lbctl.facts.connect.RETRY_FOR_S", PATIENCE_S)
        monkeypatch.delenv("KUBECONFIG", raising=False)
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("METALLB_STATUS_SOCKET", str(tmp_path / "none.sock"))
        await asyncio.to_thread(main, ["doctor", "--pre"])
    errors = capsys.readouterr().err
    assert f"cluster: home ({server.url})" in errors
    assert "too many requests" not in errors
    assert asked["/api/v1/services"] == 2


@pytest.mark.parametrize(("status", "warns"), [(404, False), (403, True)], ids=["no CRD", "no permission"])
async def test_doctor_expects_missing_crds_before_the_installation(
    status: int, capsys: pytest.CaptureFixture[str], *, warns: bool
) -> None:
    async def answer(request: Request, line: Line) -> None:
        await (line.answer(status, b"no") if "metallb.io" in request.path else line.answer(200, listing(1)))

    async with responding(answer) as server:
        assert await asyncio.to_thread(main, ["doctor", "--pre", "--server", server.url]) == 0
    assert ("cannot read IPAddressPool" in capsys.readouterr().err) is warns


@pytest.mark.parametrize("account", [STATUS_READER, PROBER], ids=lambda account: account.name)
def test_the_hint_for_a_missing_account_names_its_file(account: ServiceAccount) -> None:
    assert f"name: {account.name}" in (ROOT / account.manifest).read_text()


@pytest.mark.parametrize(("subject", "status"), [("ingress/shop", 1), ("ingress shop", 2)])
async def test_a_missing_service_needs_no_access_to_ingresses(subject, status, capsys):
    async def answer(request: Request, line: Line) -> None:
        await (line.answer(403, b"no") if "/ingresses/" in request.path else line.answer(200, listing(1)))

    async with responding(answer) as server:
        assert await asyncio.to_thread(main, ["explain", *subject.split(), "--server", server.url]) == status
    assert "cannot read Ingress default/shop" in capsys.readouterr().err
