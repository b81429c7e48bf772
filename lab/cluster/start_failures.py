"""Notices a daemon that cannot start, so that a wait for it ends with the cause and not with a timeout.

The hosts and the kubelets restart a daemon for ever. One failure may pass, and so may those of a fault before the wait.
So each watch counts only the failures since its creation.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from lab.clients.kubectl import CommandError, Kubectl
from lab.paths import LabError, Paths

FAILURES: Final = 3
"""A daemon that fails so often cannot start."""
LAST_LINES: Final = 15
POLL_S: Final = 1.0
_STOPPED: Final = frozenset({0, 137, 143})
"""The exit statuses of a daemon that was told to stop, or was killed."""
_NOT_EXECUTABLE: Final = frozenset({126, 127})
_POD_NETWORK: Final = frozenset({"flannel", "kube-router", "network-policies", "cilium-agent", "cilium-operator-generic"})
"""These services exit until the cluster is ready for them."""
_REJECTED: Final = frozenset({"ErrImagePull", "CreateContainerConfigError"})
"""With these reasons, the lab's own kubelet says that it can never run a container."""


class StartError(LabError):
    """A daemon cannot start. The message has the end of its log."""


class ServiceWatch:
    """Watches the services of all hosts, such as etcd and kube-proxy. init.sh records their exit statuses."""

    def __init__(self, paths: Paths) -> None:
        self._paths = paths
        self._earlier = {service: len(statuses) for service, statuses in self._exits().items()}

    def check(self) -> None:
        """Raise StartError if a service cannot start. The message is one line, because the supervisor reports no more."""
        for (host, service), statuses in self._exits().items():
            recent = statuses[self._earlier.get((host, service), 0) :]
            failures = [status for status in recent if _is_failure(service, status)]
            if len(failures) < FAILURES:
                continue
            log = self._paths.logs / f"{host}-{service}.log"
            last_line = log.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[2]
            raise StartError(f"{service} cannot start on {host} (exit status {failures[-1]}). {log} ends with: {last_line}")

    def _exits(self) -> dict[tuple[str, str], list[int]]:
        exits = {}
        for file in self._paths.hosts.glob("*/*.exits"):
            exits[file.parent.name, file.stem] = [int(word) for word in file.read_text(encoding="ascii").split()]
        return exits


def _is_failure(service: str, status: int) -> bool:
    if service in _POD_NETWORK:
        return status in _NOT_EXECUTABLE
    return status not in _STOPPED


class DaemonWatch:
    """Watches the hosts' services, and the containers of the workloads in one namespace or in all."""

    def __init__(self, paths: Paths, namespace: str = "") -> None:
        self._paths = paths
        self._services = ServiceWatch(paths)
        self._user = Kubectl(paths)
        self._has_containerd = (state := paths.read_state()) is not None and state.containers
        self._pods_path = f"/api/v1/namespaces/{namespace}/pods" if namespace else "/api/v1/pods"
        self._failed_runs: dict[tuple[str, str], set[int]] = defaultdict(set)
        """By Pod UID and container: the restart counts at which it was seen failing."""

    def check(self) -> None:
        """Raise StartError if a daemon cannot start."""
        self._services.check()
        try:
            pods = self._user.items(self._pods_path)
        except CommandError:
            return
        for pod in pods:
            if _is_wanted(pod, pods):
                for container in pod["status"].get("containerStatuses", ()):
                    self._check_container(pod["metadata"], container)

    def _check_container(self, pod: Mapping[str, Any], container: Mapping[str, Any]) -> None:
        problem = f"container {container['name']} of Pod {pod['namespace']}/{pod['name']} cannot start"
        waiting = container["state"].get("waiting", {})
        if not self._has_containerd and waiting.get("reason") in _REJECTED:
            raise StartError(f"{problem}: {waiting['message']}")
        last_run = container["lastState"].get("terminated")
        if last_run is None or last_run["exitCode"] in _STOPPED:
            return
        failed_runs = self._failed_runs[pod["uid"], container["name"]]
        failed_runs.add(container["restartCount"])
        if len(failed_runs) > FAILURES:  # The first may have failed before the watch began.
            output = self._output(pod, container["name"]) or last_run.get("message", "")
            lines = "".join(f"\n    {line}" for line in output.splitlines()[-LAST_LINES:])
            raise StartError(f"{problem} (exit status {last_run['exitCode']}). Its last lines:{lines}")

    def _output(self, pod: Mapping[str, Any], container: str) -> str:
        if self._has_containerd:
            return self._user.run("logs", "--namespace", pod["namespace"], pod["name"], "--container", container, check=False)
        log = self._paths.logs / f"{pod['namespace']}_{pod['name']}_{container}.log"
        return log.read_text(encoding="utf-8", errors="replace")


def _is_wanted(pod: Any, pods: Sequence[Any]) -> bool:
    """Return whether a workload needs this Pod. A broken one stays until the Pod of a newer template is ready."""
    metadata = pod["metadata"]
    if "deletionTimestamp" in metadata or not metadata.get("ownerReferences"):
        return False
    return not any(_replaces(other["metadata"], metadata) for other in pods)


def _replaces(new: Mapping[str, Any], old: Mapping[str, Any]) -> bool:
    """Return whether two Pods come from different templates of a Deployment, and the first is not older."""
    differing_labels = {name for name, _ in new.get("labels", {}).items() ^ old.get("labels", {}).items()}
    is_sibling = new["namespace"] == old["namespace"] and differing_labels == {"pod-template-hash"}
    return bool(is_sibling and new["creationTimestamp"] >= old["creationTimestamp"])


async def watched[T](work: Awaitable[T], check: Callable[[], None]) -> T:
    """Return the result of `work`. Meanwhile call `check` again and again; if that raises, cancel the work."""
    task = asyncio.ensure_future(work)
    try:
        while True:
            await asyncio.wait({task}, timeout=POLL_S)
            if task.done():
                return task.result()
            await asyncio.to_thread(check)
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
