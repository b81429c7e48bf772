"""lab.cluster.binaries, against a conda channel on loopback whose programs are shell scripts."""

from __future__ import annotations

import dataclasses
import hashlib
import io
import json
import subprocess
import sys
import tarfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from lab.cluster.binaries import (
    API_SERVER,
    ASSETS_ENV,
    CLUSTER,
    CONDA_FORGE,
    KUBERNETES,
    LAB,
    OTHER_VERSIONS,
    PACKAGES,
    install,
)
from lab.cluster.conda import Archive, Channel
from lab.cluster.update_pins import WANTED
from lab.supervision.lifecycle import PrerequisiteError
from lab.waiting import wait_for
from tests.support.marks import system

pytestmark = system

SERVER = f"/linux-64/kubernetes-server-{KUBERNETES}-0.tar.bz2"


class Site(ThreadingHTTPServer):
    """Has every pinned package, and two unpinned versions of Kubernetes."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.files: dict[str, bytes] = {}
        self.asked: list[str] = []
        self.cut_short = False
        self.may_finish = threading.Event()
        self.may_finish.set()
        self.index: dict[str, object] = {}
        self.pins = [self.add(*each) for each in WANTED]
        for package in PACKAGES.keys() - OTHER_VERSIONS.keys():
            self.add(package, "1.30.2")
            self.add(package, "1.30.10")
        self.files["/linux-64/repodata.json"] = json.dumps({"packages": self.index}).encode()

    def add(self, package: str, version: str) -> Archive:
        written = io.BytesIO()
        with tarfile.open(fileobj=written, mode="w:bz2") as archive:
            for name in PACKAGES.get(package, [package]):
                script = f"#!/bin/sh\necho downloaded v{version}\n".encode()
                entry = tarfile.TarInfo(f"bin/{name}")
                entry.size, entry.mode = len(script), 0o755
                archive.addfile(entry, io.BytesIO(script))
        file, sha256 = f"{package}-{version}-0.tar.bz2", hashlib.sha256(written.getvalue()).hexdigest()
        self.files[f"/linux-64/{file}"] = written.getvalue()
        self.index[file] = {"name": package, "version": version, "build": "0", "build_number": 0, "sha256": sha256}
        return Archive(sha256, f"linux-64/{file}")


class Handler(BaseHTTPRequestHandler):
    server: Site

    def do_GET(self) -> None:
        self.server.asked.append(self.path)
        if (body := self.server.files.get(self.path)) is None:
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[:50])
        if not self.server.cut_short:
            self.server.may_finish.wait()
            self.wfile.write(body[50:])

    def log_message(self, *_arguments) -> None:
        pass


@pytest.fixture
def site() -> Iterator[Site]:
    with Site() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.may_finish.set()
        server.shutdown()


@pytest.fixture
def channel(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Channel:
    monkeypatch.delenv(ASSETS_ENV, raising=False)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setenv("PATH", str(folder_of(tmp_path / "distribution", "3.4.23", "etcd")))
    return Channel(f"http://127.0.0.1:{site.server_port}", tmp_path / "cache", site.pins, "linux-64")


def folder_of(folder: Path, version: str, *programs: str) -> Path:
    folder.mkdir()
    for name in programs:
        (folder / name).write_text(f"#!/bin/sh\necho {folder.name} v{version}\n")
        (folder / name).chmod(0o755)
    return folder


def origins(folder: Path) -> dict[str, str]:
    return {program.name: subprocess.check_output([program], text=True).strip() for program in folder.iterdir()}


def test_every_default_version_has_a_pin_for_amd64() -> None:
    amd64 = dataclasses.replace(CONDA_FORGE, subdir="linux-64")
    assert [each for each in WANTED if not amd64.pinned(*each)] == [], "run: python -m lab.cluster.update_pins"


def test_the_lab_downloads_only_its_own_programs_and_only_once(site: Site, channel: Channel, capsys) -> None:
    folder = install(programs=LAB, channel=channel)
    assert origins(folder) == dict.fromkeys(LAB, f"downloaded v{KUBERNETES}") | {
        "etcd": f"downloaded v{OTHER_VERSIONS['etcd']}"
    }
    progress = capsys.readouterr().err
    assert f"download: kubernetes-server {KUBERNETES}, 0 MB\n" in progress
    assert "\r" not in progress
    assert install(programs=LAB, channel=channel) == folder
    assert (len(site.asked), capsys.readouterr().err) == (4, "")


def test_a_terminal_shows_the_percentage(channel: Channel, capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    install(programs=("kubectl",), channel=channel)
    assert capsys.readouterr().err.endswith(f"\rdownload: kubernetes-client {KUBERNETES}, 0 MB, 100%\n")


def test_a_cluster_and_a_platform_without_pins_take_the_distributions_etcd(channel: Channel) -> None:
    cluster = origins(install(channel=channel))
    assert (cluster.keys(), cluster["etcd"]) == (set(CLUSTER), "distribution v3.4.23")
    unpinned = dataclasses.replace(channel, pins=[])
    assert origins(install(programs=API_SERVER, channel=unpinned))["etcd"] == "distribution v3.4.23"


def test_unpinned_version_is_downloaded_then_cached(site: Site, channel: Channel, capsys) -> None:
    assert origins(install("1.30.2", channel=channel))["kubelet"] == "downloaded v1.30.2"
    assert "kubernetes-node 1.30.2 has no pin" in capsys.readouterr().err
    site.asked.clear()
    install("1.30.2", channel=channel)
    assert site.asked == []


@pytest.mark.parametrize(
    ("version", "message"),
    [("1.3", r"no kubernetes-server 1\.3 .*versions are: .*1\.30\.10, 1\.30\.2"), ("../1", "not a version")],
)
def test_a_version_that_does_not_exist_is_named(channel: Channel, version: str, message: str) -> None:
    with pytest.raises(PrerequisiteError, match=message):
        install(version, channel=channel)


@pytest.mark.parametrize("fault", ["wrong checksum", "404", "the connection ended after 50 of"])
def test_a_failed_download_names_the_remedy_and_the_next_try_works(site: Site, channel: Channel, fault: str) -> None:
    good = site.files.pop(SERVER)
    if fault != "404":
        site.files[SERVER], site.cut_short = good + b"altered", "ended" in fault
    with pytest.raises(PrerequisiteError, match=f"{fault}.*set {ASSETS_ENV} to a directory that has kube-apiserver"):
        install(channel=channel)
    assert [path for path in channel.cache.iterdir() if path.is_dir()] == []
    site.files[SERVER], site.cut_short = good, False
    assert origins(install(channel=channel)).keys() == set(CLUSTER)


def test_a_cache_that_cannot_be_written_names_the_remedy(channel: Channel) -> None:
    channel.cache.touch()
    with pytest.raises(PrerequisiteError, match=r"cannot fill the cache.*XDG_CACHE_HOME"):
        install(channel=channel)


def test_waiters_retry_a_killed_download_once(site: Site, channel: Channel) -> None:
    site.may_finish.clear()
    script = (
        f"from pathlib import *; from lab.cluster.conda import *; {channel!r}.programs('kubernetes-server', '{KUBERNETES}', ())"
    )
    with subprocess.Popen([sys.executable, "-c", script]) as first, ThreadPoolExecutor(4) as pool:
        try:
            wait_for(lambda: site.asked)
            others = [pool.submit(install, programs=("kube-apiserver",), channel=channel) for _ in range(4)]
        finally:
            first.kill()
            site.may_finish.set()
    (folder,) = {each.result() for each in others}
    assert origins(folder) == {"kube-apiserver": f"downloaded v{KUBERNETES}"}
    assert site.asked == [SERVER, SERVER]


def test_a_named_directory_with_every_program_needs_no_cache(channel: Channel, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(ASSETS_ENV, folder_of(tmp_path / "own", "1.31.0", *API_SERVER).name)
    assert install(programs=API_SERVER, channel=channel) == tmp_path / "own"
    assert not channel.cache.exists()


@pytest.mark.parametrize(("own", "downloaded"), [("1.30.0", "1.30.10"), ("1.99.0", KUBERNETES)])
def test_binaries_added_to_envtest_are_not_newer_than_its_api_server(
    channel: Channel, tmp_path: Path, monkeypatch, own: str, downloaded: str
) -> None:
    envtest = (*API_SERVER, "kubectl")
    monkeypatch.setenv(ASSETS_ENV, str(folder_of(tmp_path / "own", own, *envtest)))
    expected = dict.fromkeys(LAB, f"downloaded v{downloaded}") | dict.fromkeys(envtest, f"own v{own}")
    assert origins(install(programs=LAB, channel=channel)) == expected


def test_requested_version_overrides_a_mismatched_directory(channel: Channel, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv(ASSETS_ENV, str(folder_of(tmp_path / "own", "1.31.0", *CLUSTER)))
    assert origins(install("1.30.2", channel=channel))["kube-apiserver"] == "downloaded v1.30.2"
    assert install("1.31.0", channel=channel) == tmp_path / "own"


def test_the_default_version_can_be_required_beside_a_newer_directory(channel: Channel, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv(ASSETS_ENV, str(folder_of(tmp_path / "own", "1.99.0", *CLUSTER)))
    assert install(channel=channel) == tmp_path / "own"
    assert origins(install(channel=channel, exact=True))["kubelet"] == f"downloaded v{KUBERNETES}"


def test_a_mistyped_directory_is_an_error(channel: Channel, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv(ASSETS_ENV, str(tmp_path / "mistyped"))
    with pytest.raises(PrerequisiteError, match=f"{ASSETS_ENV}=.*mistyped has no program kube-apiserver"):
        install(channel=channel)
