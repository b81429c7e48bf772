"""`make deploy` with the programs of other distributions, which scripts imitate."""

import subprocess
import sysconfig

import pytest

from tools.deploy import cluster, image, nodes, shell, ssh

OUR_PYTHON = sysconfig.get_python_version()


@pytest.fixture
def put(tmp_path, monkeypatch):
    def program(name, script):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return program


def test_the_user_learns_where_the_downloaded_helm_is(put, tmp_path, monkeypatch, capsys):
    put("python", "echo /my cache")
    monkeypatch.setattr(shell, "PYTHON", tmp_path / "python")
    monkeypatch.setenv("PATH", str(tmp_path))
    cluster.provide_clients()
    assert "export PATH=$PATH:'/my cache'" in capsys.readouterr().out


def ctr_command(version, labels):
    node = nodes.parse({"metadata": {"name": "n1", "labels": labels}, "status": {"nodeInfo": {"kubeletVersion": version}}})
    return ssh.Login(node, ssh.Host("n1", "n1", True, ())).ctr("version")[-1]


@pytest.mark.parametrize(
    ("version", "labels", "expected"),
    [
        ("v1.34.3", {}, "ctr"),
        ("v1.34.3+k3s1", {}, "k3s ctr"),
        ("v1.34.3+k0s", {}, "k0s ctr"),
        ("v1.34.3", {"microk8s.io/cluster": "true"}, "microk8s ctr"),
    ],
)
def test_each_distribution_gets_its_own_ctr(version, labels, expected, put):
    for name in ("ctr", "k3s", "k0s", "microk8s"):
        put(name, f'echo {name} "$@"')
    printed = subprocess.check_output(["sh", "-c", ctr_command(version, labels)], text=True)
    assert printed == f"{expected} --namespace k8s.io version\n"


def test_rke2_has_the_socket_of_k3s():
    assert "rke2/bin/ctr --address /run/k3s/containerd/containerd.sock" in ctr_command("v1.34.3+rke2r1", {})


@pytest.mark.parametrize(
    ("has_apt", "in_image", "glibc", "builder"),
    [
        (True, OUR_PYTHON, "2.36", "apt"),
        (True, OUR_PYTHON, "2.35", "podman"),
        (True, "3.0", "2.36", "podman"),
        (False, OUR_PYTHON, "2.36", "podman"),
    ],
)
def test_an_engine_builds_unless_the_machine_suits_apt(has_apt, in_image, glibc, builder, put, tmp_path, monkeypatch):
    monkeypatch.setattr("platform.libc_ver", lambda: ("glibc", glibc))
    monkeypatch.setattr("tools.release.contents.PYTHON", in_image)
    monkeypatch.setenv("PATH", str(tmp_path))
    if has_apt:
        put("apt-get", "")
    put("podman", "")
    assert image.choose_builder("") == builder
