"""Injects and heals faults in a running lab. Part of the supervisor.

The Injector owns the active faults, the switch's rules and the lab.delay process. It delegates process faults to the kubelets
and the API server's runner.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec

from lab.delay import Links
from lab.faults import model as faults
from lab.faults.model import AnyFault, ApiStop, Fault, Freeze, Kill, LinkDown
from lab.network import netns, nft
from lab.network.topology import SWITCH, Topology
from lab.paths import REPO_ROOT, LabError
from metallb_py.telemetry.log import get_logger

REPLY_TIMEOUT_S: Final = 10.0
STOP_TIMEOUT_S: Final = 2.0

log = get_logger(__name__)


class Api(Protocol):
    """Stops and starts the API server."""

    async def stop(self) -> None:
        """Kill it and do not restart it."""

    async def allow(self) -> None:
        """Start it again, and wait until it serves."""


class Kubelet(Protocol):
    """Controls a node's processes."""

    async def power_off(self) -> None:
        """Kill all of them."""

    def power_on(self) -> None:
        """Boot the node."""

    async def freeze(self) -> None:
        """Send SIGSTOP to all of them."""

    def thaw(self) -> None:
        """Send SIGCONT to all of them."""

    def pids(self) -> dict[str, dict[str, int]]:
        """Return the running containers: Pod key → container name → process id."""


class Injector:
    """The faults of one lab. `lost` is awaited when a node is powered off, `revived` when a node fault is healed."""

    def __init__(
        self,
        topology: Topology,
        state: Path,
        kubelets: Mapping[str, Kubelet],
        api: Api,
        *,
        lost: Callable[[str], Awaitable[None]],
        revived: Callable[[str], Awaitable[None]] | None = None,
    ) -> None:
        self._topology = topology
        self._kubelets = kubelets
        self._api = api
        self._lost = lost
        self._revived = revived
        self._since: dict[AnyFault, float] = {}
        self._lock = asyncio.Lock()
        self._rules = faults.rules(())
        self._unplugged: frozenset[str] = frozenset()
        self._delayer = Delayer(topology, state)

    @property
    def active(self) -> Mapping[AnyFault, float]:
        """The active faults, oldest first, each with the time (CLOCK_MONOTONIC) when it took effect."""
        return self._since

    def silent(self) -> frozenset[str]:
        """The nodes whose kubelet cannot reach the API server."""
        return faults.silent(tuple(self._since))

    def pids(self) -> dict[str, dict[str, int]]:
        """Return the running containers of all nodes: Pod key → container name → process id."""
        return {key: containers for kubelet in self._kubelets.values() for key, containers in kubelet.pids().items()}

    async def inject(self, fault: AnyFault) -> dict[str, Any]:
        """Apply a fault; return `at` (when), and for a killed node `unplugged` and `dead`, all CLOCK_MONOTONIC.

        Raises:
            FaultError, TopologyError: the fault is invalid.
            LabError: it is active already.
            OSError, NetlinkError, DataplaneError: the switch could not be reconfigured.
        """
        fault.check(self._topology)
        async with self._lock:
            if fault in self._since:
                raise LabError(f"{fault}: fault is already active")
            if isinstance(fault, Freeze) and Kill(fault.node) in self._since:
                raise LabError(f"{fault}: {fault.node} is powered off; restore it first")
            wanted = [each for each in self._since if each.key != fault.key]
            result: dict[str, Any] = {}
            await self._configure_switch(*wanted, fault)
            match fault:
                case Kill(node):
                    result["unplugged"] = time.monotonic()
                    await self._kubelets[node].power_off()
                    result["dead"] = time.monotonic()
                    await self._lost(node)
                case Freeze(node):
                    await self._kubelets[node].freeze()
                case ApiStop():
                    await self._api.stop()
            result["at"] = time.monotonic()
            self._since = {each: self._since[each] for each in wanted} | {fault: result["at"]}
            log.info("fault_injected", fault=str(fault))
            return result

    async def heal(self, fault: Fault | None = None) -> dict[str, Any]:
        """Heal one fault, or all of them in reverse order; return their names under `healed`.

        Raises:
            LabError: this fault is not active.
            OSError, NetlinkError, DataplaneError: the switch could not be reconfigured.
        """
        async with self._lock:
            chosen = [each for each in self._since if fault is None or (type(each), each.key) == (type(fault), fault.key)]
            if fault is not None and not chosen and fault != ApiStop():  # Starting an API server that runs does no harm.
                there = ", ".join(f"'{each}'" for each in self._since) or "none"
                raise LabError(f"{fault}: fault is not active; active faults: {there}")
            for each in reversed(chosen):
                await self._configure_switch(*(other for other in self._since if other != each))
                del self._since[each]
                match each:
                    case Kill(node):
                        self._kubelets[node].power_on()
                    case Freeze(node):
                        self._kubelets[node].thaw()
                    case ApiStop():
                        await self._api.allow()
                if self._revived and isinstance(each, Kill | Freeze | LinkDown):
                    await self._revived(each.node)
                log.info("fault_healed", fault=str(each))
            return {"healed": [str(each) for each in chosen]}

    async def kill_process(self, node: str, name: str) -> dict[str, Any]:
        """Kill (SIGKILL) the containers of this name on a node, or the Pods whose name starts with it.

        Raises:
            TopologyError: there is no such node.
            LabError: nothing of that name runs there.
        """
        running = self._kubelets[self._topology.node(node).name].pids()
        matching = {
            f"{key}/{container}": pid
            for key, containers in running.items()
            for container, pid in containers.items()
            if name == container or key.split("/")[-1].startswith(name)
        }
        if not matching:
            there = ", ".join(sorted({container for containers in running.values() for container in containers})) or "none"
            raise LabError(f"no container or Pod on {node} matches {name!r}; running containers: {there}")
        for pid in matching.values():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        log.info("processes_killed", node=node, processes=sorted(matching))
        return {"killed": sorted(matching), "at": time.monotonic()}

    @contextlib.asynccontextmanager
    async def ready(self) -> AsyncIterator[None]:
        """Stop the lab.delay process when the context exits."""
        try:
            yield
        finally:
            await self._delayer.close()

    async def _configure_switch(self, *wanted: AnyFault) -> None:
        """Configure the switch for exactly these faults."""
        pulled = faults.unplugged(wanted)
        for name in pulled - self._unplugged:  # First, so that a powered-off node sends nothing more.
            await netns.unplug(self._topology, name)
        rules = faults.rules(wanted)
        if rules != self._rules:
            await nft.apply(self._topology.netns(SWITCH), rules)
            self._rules = rules
        await self._delayer.follow(faults.delays(wanted, self._topology))
        for name in self._unplugged - pulled:
            await netns.plug(self._topology, name)
        self._unplugged = pulled


