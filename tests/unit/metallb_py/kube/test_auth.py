"""Credentials are loaded from the usual sources, follow rotation, and leave no files behind."""

from __future__ import annotations

import asyncio
import os
import ssl
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from lab.waiting import until
from metallb_py.kube import kubeconfig as kubeconfig_module
from metallb_py.kube.auth import (
    CHECK_INTERVAL_S,
    Credentials,
    CredentialsError,
    load_client_certificate,
    read_service_account,
)
from metallb_py.telemetry.self_signed import self_signed
from tests.support.patience import PATIENCE_S
from tests.unit.metallb_py.kube.kubeconfigs import kubeconfig

POD = {"KUBERNETES_SERVICE_HOST": "10.0.0.1", "KUBERNETES_SERVICE_PORT": "443"}


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def account(tmp_path: Path) -> Path:
    folder = tmp_path / "serviceaccount"
    folder.mkdir()
    (folder / "token").write_text("first\n")
    (folder / "ca.crt").write_text("CA ONE\n")
    (folder / "namespace").write_text("metallb-system\n")
    return folder


def replace_file(path: Path, text: str) -> None:
    """As the kubelet does: a new file under the old name."""
    fresh = path.with_suffix(".new")
    fresh.write_text(text)
    fresh.replace(path)


def test_a_pod_uses_its_service_account(account: Path) -> None:
    credentials = Credentials.from_environment(environment=POD, service_account=account)
    access = credentials.access
    assert (access.server, access.authorization, access.ca) == ("https://10.0.0.1:443", "Bearer first", b"CA ONE")
    assert credentials.namespace() == "metallb-system"


def test_an_ipv6_address_is_put_in_brackets(account: Path) -> None:
    assert read_service_account(account, {"KUBERNETES_SERVICE_HOST": "fd00::1"}).server == "https://[fd00::1]:443"


@pytest.mark.parametrize(
    ("spoil", "message"),
    [
        (lambda folder: (folder / "token").unlink(), "cannot read .*token"),
        (lambda folder: (folder / "token").write_text("\n"), "token is empty"),
        (lambda folder: (folder / "ca.crt").write_bytes(b"\xff"), "cannot read .*ca.crt"),
    ],
)
def test_a_service_account_that_cannot_be_used_is_named(account: Path, spoil: Callable[[Path], object], message: str) -> None:
    spoil(account)
    with pytest.raises(CredentialsError, match=message):
        Credentials.from_environment(environment=POD, service_account=account)


async def test_rotated_token_is_reloaded(account: Path) -> None:
    clock = Clock()
    credentials = Credentials.from_environment(environment=POD, service_account=account, clock=clock)
    replace_file(account / "token", "second\n")
    assert not await credentials.reload_if_changed()
    clock.now = CHECK_INTERVAL_S
    assert await credentials.reload_if_changed()
    assert credentials.access.authorization == "Bearer second"
    clock.now = 2 * CHECK_INTERVAL_S
    assert not await credentials.reload_if_changed()


async def test_rejected_token_is_reloaded_immediately(account: Path) -> None:
    credentials = Credentials.from_environment(environment=POD, service_account=account, clock=Clock())
    assert not await credentials.reload(credentials.access)
    replace_file(account / "token", "second")
    assert await credentials.reload(credentials.access)
    assert credentials.access.authorization == "Bearer second"


async def test_a_failed_reload_is_repeated_although_no_file_has_changed(account: Path) -> None:
    clock = Clock()
    credentials = Credentials.from_environment(environment=POD, service_account=account, clock=clock)
    (account / "token").rename(account / "away")
    assert not await credentials.reload(credentials.access)
    assert "token" in credentials.problem
    (account / "away").rename(account / "token")
    clock.now = CHECK_INTERVAL_S
    assert not await credentials.reload_if_changed()
    assert credentials.problem == ""


async def test_a_token_that_cannot_be_read_for_a_moment_leaves_the_old_one(account: Path) -> None:
    clock = Clock()
    credentials = Credentials.from_environment(environment=POD, service_account=account, clock=clock)
    (account / "token").unlink()
    clock.now = CHECK_INTERVAL_S
    assert not await credentials.reload_if_changed()
    assert credentials.access.authorization == "Bearer first"
    assert "token" in credentials.problem
    (account / "token").write_text("second")
    clock.now = 2 * CHECK_INTERVAL_S
    assert await credentials.reload_if_changed()
    assert credentials.problem == ""


async def test_rotated_ca_is_reloaded(account: Path) -> None:
    credentials = Credentials.from_environment(environment=POD, service_account=account, clock=Clock())
    replace_file(account / "ca.crt", "CA TWO")
    assert await credentials.reload(credentials.access)
    assert credentials.access.ca == b"CA TWO"


def test_precedence_is_flag_then_variable_then_in_cluster(account: Path, tmp_path: Path) -> None:
    given = kubeconfig(tmp_path, user="token: given", name="given")
    variable = kubeconfig(tmp_path, user="token: variable", name="variable")
    environment = POD | {"KUBECONFIG": variable}
    assert Credentials.from_environment(given, environment=environment).access.authorization == "Bearer given"
    assert Credentials.from_environment(environment=environment).access.authorization == "Bearer variable"
    assert Credentials.from_environment(environment=POD, service_account=account).access.authorization == "Bearer first"


