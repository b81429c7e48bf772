"""The labs of the ingress tests."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.harness.site import apply_manifests
from lab.harness.stage import Stage
from tests.e2e.ingress.shop import Shop, open_shop
from tests.e2e.installed import install
from tests.support.labs import Lab, running_lab


@pytest.fixture
def shop(lab: Lab, tmp_path: Path) -> Iterator[Shop]:
    """The shop in the session's lab, which has three nodes and the basic install."""
    install(lab)
    with open_shop(lab, tmp_path) as opened:
        yield opened


@pytest.fixture(scope="module")
def own_lab(request: pytest.FixtureRequest, worker_id: str) -> Iterator[Lab]:
    """Another lab, which the tests with the same parameter share: the number of nodes, and then any components."""
    nodes, *components = request.param
    with running_lab(f"ingress-{worker_id}", nodes) as lab:
        apply_manifests(lab.handle, *components)
        asyncio.run(_until_installed(lab))
        yield lab


@pytest.fixture
def own_shop(own_lab: Lab, tmp_path: Path) -> Iterator[Shop]:
    with open_shop(own_lab, tmp_path) as opened:
        yield opened


async def _until_installed(lab: Lab) -> None:
    async with Stage.opened(lab.paths) as stage:
        await stage.until_speakers_ready()