class Delayer:
    """Runs lab.delay while any link is delayed, and routes those links through it."""

    def __init__(self, topology: Topology, state: Path) -> None:
        self._topology = topology
        self._state = state
        self._process: asyncio.subprocess.Process | None = None
        self._links: Mapping[str, tuple[float, float]] = {}

    async def follow(self, wanted: Mapping[str, tuple[float, float]]) -> None:
        """Delay exactly these links.

        Raises:
            LabError: the program failed.
            OSError, NetlinkError: the links could not be rerouted.
        """
        if wanted == self._links:
            return
        for name in self._links.keys() - wanted.keys():
            await netns.remove_detour(self._topology, name)
        if not wanted:
            await self.close()
            return
        try:
            await self._send(wanted)
        except LabError:  # Without the process, the delayed links are dead.
            for name in self._links.keys() & wanted.keys():
                await netns.remove_detour(self._topology, name)
            await self.close()
            raise
        for name in wanted.keys() - self._links.keys():
            await netns.add_detour(self._topology, name)
        self._links = wanted

    async def close(self) -> None:
        """End the program; its taps disappear with it."""
        self._links = {}
        if self._process is None:
            return
        process, self._process = self._process, None
        assert process.stdin is not None
        process.stdin.close()
        try:
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()

    async def _send(self, wanted: Mapping[str, tuple[float, float]]) -> None:
        if self._process is None:
            # lab.supervision.cleanup finds the lab that owns the process by the state directory on its command line.
            self._process = await asyncio.create_subprocess_exec(
                *netns.enter(self._topology.netns(SWITCH), [sys.executable, "-m", "lab.delay", str(self._state)]),
                cwd=REPO_ROOT,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                start_new_session=True,
            )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        try:
            self._process.stdin.write(msgspec.json.encode(Links(dict(wanted))) + b"\n")
            async with asyncio.timeout(REPLY_TIMEOUT_S):
                answer = (await self._process.stdout.readline()).decode().strip()
        except (ConnectionError, TimeoutError) as error:
            raise LabError(f"lab.delay is not responding ({error})") from error
        if answer != "ok":
            raise LabError(answer or "lab.delay exited")
