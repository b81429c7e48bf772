"""The chart never runs a mirror of MetalLB, and never drops a release's own image silently.

The rule could be violated through:

    the key      a component's `image`, or the top-level one
    the name     MetalLB's, any other, or one with metallb-py in its host or folder
    the tag      none, a digest, any word, or a version that both products have, now or later
    the release  a new one, one of MetalLB, or one of the previous chart, which may run a mirror already
    the tool     Helm with a cluster, or Argo CD and `helm template`, which cannot see the release
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from lab.apiserver.server import serving
from lab.cluster.relay import Listen
from lab.runtime.processes import GO_ENV
from tests.integration.release.helm import Values, helm, ignored, images, released_chart, template
from tests.support.installs.metallb_chart import stand_in
from tests.support.ports import free_port
from tools.release.chart import CHART
from tools.release.product import product

OUR_TAG = f"v{product().version}"
TAGS = ("", "stable", "v0.14.0", "v0.15.0", "v0.15.0-2", "v0.15.2@sha256:00", "v0.16.0", "v1.0.0")
METALLBS_NAMES = (
    "quay.io/metallb/speaker",
    "quay.io/metallb/controller@sha256",
    "example.org/metallb/speaker",
    "example.org/mirrored-metallb-controller",
)
UNUSUAL_NAMES = ("example.org/lb", "example.org/metallb-py/speaker", "metallb-py.example.org/metallb/speaker")
REMEDY = r"Empty it with (--set=\S+)"


def for_components(repository: str = "", tag: str = "") -> Values:
    image = {"repository": repository, "tag": tag}
    return {"controller": {"image": image}, "speaker": {"image": image}}


@pytest.mark.parametrize("tag", TAGS)
@pytest.mark.parametrize("repository", ["", "example.org/lb/speaker", "example.org/metallb/speaker"])
def test_no_tag_makes_a_components_image_ours(repository: str, tag: str) -> None:
    assert images(template(for_components(repository, tag))) == {product().image}


def test_a_later_chart_runs_no_mirror_of_its_own_version(tmp_path: Path) -> None:
    chart = shutil.copytree(CHART, tmp_path / "chart")
    metadata = chart / "Chart.yaml"
    metadata.write_text(re.sub("appVersion: .*", "appVersion: v0.16.2", metadata.read_text()))
    rendered = template(for_components("example.org/lb/speaker", "v0.16.2"), chart=chart)
    assert images(rendered) == {"localhost/metallb-py:v0.16.2"}


@pytest.mark.parametrize("repository", METALLBS_NAMES)
def test_a_name_of_metallbs_is_listed_as_ignored_under_any_key(repository: str) -> None:
    rendered = template(for_components(repository) | {"image": {"repository": repository, "tag": "v0.14.0"}})
    assert images(rendered) == {product().image}
    assert ignored(rendered) == ["controller.image.repository", "image.repository", "image.tag", "speaker.image.repository"]


@pytest.mark.parametrize("repository", UNUSUAL_NAMES)
def test_without_a_cluster_an_unusual_name_stops_the_chart(repository: str) -> None:
    with pytest.raises(AssertionError, match=REMEDY):
        template(for_components(repository, OUR_TAG))


def test_without_a_cluster_a_components_own_build_stops_the_chart() -> None:
    ours = {"image": {"repository": "example.org/metallb-py", "tag": "build-1"}}
    with pytest.raises(AssertionError, match=REMEDY):
        template(ours | for_components(tag="v0.15.0-2"))
    for harmless in ("", "build-1", "v0.14.9", "v0.15.2@sha256:00"):
        assert images(template(ours | for_components(tag=harmless))) == {"example.org/metallb-py:build-1"}


def test_without_a_cluster_a_migrated_release_ignores_an_unusual_name() -> None:
    assert images(template(for_components("example.org/lb", OUR_TAG), "--set=naming=metallb")) == {product().image}


@pytest.mark.parametrize("naming", ["auto", "metallb"])
@pytest.mark.parametrize("tag", ["build-1", "v0.16.2"])
def test_our_image_counts_with_any_tag(naming: str, tag: str) -> None:
    values = {
        "naming": naming,
        "image": {"repository": "example.org/lb", "tag": tag},
        "speaker": {"image": {"repository": "example.org/metallb/metallb-py-speaker"}},
    }
    assert images(template(values)) == {f"example.org/lb:{tag}", f"example.org/metallb/metallb-py-speaker:{tag}"}


@dataclass(frozen=True)
class Release:
    environment: dict[str, str]

    def helm(self, verb: str, *words: str | Path, status: int = 0) -> str:
        command = [helm(), *verb.split(), "metallb", *words]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def deploy(self, chart: Path, values: str) -> None:
        self.helm("upgrade --install", chart, f"--set=crds.enabled=false,{values}")

    def images(self) -> set[str]:
        return images(self.helm("get manifest"))


@pytest.fixture
async def release(tmp_path: Path) -> AsyncIterator[Release]:
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server:
        yield Release({"HOME": str(tmp_path), "KUBECONFIG": str(server.kubeconfig)} | GO_ENV)


async def test_an_upgrade_stops_for_an_image_that_the_previous_chart_ran(release: Release, tmp_path: Path) -> None:
    old = released_chart(tmp_path)
    in_use = {
        "speaker.image.repository=example.org/lb/speaker,speaker.image.tag=v0.15.0": "example.org/lb/speaker:v0.15.0",
        "controller.image.repository=example.org/lb,controller.image.tag=stable": "example.org/lb:stable",
        "speaker.image.repository=example.org/metallb-py/speaker": "example.org/metallb-py/speaker:v0.15.0",
        "speaker.image.tag=7": "localhost/metallb-py:7",
        "image.repository=example.org/metallb/speaker,image.tag=v0.14.0": "example.org/metallb/speaker:v0.14.0",
    }
    for values, image in in_use.items():
        release.deploy(old, values)
        assert image in release.images()
        (advised,) = re.findall(REMEDY, release.helm("upgrade", CHART, "--reuse-values", status=1))
        for reuse in ("--reuse-values", "--reset-then-reuse-values"):
            named = "--set=image.repository=example.org/metallb-py,image.tag=new"
            rehearsed = release.helm("upgrade", CHART, reuse, advised, named, "--dry-run=server")
            assert images(rehearsed) == {"example.org/metallb-py:new"}

    release.deploy(old, "speaker.image.repository=example.org/lb,speaker.image.tag=build-1")
    assert re.search(REMEDY, release.helm("upgrade", CHART, "--reuse-values", "--set=speaker.image.tag=build-2", status=1))


async def test_an_upgrade_keeps_our_image_and_goes_on_ignoring_metallbs(release: Release, tmp_path: Path) -> None:
    old = released_chart(tmp_path)
    expected = {
        "image.repository=example.org/speaker,image.tag=a": {"example.org/speaker:a"},
        "speaker.image.repository=example.org/metallb-py,speaker.image.tag=a": {"example.org/metallb-py:a", product().image},
        "speaker.image.repository=example.org/lb,speaker.image.tag=v0.15.2": {product().image},
        "speaker.image.repository=example.org/metallb/speaker,speaker.image.tag=v0.15.0": {product().image},
        "speaker.image.tag=v0.14.9": {product().image},
    }
    for values, kept in expected.items():
        release.deploy(old, values)
        release.helm("upgrade", CHART, "--reuse-values")
        assert release.images() == kept, values


async def test_a_new_release_ignores_any_mirror(release: Release) -> None:
    release.deploy(CHART, "speaker.image.repository=example.org/lb,controller.image.repository=example.org/metallb-py/a")
    release.helm("upgrade", CHART, "--reuse-values")
    assert release.images() == {product().image}


async def test_a_migration_replaces_the_running_mirror_whatever_its_name(release: Release, tmp_path: Path) -> None:
    mirror = "example.org/metallb-py/speaker"
    release.deploy(stand_in(tmp_path), f"standInImage={mirror}:v0.15.0,speaker.image.repository={mirror}")
    release.helm("upgrade", CHART, "--reuse-values", f"--set=controller.image.tag={OUR_TAG}")
    assert release.images() == {product().image}
    release.helm("upgrade", CHART, "--reuse-values", "--set=image.tag=new")
    assert release.images() == {"localhost/metallb-py:new"}
