"""Runs a demo in a new lab and prints its steps. The last line is machine-readable: `NAME: ok …`."""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from lab.clients.kubectl import MANIFESTS
from lab.cluster import launch
from lab.cluster.start_failures import DaemonWatch, watched
from lab.harness.stage import Stage
from lab.paths import LAB_COMMAND, REPO_ROOT, LabError, Paths
from lab.supervision import lifecycle
from lab.supervision.cleanup import leftovers
from lab.waiting import until
from metallb_py.kube.errors import KubeError


class StepError(LabError):
    """A demo step had an unexpected result."""


class Reporter:
    """Prints a demo's progress. `step` names the current step, for error messages."""

    def __init__(self, steps: int) -> None:
        self.step = ""
        self._steps = steps
        self._number = 0
        self._began = time.monotonic()

    def begin(self, step: str) -> None:
        """Print the heading of a step."""
        self._number += 1
        self.step = f"{self._number} ({step})"
        print(f"\n[{self._number}/{self._steps} {time.monotonic() - self._began:5.1f} s] {step}", flush=True)

    def print(self, text: str) -> None:
        """Print indented lines under the current step."""
        for line in text.rstrip().splitlines():
            print(f"    {line}", flush=True)


@dataclass(frozen=True, slots=True)
class Demo:
    """A demo. `run` performs the steps in a running lab and returns the fields of the last line."""

    name: str
    steps: int
    """Includes the first step, which starts the lab before `run` is called."""
    run: Callable[[Stage, Reporter, bool], Awaitable[str]]


def run(paths: Paths, demo: Demo, *, keep: bool) -> int:
    """Run a demo and return the exit status. The lab is removed afterwards unless `keep` is set."""
    reporter = Reporter(demo.steps)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Treat it like Ctrl-C, so that the lab is removed.
    reporter.begin("Start the lab: three nodes, a control plane and a client, as network namespaces on one switch")
    try:
        launch.up(paths)
    except LabError as error:  # Do not clean up: another lab may be running here.
        print(f"\n{demo.name}: failed in step {reporter.step}: {error}", file=sys.stderr)
        return 1
    try:
        done = asyncio.run(_run_steps(paths, demo, reporter, keep=keep))
        if not keep:
            lifecycle.down(paths)
            _show_nothing_left(paths, reporter)
    except (LabError, KubeError, TimeoutError, OSError, KeyboardInterrupt) as error:
        print(f"\n{demo.name}: failed in step {reporter.step}: {_message(error)}\nlogs: {paths.logs}", file=sys.stderr)
        if keep:
            print(f"The lab is still running. Stop it with: {LAB_COMMAND} down", file=sys.stderr)
        else:
            lifecycle.down(paths)
        return 1
    if keep:
        print(f"\nThe lab is still running.\n  Use it:  {paths.export_command}\n  Stop it: {LAB_COMMAND} down")
    print(f"\n{demo.name}: ok {done}", flush=True)
    return 0


async def _run_steps(paths: Paths, demo: Demo, reporter: Reporter, *, keep: bool) -> str:
    async with Stage.opened(paths) as stage:
        for machine in stage.topology.machines:
            reporter.print(f"{machine.name:8} {machine.ip!s:16} {machine.mac}   namespace {stage.topology.netns(machine.name)}")
        reporter.print(f"API server {stage.kube.server}, kubeconfig {_short(paths.kubeconfig)}")
        return await watched(demo.run(stage, reporter, keep), DaemonWatch(paths).check)


def _message(error: BaseException) -> str:
    return str(error) or type(error).__name__


async def install(stage: Stage, reporter: Reporter, *files: Path, namespace: str = "") -> None:
    """Apply the manifests, and then the given files, printing the commands."""

    def each(paths: Iterable[Path]) -> list[str | Path]:
        return [word for path in paths for word in ("-f", _short(path))]

    product: list[str | Path] = ["-k", _short(MANIFESTS[0].parent)]
    for words in (product, [*(("-n", namespace) if namespace else ()), *each(files)]):
        reporter.print(f"$ kubectl apply {' '.join(map(str, words))}")
        reporter.print(stage.user.run("apply", *words))
        await stage.until_configurable()  # The webhook must be ready to check the pool.


def show_services(stage: Stage, reporter: Reporter, namespace: str) -> None:
    """Print `kubectl get services`."""
    reporter.print(f"$ kubectl get services -n {namespace}\n{stage.user.run('get', 'services', '--namespace', namespace)}")


async def curl_until(stage: Stage, words: list[str], good: Callable[[str], bool], what: str) -> str:
    """Return curl's output on the client, once `good` accepts it."""
    seen = ""

    def poll() -> str | None:
        nonlocal seen
        done = stage.execute("client", "curl", "--silent", "--show-error", "--max-time", "2", *words)
        seen = done.stdout or done.stderr
        return seen if good(seen) else None

    try:
        return await until(poll, what)
    except LabError as error:
        raise StepError(f"{error}; curl {' '.join(words)} printed: {seen.strip()[:300]}") from None


async def show_page(stage: Stage, reporter: Reporter, address: str) -> None:
    """Print the title of nginx's page, once the client gets it from an IP."""
    page = await curl_until(stage, [f"http://{address}/"], lambda answer: "Welcome to nginx!" in answer, "nginx's page")
    title = next((line.strip() for line in page.splitlines() if "<title>" in line), "")
    reporter.print(f"client$ curl http://{address}/    {title}")


def _show_nothing_left(paths: Paths, reporter: Reporter) -> None:
    left = leftovers(paths)
    if left:
        raise StepError(f"cleanup left behind: {', '.join(left)}")
    reporter.print("Lab removed: no namespaces, processes or mounts remain; only the logs are kept")


def _short(path: Path) -> Path:
    return path.relative_to(REPO_ROOT) if path.is_relative_to(REPO_ROOT) else path
