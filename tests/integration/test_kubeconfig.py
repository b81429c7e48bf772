"""Both daemons take the flag with which MetalLB's are told of a kubeconfig."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("daemon", ["controller", "speaker"])
def test_kubeconfig_flag_overrides_the_variable(daemon: str) -> None:
    command = [sys.executable, "-m", daemon, "--kubeconfig=/flag", "--port=0"]
    environment = {"PATH": os.environ["PATH"], "KUBECONFIG": "/variable", "METALLB_NODE_NAME": "n1"}
    ended = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False, timeout=60)
    assert ended.returncode == 1
    assert "kubeconfig /flag does not exist" in ended.stdout + ended.stderr
