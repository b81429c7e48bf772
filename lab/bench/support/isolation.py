"""Keeps benchmarks off the host's network, by the same rule as tests."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from lab.network import guard
from lab.network.isolation import isolate
from lab.runtime import private_home


def leave_host_network(download: Callable[[], None] | None = None) -> None:
    """Call `download`, if given, and then go on with nothing but loopback."""
    if download is not None:
        download()
    if isolate() is None:
        guard.install(Path(os.devnull))
    else:
        private_home.make_reachable()
