"""Waits for Pods, and ends the wait as soon as it is hopeless: a node is down or lacks the image, or a Pod keeps crashing."""

from __future__ import annotations

import asyncio
import json
import subprocess
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from lbctl.options import EXIT_OK
from lbctl.output.shell import pasteable
from lbctl.rollout_wait import RolloutWait
from metallb_py.kube.access import CredentialsError, Overrides
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from tools.deploy import nodes, shell
from tools.deploy.cluster import Cluster, Document
from tools.deploy.nodes import Node
from tools.deploy.shell import DeployError

TIMEOUT_S: Final = 300
TIMEOUT_PER_NODE_S: Final = 30
POLL_S: Final = 3.0
PROBLEMS_SHOWN: Final = 5
CRASHES_MAX: Final = 3
PULL_PATIENCE_S: Final = 12.0
"""How long a Pod may keep failing before the wait ends. The kubelet tries a pull a second time after 10 s."""
PULL_FAILURES: Final = frozenset({"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"})


@dataclass(frozen=True, slots=True)
class FailedPull:
    """A Pod whose node cannot get its image."""

    pod: str
    node: str
    owner_kind: str
    message: str


def failed_pulls(pods: Iterable[Document], image: str) -> Iterator[FailedPull]:
    """Yield the Pods that cannot pull an image whose name contains `image`."""
    for pod in pods:
        metadata = pod["metadata"]
        if "deletionTimestamp" in metadata:
            continue
        owners = metadata.get("ownerReferences") or [{"kind": ""}]
        for container in pod["status"].get("containerStatuses", ()):
            waiting = container["state"].get("waiting", {})
            if image in container["image"] and waiting.get("reason") in PULL_FAILURES:
                message = waiting.get("message", waiting["reason"])
                yield FailedPull(metadata["name"], pod["spec"]["nodeName"], owners[0]["kind"], message)
                break


def crashing(pods: Iterable[Document], image: str) -> Iterator[tuple[str, str]]:
    """Yield the Pods of DaemonSets in which this image keeps crashing, each with that container."""
    for pod in pods:
        metadata = pod["metadata"]
        owner_kinds = [owner["kind"] for owner in metadata.get("ownerReferences", ())]
        if "deletionTimestamp" in metadata or "DaemonSet" not in owner_kinds:
            continue
        ours = {container["name"] for container in pod["spec"]["containers"] if image in container["image"]}
        for status in pod["status"].get("containerStatuses", ()):
            if status["name"] in ours and status["restartCount"] >= CRASHES_MAX and "running" not in status["state"]:
                yield metadata["name"], status["name"]


