"""The tag and the name that `make deploy` gives to a build."""

import dataclasses
import json
import os
import tarfile

import pytest

from tools.deploy import image, shell
from tools.release import oci
from tools.release.files import File
from tools.release.product import product


@pytest.fixture
def build(tmp_path):
    def archive(code, commit="a"):
        release = dataclasses.replace(product(image.BUILD_NAME), revision=commit, timestamp=ord(commit))
        content, _ = oci.archive(release, "amd64", [{"program": File(code)}])
        path = tmp_path / "build.tar"
        path.write_bytes(content)
        return path

    return archive


def test_the_tag_changes_with_the_files_and_not_with_the_commit(build):
    first = image.content_tag([build(b"old")])
    assert image.content_tag([build(b"old", commit="b")]) == first
    assert image.content_tag([build(b"new")]) != first


def test_a_renamed_archive_has_the_new_name_in_both_indexes(build, tmp_path):
    source = build(b"code")
    image.rename(source, tmp_path / "new.tar", "example.org/lb:1")
    assert image.content_tag([tmp_path / "new.tar"]) == image.content_tag([source])
    with tarfile.open(tmp_path / "new.tar") as renamed:
        assert json.load(renamed.extractfile("manifest.json"))[0]["RepoTags"] == ["example.org/lb:1"]
        assert set(json.load(renamed.extractfile("index.json"))["manifests"][0]["annotations"].values()) == {"example.org/lb:1"}


def test_an_image_is_built_again_only_if_its_sources_have_changed(build, tmp_path, monkeypatch):
    runs = tmp_path / "runs"
    docker = tmp_path / "docker"
    docker.write_text(f'#!/bin/sh\nif [ "$1" = save ]; then cp {build(b"code")} "$3"; else echo build >> {runs}; fi\n')
    docker.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(image, "ROOT", tmp_path)
    monkeypatch.chdir(tmp_path)
    shell.WORK.mkdir(parents=True)

    first = image.build("docker", ["amd64"])
    assert image.build("docker", ["amd64"]) == first
    assert runs.read_text().split() == ["build"]

    (tmp_path / "Containerfile").write_text("FROM scratch")
    image.build("docker", ["amd64"])
    assert runs.read_text().split() == ["build", "build"]
