"""The version and image name agree in the manifests, the chart and the docs, and the build starts wherever it is run."""

import dataclasses
import io
import json
import platform
import re
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement

from tools.release import oci
from tools.release.chart import CHART
from tools.release.files import File, write
from tools.release.product import ROOT, product
from tools.release.wheels import LOCK, host_architecture

PLACES = ("README.md", "docs", "manifests", "charts")


def test_every_page_and_manifest_names_the_image_that_is_built() -> None:
    files = [path for place in PLACES for path in ([ROOT / place] if (ROOT / place).is_file() else (ROOT / place).rglob("*"))]
    found = {
        name
        for path in files
        if path.suffix in {".md", ".yaml", ".txt", ".json"}
        for name in re.findall(r"[$\w./:-]+/metallb-py:v[\w.]+", path.read_text(encoding="utf-8"))
    }
    assert found == {product().image, f"$REGISTRY/metallb-py:v{product().version}"}


def test_the_chart_has_the_version_of_the_product() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    image = yaml.safe_load((CHART / "values.yaml").read_text())["image"]["repository"]
    assert (chart["version"], f"{image}:{chart['appVersion']}") == (product().version, product().image)


def test_containerfile_matches_the_image_config() -> None:
    said = re.findall(
        r"^(ENV|USER|WORKDIR|ENTRYPOINT) (.*)$", (ROOT / "Containerfile").read_text().rpartition("FROM")[2], re.MULTILINE
    )
    run = oci.RUN
    assert said == [
        ("ENV", " ".join(run["Env"])),
        ("USER", run["User"]),
        ("WORKDIR", run["WorkingDir"]),
        ("ENTRYPOINT", json.dumps(run["Entrypoint"])),
    ]


def test_the_lock_has_every_dependency_with_hashes_and_without_addresses() -> None:
    lock = LOCK.read_text()
    locked = dict(re.findall(r"(?m)^([\w.-]+)==(\S+).* \\\n +--hash=sha256:", lock))
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project = settings["project"]
    lists = [project["dependencies"], *project["optional-dependencies"].values(), *settings["dependency-groups"].values()]
    wanted = [Requirement(line) for lines in lists for line in lines if not line.startswith("metallb-py")]
    assert [str(library) for library in wanted if locked[library.name] not in library.specifier] == []
    assert "://" not in lock


def test_the_image_has_the_python_that_the_targets_run_on() -> None:
    pinned = re.findall(r"/python-(3\.\d+)\.", (ROOT / "tools/requirements/python.txt").read_text())
    assert pinned == re.findall(r"(?m)^version=(.*)", (ROOT / "tools/python.sh").read_text()) * 2


def test_an_unchanged_layer_keeps_its_digest_between_commits() -> None:
    def layer_digests(commit_time: int, code: bytes) -> list[str]:
        release = dataclasses.replace(product(), timestamp=commit_time)
        content, _ = oci.archive(release, "amd64", [{"usr/library": File(b"same")}, {"usr/program": File(code)}])
        with tarfile.open(fileobj=io.BytesIO(content)) as archive:
            return json.load(archive.extractfile("manifest.json"))[0]["Layers"]

    old_library, old_program = layer_digests(1000, b"old")
    new_library, new_program = layer_digests(2000, b"new")
    assert new_library == old_library
    assert new_program != old_program


def test_the_containerfile_copies_files_without_the_build_time(tmp_path: Path) -> None:
    write({"usr/bin/program": File(b"code"), "link": File(link="/missing")}, tmp_path)
    assert {path.lstat().st_mtime for path in (tmp_path, *tmp_path.rglob("*"))} == {0}


def test_the_build_needs_only_the_standard_library() -> None:
    """The Containerfile and the release workflow install no Python packages; -S hides ours."""
    done = subprocess.run(
        [sys.executable, "-S", "-m", "tools.release", "--help"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(("machine", "architecture"), [("x86_64", "amd64"), ("aarch64", "arm64"), ("armv7l", "armv7l")])
def test_the_default_architecture_is_the_hosts(monkeypatch: pytest.MonkeyPatch, machine: str, architecture: str) -> None:
    monkeypatch.setattr(platform, "machine", lambda: machine)
    assert host_architecture() == architecture
