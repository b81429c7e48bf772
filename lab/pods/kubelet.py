"""Runs the Pods of one node: the lab's kubelet.

All kubelets run in the supervisor's process, with one task per Pod. The task creates the Pod's network and volumes, starts,
probes and restarts its containers, reports its status, and cleans up when the Pod is deleted.

Differences from a real kubelet: a readiness probe repeats every 0.2 s until it first succeeds; restart backoff runs from 0.1 s
to 1 s; init containers, most projected volumes and gRPC probes are rejected in the Pod's status. A container sees the host's
files, but of the lab's files only those of its own Pod.

power_off() kills everything at once and stops status reports. freeze() pauses all processes and the kubelet until thaw().
A container does not start while its node's disk has the file NAME.disabled; see Service.disabled() in lab.cluster.host.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import os
import shutil
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from msgspec.structs import replace
from pyroute2.netlink.exceptions import NetlinkError

from lab.container import Mount
from lab.network import netns
from lab.network.topology import API_PORT, Node, Topology
from lab.paths import REPO_ROOT, Paths
from lab.pods import podspec, probes
from lab.pods.kinds import PODS, Capabilities, Container, Pod, Probe, SecurityContext, is_ready, timestamp
from lab.pods.pod_state import ContainerState, PodState, ip_of, reported_ready, status_of, terminated
from lab.pods.pod_volumes import Volumes
from lab.pods.podspec import MissingReferenceError, PodError
from lab.runtime import images, processes
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError, NotFound
from metallb_py.kube.objects import ObjectKey
from metallb_py.telemetry.log import get_logger

RETRY_S: Final = 0.5
FIRST_RESTART_S: Final = 0.1
MAX_RESTART_S: Final = 1.0
STEADY_AFTER_S: Final = 10.0
EAGER_PROBE_S: Final = 0.2
VOLUME_REFRESH_S: Final = 10.0
_OUR_CODE: Final = (REPO_ROOT, Path(sys.executable), Path(sys.prefix), Path(sys.base_prefix))
"""What containers need to run Python and our packages. Any of it may lie below a private home."""

log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class KubeletConfig:
    """What all kubelets of a lab share. `ca` is the certificate with which their Pods verify the API server."""

    topology: Topology
    paths: Paths
    ca: bytes
    download: Callable[[str], Path]
    """Returns the directory of a program, or raises ImageError."""


class Kubelet:
    """Runs the Pods of one node. Call `sync_pods` whenever Pods changed, while run() runs."""

    def __init__(self, node: Node, config: KubeletConfig, client: KubeClient) -> None:
        self.node = node
        self.powered = True
        self._booted_at: float | None = None
        """Until its first power cut, a node has the host's uptime."""
        self._config = config
        self._client = client
        self._volumes = Volumes(client, config.ca)
        self._pods: dict[str, PodState] = {}
        self._group: asyncio.TaskGroup | None = None
        self._unfrozen = asyncio.Event()
        self._unfrozen.set()

    async def run(self) -> None:
        """Run until cancelled; the Pods' tasks live in here."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            await asyncio.Event().wait()

    def sync_pods(self, pods: Mapping[ObjectKey, Pod]) -> None:
        """Start and stop Pods until the node runs those it should."""
        if not self.powered or self._group is None or not self._unfrozen.is_set():
            return
        mine = {pod.metadata.uid: pod for pod in pods.values() if pod.spec.node_name == self.node.name}
        for uid, pod in mine.items():
            state = self._pods.get(uid)
            if state is None:
                state = self._pods[uid] = PodState(pod, self._config.paths.pods / uid)
            if state.pod is not pod:
                state.pod = pod
                if reported_ready(state) and not is_ready(pod):  # It was marked not ready while the node was unreachable.
                    state.reported = None
                state.changed.set()
        for uid, state in self._pods.items():
            if uid not in mine and state.pod.metadata.deletion_timestamp is None:
                state.pod = _mark_deleted(state.pod)
                state.changed.set()
            if state.task is None or state.task.done():
                state.task = self._group.create_task(self._run_pod(uid, state), name=f"pod {state.pod.key}")

    def pids(self) -> dict[str, dict[str, int]]:
        """Return the process ids of everything that runs now: Pod key → container name → process id."""
        return {
            state.pod.key: {
                name: pid
                for name, container in state.containers.items()
                if container.running is not None and (pid := container.running.pid) is not None
            }
            for state in self._pods.values()
        }

    async def power_off(self) -> None:
        """Kill every process on the node and stop reporting. Files and networks of Pods stay, as disks do."""
        self.powered = False
        self._unfrozen.set()
        for state in self._pods.values():
            _kill(state)
        await self._cancel_tasks()
        for state in self._pods.values():
            _kill(state)
            state.task, state.reported = None, None
            for container in state.containers.values():
                container.restarts += container.running is not None
                container.running, container.ready, container.waiting = (
                    None,
                    False,
                    ("ContainerCreating", "the node is restarting"),
                )

    async def stop_pods(self) -> None:
        """Terminate the ordinary Pods and then the critical ones, as in a graceful node shutdown. The API keeps them."""
        await self._cancel_tasks()
        critical = [state for state in self._pods.values() if _is_critical(state)]
        ordinary = [state for state in self._pods.values() if not _is_critical(state)]
        for states in (ordinary, critical):
            await asyncio.gather(*(self._stop_and_report(state) for state in states))

    async def _stop_and_report(self, state: PodState) -> None:
        await _stop(state, grace_s=state.pod.spec.termination_grace_period_seconds)
        for container in state.containers.values():
            container.ready = False
        await self._report(state)

    async def _cancel_tasks(self) -> None:
        tasks = [state.task for state in self._pods.values() if state.task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def power_on(self) -> None:
        """Let the node run again; the next sync_pods() starts its Pods."""
        if not self.powered:
            self._booted_at = time.clock_gettime(time.CLOCK_BOOTTIME)
        self.powered = True

    async def report(self) -> None:
        """Report the state of the node's Pods, because the API still shows what was true before a fault."""
        await asyncio.gather(*(self._report(state) for state in self._pods.values() if state.started_at))

    async def freeze(self) -> None:
        """Stop all processes of the node, and do nothing more. Wait for programs that are just being started."""
        self._unfrozen.clear()
        running = [each.running for state in self._pods.values() for each in state.containers.values() if each.running]
        while any(each.alive and each.pid is None for each in running):  # noqa: ASYNC110 - Polls a PID file.
            await asyncio.sleep(0.01)
        processes.signal_all(self._all_pids(), signal.SIGSTOP)

    def thaw(self) -> None:
        """Let everything continue; the next sync_pods() catches up."""
        processes.signal_all(self._all_pids(), signal.SIGCONT)
        self._unfrozen.set()

    def _all_pids(self) -> list[int]:
        return [pid for containers in self.pids().values() for pid in containers.values()]

    # One Pod

    async def _run_pod(self, uid: str, state: PodState) -> None:
        """Run a Pod from its start on this node until its removal."""
        while not _is_terminating(state):
            try:
                await self._prepare(state)
                await self._run_containers(state)
            except (PodError, images.ImageError) as error:
                reason = "ErrImagePull" if isinstance(error, images.ImageError) else "CreateContainerConfigError"
                await self._report_waiting(state, reason, str(error))
            except MissingReferenceError as missing:
                await self._report_waiting(state, "ContainerCreating", str(missing))
            except (KubeError, OSError, NetlinkError) as error:
                log.warning("pod_not_started", pod=state.pod.key, node=self.node.name, error=str(error))
                await self._report_waiting(state, "ContainerCreating", str(error))
        await self._unfrozen.wait()
        await _stop(state, grace_s=float(state.pod.spec.termination_grace_period_seconds))
        await self._clear(state)
        await self._delete_from_api(state)
        self._pods.pop(uid, None)

    async def _report_waiting(self, state: PodState, reason: str, message: str) -> None:
        """Report why the Pod does not run, and wait before the next try."""
        for container in state.pod.spec.containers:
            known = state.containers.setdefault(container.name, ContainerState())
            if known.running is None:
                known.waiting = (reason, message)
        await self._report(state)
        await _wait(state.changed, RETRY_S)

    async def _prepare(self, state: PodState) -> None:
        """Make the network, volumes and directories of a Pod."""
        podspec.check(state.pod)
        for container in state.pod.spec.containers:
            state.containers.setdefault(container.name, ContainerState())
        state.started_at = state.started_at or timestamp()
        await self._report(state)
        state.directory.mkdir(parents=True, exist_ok=True)
        state.directory.chmod(0o755)
        if state.pod.spec.host_network:
            state.network = self._config.topology.netns(self.node.name)
            state.addresses = (self.node.ip, self.node.ip6)
        elif state.network is None:
            taken = {each.addresses for each in self._pods.values()}
            addresses = state.addresses = next(free for free in self.node.pod_addresses() if free not in taken)
            name = _veth_id(state.pod)
            await netns.detach_pod(self._config.topology, self.node, pod=name)
            state.network = await netns.attach_pod(self._config.topology, self.node, pod=name, addresses=addresses)

    async def _run_containers(self, state: PodState) -> None:
        """Run all containers until the Pod is deleted."""
        volumes, contents = await self._volumes.write(state.pod, state.directory)
        commands = {container.name: await self._command(state, container) for container in state.pod.spec.containers}
        programs = [self._program(state, each, commands[each.name], volumes, contents) for each in state.pod.spec.containers]
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._keep_running(state, container, program), name=f"{state.pod.key}/{container.name}")
                for container, program in zip(state.pod.spec.containers, programs, strict=True)
            ]
            if contents:
                tasks.append(group.create_task(self._refresh_volumes(state), name=f"{state.pod.key} volumes"))
            while not _is_terminating(state):
                await self._report(state)
                await _wait(state.changed, None)
            for task in tasks:
                task.cancel()

    async def _command(self, state: PodState, container: Container) -> images.Command:
        here = state.directory / container.name
        command = images.command_for(container.image, command=container.command or (), args=container.args or (), here=here)
        if not command.download:
            return command
        folder = await asyncio.to_thread(self._config.download, command.download)
        return dataclasses.replace(command, cwd=folder)

    def _program(
        self,
        state: PodState,
        container: Container,
        command: images.Command,
        volumes: Mapping[str, Path],
        contents: Mapping[tuple[str, str], podspec.CONTENTS],
    ) -> processes.Program:
        """Return how to start a container."""
        assert state.network is not None
        pod, here, host_ip = state.pod, state.directory / container.name, str(self.node.ip)
        identity = podspec.identity(pod, container) if command.as_written else podspec.Identity(0, (0,))
        here.mkdir(exist_ok=True)
        here.chmod(0o755)
        for name in command.directories:
            (here / name).mkdir(exist_ok=True)
        for name, text in command.files.items():
            (here / name).write_text(text, encoding="utf-8")
        mounts = [
            Mount(source=str(volumes[each.name] / each.sub_path), target=each.mount_path, read_only=each.read_only)
            for each in container.volume_mounts or ()
        ]
        base = {
            "HOSTNAME": self.node.name if pod.spec.host_network else pod.metadata.name,
            "HOME": "/" if identity.user else "/root",
            "KUBERNETES_SERVICE_HOST": str(self._config.topology.control_plane.ip),
            "KUBERNETES_SERVICE_PORT": str(API_PORT),
            **command.env,
        }
        downward = podspec.fields(pod, pod_ip=ip_of(state), host_ip=host_ip)
        env = podspec.environment(container, downward, lambda kind, name: contents.get((kind, name)), base)
        security = container.security_context or SecurityContext()
        wanted = security.capabilities or Capabilities()
        output = self._config.paths.logs / f"{pod.metadata.namespace}_{pod.metadata.name}_{container.name}.log"
        output.touch(mode=0o600)
        os.chown(output, identity.user, -1)  # Programs open /dev/stdout.
        downloads = [command.cwd] if command.download else []
        return processes.Program(
            argv=tuple(podspec.expand(word, env) for word in command.argv),
            scratch=here,
            log=output,
            cwd=command.cwd,
            env=env,
            network=state.network,
            mounts=mounts,
            capabilities=images.capabilities(command, add=wanted.add or (), drop=wanted.drop or ()),
            user=identity.user,
            groups=identity.groups,
            hide=(self._config.paths.root,),
            keep=(*_OUR_CODE, state.directory, *downloads),
            read_only=security.read_only_root_filesystem and command.as_written,
            booted_at=self._booted_at,
        )

    async def _keep_running(self, state: PodState, container: Container, program: processes.Program) -> None:
        """Restart a container whenever it ends, until the Pod is deleted."""
        known = state.containers[container.name]
        pause_s = FIRST_RESTART_S
        loop = asyncio.get_running_loop()
        disabled = self._config.paths.hosts / self.node.name / f"{container.name}.disabled"
        while not _is_terminating(state) and not known.finished:
            await self._unfrozen.wait()
            if known.running is None and disabled.exists():
                await asyncio.sleep(FIRST_RESTART_S)
                continue
            try:
                if known.running is None or not known.running.alive:
                    known.running = await processes.start(program)
            except OSError as error:
                known.waiting = ("CreateContainerError", str(error))
                state.changed.set()
                await asyncio.sleep(MAX_RESTART_S)
                continue
            begun = loop.time()
            known.started_at, known.waiting = timestamp(), None
            known.started = container.startup_probe is None
            known.ready = known.started and container.readiness_probe is None
            state.changed.set()
            async with asyncio.TaskGroup() as group:
                health = self._watch_health(state, container, program)
                probing = group.create_task(health, name=f"probes {state.pod.key}/{container.name}")
                known.last_exit = await known.running.wait()
                probing.cancel()
            known.running, known.ready, known.started = None, False, False
            if _is_terminating(state):
                return
            known.before = terminated(known)
            policy = state.pod.spec.restart_policy
            known.finished = policy == "Never" or (policy == "OnFailure" and known.last_exit == 0)
            if not known.finished:
                log.warning("container_ended", pod=state.pod.key, container=container.name, status=known.last_exit)
                known.restarts += 1
                known.waiting = ("CrashLoopBackOff", f"exited with status {known.last_exit}; back-off {pause_s:.1f}s")
            state.changed.set()
            pause_s = FIRST_RESTART_S if loop.time() - begun > STEADY_AFTER_S else min(MAX_RESTART_S, 2 * pause_s)
            await asyncio.sleep(pause_s)

    async def _watch_health(self, state: PodState, container: Container, program: processes.Program) -> None:
        """Run a container's probes: first the startup probe, then liveness and readiness."""
        known = state.containers[container.name]
        if container.startup_probe is not None:
            if not await self._first_result(state, container, program, container.startup_probe):
                await self._stop_unhealthy(state, container, "startup")
                return
            known.started, known.ready = True, container.readiness_probe is None
            state.changed.set()
        async with asyncio.TaskGroup() as group:
            if container.liveness_probe is not None:
                group.create_task(self._keep_alive(state, container, program, container.liveness_probe), name="liveness")
            if container.readiness_probe is not None:
                group.create_task(self._keep_ready(state, container, program, container.readiness_probe), name="readiness")

    async def _first_result(
        self, state: PodState, container: Container, program: processes.Program, probe: Probe, *, wanted: bool | None = None
    ) -> bool:
        """Return the first result of a probe; with `wanted`, wait for this result."""
        results = self._probe_results(state, container, program, probe)
        return await anext(result async for result in results if wanted is None or result == wanted)

    async def _keep_alive(self, state: PodState, container: Container, program: processes.Program, probe: Probe) -> None:
        await self._first_result(state, container, program, probe, wanted=False)
        await self._stop_unhealthy(state, container, "liveness")

    async def _stop_unhealthy(self, state: PodState, container: Container, probe: str) -> None:
        log.warning("container_unhealthy", pod=state.pod.key, container=container.name, probe=probe)
        running = state.containers[container.name].running
        if running is not None:
            await running.stop(grace_s=float(state.pod.spec.termination_grace_period_seconds))

    async def _keep_ready(self, state: PodState, container: Container, program: processes.Program, probe: Probe) -> None:
        known = state.containers[container.name]
        async for ready in self._probe_results(state, container, program, probe, eager=True):
            if ready != known.ready:
                known.ready = ready
                state.changed.set()

    async def _probe_results(
        self, state: PodState, container: Container, program: processes.Program, probe: Probe, *, eager: bool = False
    ) -> AsyncIterator[bool]:
        """Yield the results of a probe. With `eager`, a failing probe repeats faster than its period."""
        known = state.containers[container.name]
        network = self._config.topology.netns(self.node.name)
        if probe.exec is not None:
            target = probes.Target(network, command=probe.exec.command, program=program, running=known.running)
        else:
            address, port = podspec.probe_target(container, probe, pod_ip=ip_of(state))
            target = probes.Target(network, address, port)
        streak = probes.Streak(probe, state=False)
        await asyncio.sleep(probe.initial_delay_seconds)
        while True:
            good = await probes.attempt(probe, target)
            if not self._unfrozen.is_set():  # The node was frozen meanwhile, so the result means nothing.
                await self._unfrozen.wait()
                continue
            result = streak.record(good=good)
            if result is not None:
                yield result
            await asyncio.sleep(
                min(EAGER_PROBE_S, probe.period_seconds) if eager and not streak.state else probe.period_seconds
            )

    async def _refresh_volumes(self, state: PodState) -> None:
        """Update the files when Secrets and ConfigMaps change, as a kubelet does after a while."""
        while True:
            await asyncio.sleep(VOLUME_REFRESH_S)
            with contextlib.suppress(KubeError, MissingReferenceError, PodError):
                await self._volumes.write(state.pod, state.directory)

    async def _clear(self, state: PodState) -> None:
        if state.network is not None and not state.pod.spec.host_network:
            await netns.detach_pod(self._config.topology, self.node, pod=_veth_id(state.pod))
        shutil.rmtree(state.directory, ignore_errors=True)

    async def _delete_from_api(self, state: PodState) -> None:
        """Delete the Pod from the API, retrying while the API server is unavailable."""
        meta = state.pod.metadata
        while True:
            try:
                await self._client.delete(PODS, meta.name, namespace=meta.namespace, uid=meta.uid, grace_s=0)
            except NotFound:
                return
            except KubeError as error:
                if error.status == 409:  # Another Pod has the name now: ours is gone.
                    return
                await asyncio.sleep(RETRY_S)
            else:
                return

    async def _report(self, state: PodState) -> None:
        """Write the Pod's status if it changed; a failed write is repeated with the next change."""
        await self._unfrozen.wait()
        status = status_of(state, host_ips=(str(self.node.ip), str(self.node.ip6)))
        if status == state.reported or _is_terminating(state):
            return
        meta = state.pod.metadata
        try:
            patch = {"metadata": {"uid": meta.uid}, "status": status}
            await self._client.patch(PODS, meta.name, patch, namespace=meta.namespace, subresource="status")
        except NotFound:
            return
        except KubeError as error:
            log.warning("pod_status_not_written", pod=state.pod.key, error=str(error))
            state.changed.set()
            await asyncio.sleep(RETRY_S)
        else:
            state.reported = status


def _veth_id(pod: Pod) -> str:
    """Return the name of a Pod's namespace and veth; interface names are limited in length."""
    return pod.metadata.uid.replace("-", "")[:11]


def _mark_deleted(pod: Pod) -> Pod:
    """Mark a Pod that the API no longer has as being deleted."""
    return replace(pod, metadata=replace(pod.metadata, deletion_timestamp=timestamp()))


def _is_terminating(state: PodState) -> bool:
    return state.pod.metadata.deletion_timestamp is not None


def _is_critical(state: PodState) -> bool:
    return state.pod.spec.priority_class_name in {"system-node-critical", "system-cluster-critical"}


def _kill(state: PodState) -> None:
    for container in state.containers.values():
        if container.running is not None:
            container.running.kill()


async def _stop(state: PodState, *, grace_s: float) -> None:
    """End a Pod's processes, first with SIGTERM."""
    running = [container.running for container in state.containers.values() if container.running is not None]
    await asyncio.gather(*(each.stop(grace_s=grace_s) for each in running))


async def _wait(changed: asyncio.Event, limit_s: float | None) -> None:
    """Wait until something changed, at most this long."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            await changed.wait()
    changed.clear()
