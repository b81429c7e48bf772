"""Kubeconfigs are read as kubectl reads them, and leave no temporary files."""

from __future__ import annotations

import base64
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from metallb_py.kube.auth import CredentialsError
from metallb_py.kube.kubeconfig import read
from metallb_py.telemetry.self_signed import self_signed
from tests.support.marks import system
from tests.unit.metallb_py.kube.kubeconfigs import kubeconfig


@pytest.fixture
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder for temporary files that must be empty in the end."""
    folder = tmp_path / "scratch"
    folder.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    yield folder
    assert list(folder.iterdir()) == []


def test_embedded_certificates_leave_no_file(scratch: Path, tmp_path: Path) -> None:
    certificate, key = self_signed()
    embedded = {"client-certificate-data": certificate, "client-key-data": key}
    user = ", ".join(f"{name}: {base64.b64encode(content).decode()}" for name, content in embedded.items())
    cluster = f"server: 'https://a:1', certificate-authority-data: {base64.b64encode(certificate).decode()}"
    path = kubeconfig(tmp_path, user=user, cluster=cluster)
    access = read(path, {})
    assert (access.client_certificate, access.client_key, access.ca) == (certificate, key, certificate)
    assert access.authorization is None
    assert list(scratch.iterdir()) == []


def test_cluster_tls_and_proxy_settings_are_read(tmp_path: Path) -> None:
    cluster = "server: 'https://a:1', insecure-skip-tls-verify: true, tls-server-name: api, proxy-url: 'http://p:3128'"
    access = read(kubeconfig(tmp_path, user="token: t", cluster=cluster), {})
    assert (access.verify, access.tls_server_name, access.proxy) == (False, "api", "http://p:3128")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "- 1",
        '"text"',
        "a: [",
        "current-context: a",
        "current-context: a\ncontexts: [{name: a, context: {cluster: c}}]\nclusters: [{name: c, cluster: {}}]",
        "current-context: a\ncontexts: [{name: a, context: {cluster: c}}]\nclusters: []",
    ],
)
def test_a_kubeconfig_that_cannot_be_used_is_named_in_one_line(tmp_path: Path, text: str) -> None:
    path = tmp_path / "config"
    path.write_text(text)
    with pytest.raises(CredentialsError) as caught:
        read(str(path), {})
    assert str(path) in str(caught.value)
    assert "\n" not in str(caught.value)


def test_a_kubeconfig_that_does_not_exist_is_named(tmp_path: Path) -> None:
    with pytest.raises(CredentialsError, match="nowhere does not exist; set KUBECONFIG"):
        read(str(tmp_path / "nowhere"), {})


def test_a_kubeconfig_that_cannot_be_reached_is_not_skipped_for_the_next(tmp_path: Path) -> None:
    loop = tmp_path / "loop"  # Unlike a closed folder, this stops root too.
    loop.symlink_to(loop)
    (tmp_path / "other").write_text("current-context: other")
    with pytest.raises(CredentialsError, match="loop: "):
        read(f"{loop}:{tmp_path / 'other'}", {})


def test_access_repr_hides_secrets(tmp_path: Path) -> None:
    assert "s3cret" not in repr(read(kubeconfig(tmp_path, user="token: s3cret"), {}))


@system
@pytest.mark.needs("kubectl")
def test_first_file_wins_in_a_merge_and_paths_are_relative_to_it(tmp_path: Path) -> None:
    """The same files in both orders, and what the real kubectl makes of them."""
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "ca.pem").write_text(f"CA {name}")
        cluster = f"server: 'https://{name}:6443/', certificate-authority: ca.pem"
        kubeconfig(tmp_path / name, user=f"token: {name}", cluster=cluster)
    (tmp_path / "two" / "more").write_text(
        "users: [{name: u, user: {username: joe, password: p}}]\nclusters:\ncontexts: null\n"
    )
    files = [tmp_path / "one" / "config", tmp_path / "nowhere", tmp_path / "two" / "config", tmp_path / "two" / "more"]
    for order in (files, files[::-1]):
        path = ":".join(str(file) for file in order)
        command = ["kubectl", "config", "view", "--minify", "--flatten", "--raw", "--output", "json"]
        told = json.loads(
            subprocess.run(command, env=os.environ | {"KUBECONFIG": path}, capture_output=True, check=True).stdout
        )
        cluster, user = told["clusters"][0]["cluster"], told["users"][0]["user"]
        access = read(path, {})
        assert access.server == cluster["server"].rstrip("/")
        assert access.ca == base64.b64decode(cluster["certificate-authority-data"])
        if "username" in user:
            assert access.authorization == "Basic " + base64.b64encode(b"joe:p").decode()
        else:
            assert access.authorization == f"Bearer {user['token']}"


@pytest.mark.parametrize(
    ("user", "headers"),
    [
        ("token: t, as: jane", [("Impersonate-User", "jane")]),
        (
            "as: jane, as-uid: '7', as-groups: [a, b], as-user-extra: {example.org/x: ['y', z]}",
            [
                ("Impersonate-User", "jane"), ("Impersonate-Uid", "7"), ("Impersonate-Group", "a"), ("Impersonate-Group", "b"),
                ("Impersonate-Extra-example.org%2Fx", "y"), ("Impersonate-Extra-example.org%2Fx", "z"),
            ],
        ),
    ],
)  # fmt: skip
def test_impersonation_headers_are_set(tmp_path: Path, user: str, headers: list[tuple[str, str]]) -> None:
    assert list(read(kubeconfig(tmp_path, user=user), {}).headers) == headers


@pytest.mark.parametrize(
    ("user", "cluster", "message"),
    [
        ("auth-provider: {name: azure}", "", 'user "u": auth-provider azure is not supported; use the exec plugin'),
        ("token: t, username: joe", "", "both a token and a username"),
        ("as-groups: [a]", "", "without `as`; set the user"),
        ("tokenFile: none", "", "tokenFile: cannot read .*/none"),
        ("client-key-data: '*'", "", "client-key-data is not base64"),
        ("exec: {command: /bin/true}", "", "exec requires both command and apiVersion"),
        ("exec: {command: nowhere, apiVersion: v1, installHint: Get it.}", "", "executable nowhere not found. Get it."),
        ("exec: {command: 'false', apiVersion: v1}", "", "false failed with status 1"),
        ("exec: {command: 'true', apiVersion: v1}", "", "true printed no ExecCredential"),
        ("exec: {command: echo, args: ['{}'], apiVersion: v1}", "", "echo printed no kind of no apiVersion instead of"),
        ("token: t", "proxy-url: 'socks5://p:1'", 'cluster "c": proxy-url: proxy scheme socks5 is not supported'),
        ("token: 7", "", r"Expected `str`, got `int` - at `\$\.users\[0\]\.user\.token`"),
    ],
)
def test_unsupported_setting_is_rejected_by_name(tmp_path: Path, user: str, cluster: str, message: str) -> None:
    path = kubeconfig(tmp_path, user=user, cluster=f"server: 'https://a:1', {cluster}")
    with pytest.raises(CredentialsError, match=message) as caught:
        read(path, {"PATH": "/usr/bin:/bin"})
    assert path in str(caught.value)


def test_exec_plugin_gets_cluster_info_and_can_return_a_certificate(tmp_path: Path) -> None:
    plugin = tmp_path / "plugin"
    status = '{"clientCertificateData": "CERT", "clientKeyData": "KEY", "expirationTimestamp": "2030-01-01T00:00:00Z"}'
    answer = f'{{"apiVersion": "v1", "kind": "ExecCredential", "status": {status}}}'
    plugin.write_text(
        f'#!/bin/sh\necho "$KUBERNETES_EXEC_INFO" > {tmp_path}/told\necho "$MORE" >> {tmp_path}/told\necho \'{answer}\'\n'
    )
    plugin.chmod(0o700)
    user = (
        "exec: {command: ./plugin, apiVersion: v1, interactiveMode: Never, provideClusterInfo: true, env: [{name: MORE, "
        "value: more}]}"
    )
    meant = "extensions: [{name: client.authentication.k8s.io/exec, extension: {audience: a}}]"
    access = read(kubeconfig(tmp_path, user=user, cluster=f"server: 'https://a:1', tls-server-name: api, {meant}"), {})
    assert (access.client_certificate, access.client_key, access.expires_at) == (b"CERT", b"KEY", 1893456000.0)
    told, more = (tmp_path / "told").read_text().splitlines()
    assert json.loads(told)["spec"] == {
        "interactive": False, "cluster": {"server": "https://a:1", "tls-server-name": "api", "config": {"audience": "a"}},
    }  # fmt: skip
    assert more == "more"


def test_static_token_overrides_the_exec_plugin(tmp_path: Path) -> None:
    user = "token: t, exec: {command: 'false', apiVersion: v1}"
    assert read(kubeconfig(tmp_path, user=user), {}).authorization == "Bearer t"


NESTED_ALIASES = "a0: &a0 x\n" + "".join(f"a{level + 1}: &a{level + 1} [*a{level}, *a{level}]\n" for level in range(20))


@pytest.mark.parametrize(
    ("text", "reason"),
    [(NESTED_ALIASES, "aliases"), ("a: " + "[" * 300 + "]" * 300, "nested too deeply"), ("[" * 5000 + "]" * 5000, "recursion")],
    ids=["aliases", "YAML", "JSON"],
)
def test_a_kubeconfig_has_the_limits_of_other_files(tmp_path: Path, text: str, reason: str) -> None:
    file = tmp_path / "config"
    file.write_text(text)
    with pytest.raises(CredentialsError, match=reason):
        read(str(file), {})