@dataclass(frozen=True, slots=True)
class Rollout:
    """The Pods of a namespace that run `image`."""

    cluster: Cluster
    namespace: str
    image: str
    pull_remedy: str
    wanted: Sequence[Node]
    skipped: Collection[str]

    @property
    def timeout_s(self) -> int:
        """The time allowed for the rollout. It grows with the nodes, because Pods are replaced one at a time."""
        return TIMEOUT_S + TIMEOUT_PER_NODE_S * len(self.wanted)

    def retry_pulls(self) -> None:
        """Replace the Pods that an earlier run left without the image. The kubelet would wait for up to five minutes."""
        pods = [pull.pod for pull in failed_pulls(self._pods(), self.image)]
        if pods:
            command = self.cluster.kubectl("delete", "pod", *pods, "-n", self.namespace, "--ignore-not-found", "--wait=false")
            shell.run(command, "cannot replace the Pods that lack their image", "Use an administrator's context.")

    def wait_for(self, what: str, *selection: str) -> None:
        """Wait for the workloads that `kubectl rollout status` selects."""
        timeout = f"--timeout={self.timeout_s}s"
        command = self.cluster.kubectl("rollout", "status", *selection, "-n", self.namespace, timeout)
        if self._watch(command).returncode:
            raise DeployError(
                f"{what} did not become ready", f"{pasteable('kubectl describe pods -n {}', self.namespace)} says why.", command
            )

    def wait_for_installation(self) -> bool:
        """Wait for the controller and the speakers; return whether `lbctl status` then finds no problem."""
        flags = ("--timeout", str(self.timeout_s), "--metallb-namespace", self.namespace, "-o", "json")
        result = self._watch(self.cluster.lbctl("status", "--wait", *flags))
        if result.returncode == EXIT_OK:
            return True
        # The exit status is the same for an unfinished rollout and for the problem of some Service.
        state = asyncio.run(self._state())
        for finding in state.stalled:
            raise DeployError(f"{finding.code}: {finding.text}", finding.remedy)
        if state.awaited:
            raise DeployError(f"the rollout has not finished: {'; '.join(state.awaited)}", "`lbctl doctor` says why.")
        if not result.stdout:
            raise DeployError(f"cannot read the status: {shell.complaint(result)}", "`lbctl doctor` says why.", result.args)
        for problem in json.loads(result.stdout)["findings"][:PROBLEMS_SHOWN]:
            shell.note(f"WARNING: {problem['code']}: {problem['finding']}")
        return False

    def wait_for_old_pods(self) -> None:
        """Wait for the Pods that are being deleted, because a speaker announces until it has exited."""
        names = {node.name for node in self.wanted}
        pods = [pod for pod in self._pods() if pod["spec"].get("nodeName") in names]
        leaving = [f"pod/{pod['metadata']['name']}" for pod in pods if "deletionTimestamp" in pod["metadata"]]
        if leaving:
            shell.attempt(self.cluster.kubectl("wait", "--for=delete", *leaving, "-n", self.namespace))

    async def _state(self) -> RolloutWait:
        state = RolloutWait()
        try:
            login = Credentials.from_environment(None, overrides=Overrides(self.cluster.context), like_kubectl=True)
            client = await KubeClient.connect(login, user_agent="lbctl")
            try:
                await state.run(client, self.namespace, timeout_s=0)
            finally:
                await client.close()
        except (CredentialsError, KubeError) as error:
            raise DeployError(f"cannot read the rollout: {error}", "Check that the API server runs.") from None
        return state

    def _watch(self, command: shell.Command) -> subprocess.CompletedProcess[str]:
        """Run a command that has a timeout of its own; return its exit status and output."""
        shell.show(command)
        first_seen: dict[str, float] = {}
        progress = None if shell.verbose else subprocess.PIPE
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=progress, text=True) as waiter:
            try:
                while True:
                    try:
                        stdout, stderr = waiter.communicate(timeout=POLL_S)
                        return subprocess.CompletedProcess(command, waiter.returncode, stdout, stderr or "")
                    except subprocess.TimeoutExpired:
                        self._require_nodes()
                        first_seen = self._require_progress(first_seen)
            finally:
                waiter.kill()

    def _require_nodes(self) -> None:
        names = {node.name for node in self.wanted}
        current = map(nodes.parse, self.cluster.items("nodes", shown=False))
        nodes.require_ready([node for node in current if node.name in names], self.skipped)

    def _require_progress(self, first_seen: dict[str, float]) -> dict[str, float]:
        """Raise DeployError for a Pod that keeps failing; return since when the others have failed."""
        now = time.monotonic()
        failing = {}
        for pod, error in self._failures():
            failing[pod] = first_seen.get(pod, now)
            if now - failing[pod] >= PULL_PATIENCE_S:
                raise error
        return failing

    def _failures(self) -> Iterator[tuple[str, DeployError]]:
        """Yield the failing Pods of DaemonSets. A Deployment's do not count: it keeps an old Pod until the new one is ready."""
        pods = self._pods()
        for pull in failed_pulls(pods, self.image):
            if pull.owner_kind == "DaemonSet":
                yield pull.pod, DeployError(f"node {pull.node} cannot get the image: {pull.message}", self.pull_remedy)
        for pod, container in crashing(pods, self.image):
            remedy = f"{pasteable('kubectl logs {} -c {} -n {}', pod, container, self.namespace)} says why."
            yield pod, DeployError(f"the container {container} of Pod {pod} keeps crashing", remedy)

    def _pods(self) -> list[Document]:
        return self.cluster.items("pods", "-n", self.namespace, shown=False)