@pytest.mark.parametrize(
    ("home", "variable", "used"),
    [("valid", "", "home"), ("missing", "", "first"), ("empty", "", "first"), ("valid", "/no/such/file", "first")],
)
def test_in_a_pod_lbctl_picks_the_cluster_as_kubectl_does(
    account: Path, tmp_path: Path, home: str, variable: str, used: str
) -> None:
    (tmp_path / ".kube").mkdir()
    if home == "valid":
        kubeconfig(tmp_path / ".kube", user="token: home")
    elif home == "empty":
        (tmp_path / ".kube" / "config").write_text("apiVersion: v1\nkind: Config\n")
    environment = POD | {"HOME": str(tmp_path), "KUBECONFIG": variable}
    credentials = Credentials.from_environment(environment=environment, service_account=account, like_kubectl=True)
    assert credentials.access.authorization == f"Bearer {used}"


def test_without_anything_else_the_config_in_the_home_directory_is_used(tmp_path: Path) -> None:
    (tmp_path / ".kube").mkdir()
    kubeconfig(tmp_path / ".kube", user="token: home")
    assert Credentials.from_environment(environment={"HOME": str(tmp_path)}).access.authorization == "Bearer home"


def test_missing_credentials_error_lists_all_sources(tmp_path: Path) -> None:
    with pytest.raises(CredentialsError, match=r"KUBECONFIG and KUBERNETES_SERVICE_HOST are not set.*kube/config is missing"):
        Credentials.from_environment(environment={"HOME": str(tmp_path)})


async def test_files_beside_the_kubeconfig_are_followed(tmp_path: Path) -> None:
    clock = Clock()
    (tmp_path / "token").write_text("first\n")
    (tmp_path / "ca.pem").write_text("CA")
    path = kubeconfig(tmp_path, user="tokenFile: token", cluster="server: 'https://a:1', certificate-authority: ca.pem")
    credentials = Credentials.from_environment(path, environment={}, clock=clock)
    assert (credentials.access.authorization, credentials.access.ca) == ("Bearer first", b"CA")
    assert credentials.namespace() == "mine"
    replace_file(tmp_path / "token", "second\n")
    clock.now = CHECK_INTERVAL_S
    assert await credentials.reload_if_changed()
    assert credentials.access.authorization == "Bearer second"


def an_exec_plugin(folder: Path, *first: str) -> str:
    """A kubeconfig whose plugin returns the expired tokens t1, t2, ..., after running the given commands."""
    plugin = folder / "plugin"
    lines = [
        "#!/bin/sh",
        f"echo x >> {folder}/runs",
        *first,
        'echo \'{"apiVersion":"client.authentication.k8s.io/v1","kind":"ExecCredential",'
        '"status":{"token":"t\'$(wc -l < ' + str(folder) + '/runs)\'","expirationTimestamp":"2020-01-01T00:00:00Z"}}\'',
    ]
    plugin.write_text("\n".join(lines) + "\n")
    plugin.chmod(plugin.stat().st_mode | stat.S_IXUSR)
    return kubeconfig(
        folder, user=f"exec: {{apiVersion: client.authentication.k8s.io/v1, command: {plugin}, interactiveMode: Never}}"
    )


async def test_exec_plugin_reruns_on_token_expiry(tmp_path: Path) -> None:
    clock = Clock()
    credentials = Credentials.from_environment(an_exec_plugin(tmp_path), environment={}, clock=clock)
    assert credentials.access.authorization == "Bearer t1"
    clock.now = CHECK_INTERVAL_S
    assert await credentials.reload_if_changed()
    assert credentials.access.authorization == "Bearer t2"


async def test_exec_plugin_is_async_and_shared_by_concurrent_callers(tmp_path: Path) -> None:
    """From its second run on the plugin waits for a line that only this loop can write."""
    os.mkfifo(pipe := tmp_path / "pipe")
    path = an_exec_plugin(tmp_path, f"[ $(wc -l < {tmp_path}/runs) = 1 ] || read line < {pipe}")
    credentials = Credentials.from_environment(path, environment={}, clock=Clock())
    old = credentials.access
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
        waiting = [group.create_task(credentials.reload(old), name=f"request-{number}") for number in range(3)]
        while True:
            await asyncio.sleep(0.005)
            try:
                descriptor = os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
            except OSError:
                continue  # The plugin does not read yet.
            break
        os.write(descriptor, b"go on\n")
        os.close(descriptor)
    assert [task.result() for task in waiting] == [True, True, True]
    assert credentials.access.authorization == "Bearer t2"


def is_running(pid: str) -> bool:
    state = Path(f"/proc/{pid}/stat")
    return state.exists() and " Z " not in state.read_text()


async def test_cancelled_exec_plugin_is_terminated(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    path = an_exec_plugin(tmp_path, f"echo $$ > {tmp_path}/new && mv {tmp_path}/new {tmp_path}/pid", f"read line < {pipe}")
    async with asyncio.timeout(PATIENCE_S):
        task = asyncio.create_task(kubeconfig_module.read_async(path, os.environ), name="request")
        await until((tmp_path / "pid").exists)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await until(lambda: not is_running((tmp_path / "pid").read_text().strip()))


def test_a_client_certificate_is_loaded_from_memory() -> None:
    certificate, key = self_signed()
    before = len(list(Path("/proc/self/fd").iterdir()))
    load_client_certificate(ssl.create_default_context(), certificate, key)
    with pytest.raises(CredentialsError, match="client certificate cannot be used"):
        load_client_certificate(ssl.create_default_context(), certificate, None)
    assert len(list(Path("/proc/self/fd").iterdir())) == before
