"""Runs one of Kubernetes' programs by itself."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from lab.cluster import binaries
from lab.network import netns
from lab.runtime.processes import GO_ENV
from tests.interop.peers import US


@contextmanager
def running_program(name: str, *flags: str) -> Iterator[None]:
    """Run it in our namespace of wired(). Its log is in the report of a failed test."""
    program = binaries.install(programs=binaries.LAB) / name
    command = netns.enter(US, [str(program), *flags])
    with subprocess.Popen(command, env={"PATH": os.environ["PATH"], **GO_ENV}) as process:
        try:
            yield
        finally:
            process.kill()
