"""Startup of the process, and its errors."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support.patience import PATIENCE_S

ROOT = Path(__file__).parents[3]


def started(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "speaker", *arguments],
        cwd=ROOT,
        env={"PATH": "/usr/bin:/bin", "HOME": "/nonexistent"} | environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=PATIENCE_S,
    )


def test_help_lists_the_flags_and_succeeds() -> None:
    ended = started("--help")
    assert ended.returncode == 0
    assert "--ml-bindaddr" in ended.stdout
    assert ended.stderr == ""


def test_starting_leaves_nothing_in_the_home_directory(tmp_path: Path) -> None:
    assert started("--help", HOME=str(tmp_path)).returncode == 0
    assert list(tmp_path.iterdir()) == []


def test_missing_node_name_exits_1() -> None:
    ended = started()
    assert ended.returncode == 1
    assert ended.stderr == "speaker: the node name is not set: use --node-name or METALLB_NODE_NAME\n"


def test_missing_credentials_error_lists_locations() -> None:
    ended = started("--node-name=a")
    assert ended.returncode == 1
    assert "no API server configured" in ended.stderr


def test_missing_namespace_error_names_flag(tmp_path: Path) -> None:
    config = tmp_path / "kubeconfig"
    config.write_text(
        "apiVersion: v1\nkind: Config\ncurrent-context: x\ncontexts: [{name: x, context: {cluster: x, user: x}}]\n"
        "clusters: [{name: x, cluster: {server: 'https://127.0.0.1:1', insecure-skip-tls-verify: true}}]\n"
        "users: [{name: x, user: {token: t}}]\n"
    )
    ended = started("--node-name=a", KUBECONFIG=str(config))
    assert ended.returncode == 1
    assert "--namespace or METALLB_NAMESPACE" in ended.stderr


def test_file_descriptor_limit_is_raised() -> None:
    script = (
        "import resource as r; from speaker.main import raise_descriptor_limit as f;"
        "r.setrlimit(r.RLIMIT_NOFILE, (256, 1024)); f(); f(); print(r.getrlimit(r.RLIMIT_NOFILE))"
    )
    ended = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=True)
    assert ended.stdout == "(1024, 1024)\n"
