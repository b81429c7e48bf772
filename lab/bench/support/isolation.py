"""Keeps benchmarks off the host's network, by the same rule as tests."""

from __future__ import annotations

import os
from pathlib import Path

from lab.network import guard
from lab.network.isolation import isolate
from lab.runtime import private_home


def leave_host_network() -> None:
    """Go on with nothing but loopback."""
    if isolate() is None:
        guard.install(Path(os.devnull))
    else:
        private_home.make_reachable()
