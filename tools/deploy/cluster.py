"""Reaches the cluster with kubectl, Helm and lbctl. Each command names the context, as the current one may change."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from lbctl.output import advice
from lbctl.output.shell import shell_text
from tools.deploy import shell
from tools.deploy.shell import DeployError

CLIENTS: Final = ("kubectl", "helm")
FIELD_MANAGER: Final = "make-deploy"
CONNECT_TIMEOUT_S: Final = 15
LBCTL: Final = Path(shell.PYTHON).with_name("lbctl")
USERS_PATH: Final = os.environ.get("PATH")
"""The PATH of the user's shell, before provide_clients() adds the downloaded programs to it."""
QUALIFIED_PROGRAM: Final = re.compile(r"\b(kubectl|helm|lbctl)(?= \$?'?--(kube-)?context=)")
KUBECONFIG_REMEDY: Final = (
    "Set KUBECONFIG to a kubeconfig that you can read. That of k3s is /etc/rancher/k3s/k3s.yaml, which is only root's, "
    "so copy it: docs/how-to/distributions.md#k3s."
)

Document = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster of a kubeconfig context."""

    context: str
    server: str = ""

    def kubectl(self, *arguments: str | Path) -> shell.Command:
        """Return a command line of kubectl."""
        return ["kubectl", *arguments, "--context", self.context]

    def helm(self, *arguments: str | Path) -> shell.Command:
        """Return a command line of Helm."""
        return ["helm", *arguments, "--kube-context", self.context]

    def lbctl(self, *arguments: str | Path) -> shell.Command:
        """Return a command line of lbctl."""
        return [LBCTL, *arguments, "--context", self.context]

    def advice(self, text: str) -> str:
        """Return a text whose commands, which stand between backticks, run in the user's shell and reach this cluster.

        They name the kubeconfig too: KUBECONFIG may be set for this run alone, and two files may have the same context name.
        """
        flags = {"--context": self.context}
        variable = ""
        kubeconfig = os.environ.get("KUBECONFIG", "")
        if os.pathsep in kubeconfig:  # The flag takes only one file.
            variable = shell_text("KUBECONFIG={} ", kubeconfig)
        elif kubeconfig:
            flags["--kubeconfig"] = kubeconfig
        with advice.for_cluster(flags):
            qualified = advice.qualified(text)
        return QUALIFIED_PROGRAM.sub(lambda program: variable + _as_typed(program[0]), qualified)

    @contextlib.contextmanager
    def advising(self) -> Iterator[None]:
        """Make the remedy of any DeployError pasteable."""
        try:
            yield
        except DeployError as error:
            error.remedy = self.advice(error.remedy)
            raise

    def identity(self) -> str:
        """Return the UID of kube-system. Contexts do not tell clusters apart: those of k3s are all named default."""
        (namespace,) = self.items("namespaces", "--field-selector=metadata.name=kube-system")
        uid: str = namespace["metadata"]["uid"]
        return uid

    def items(self, kinds: str, *selection: str, shown: bool = True) -> list[Document]:
        """Return the objects that `kubectl get` lists; none if the cluster lacks their CRD."""
        result = shell.attempt(self.kubectl("get", kinds, *selection, "-o", "json"), shown=shown)
        if result.returncode == 0:
            listed: list[Document] = json.loads(result.stdout)["items"]
            return listed
        if "doesn't have a resource type" in result.stderr or "could not find the requested resource" in result.stderr:
            return []
        raise DeployError(
            f"cannot list {kinds} in context {self.context}: {shell.complaint(result)}",
            "Check that the API server runs, and that the context is that of a cluster administrator.",
            result.args,
        )


def _as_typed(program: str) -> str:
    """Return a program's name, or its path if the user's shell would not find it."""
    if shutil.which(program, path=USERS_PATH):
        return program
    return shell_text("{}", LBCTL if program == "lbctl" else shutil.which(program) or program)


def last_applied(document: Document) -> Document:
    """Return an object as `kubectl apply` last got it; empty if it was made in another way."""
    annotations = document["metadata"].get("annotations") or {}
    applied: Document = json.loads(annotations.get("kubectl.kubernetes.io/last-applied-configuration") or "{}")
    if applied.get("metadata", {}).get("annotations") == {}:  # kubectl has added that.
        del applied["metadata"]["annotations"]
    return applied


def provide_clients() -> None:
    """Download kubectl and Helm into the cache if they are not installed, and put them on the PATH."""
    missing = [name for name in CLIENTS if not shutil.which(name)]
    if not missing:
        return
    names = " and ".join(missing)
    shell.step(f"Getting {names} from conda-forge")
    download = [shell.PYTHON, "-m", "lab.cluster.binaries", *missing]
    printed = shell.output(download, f"cannot get {names}", f"Install {names}.", timeout_s=shell.CHANGE_TIMEOUT_S, shown=False)
    folder = printed.splitlines()[-1]
    export = shell_text("export PATH=$PATH:{}", folder)
    shell.note(f"For your own commands: {export}")
    os.environ["PATH"] += f"{os.pathsep}{folder}"


def connect(wanted: str) -> Cluster:
    """Print the context, which is the current one unless `wanted` names another, and check that its API server answers."""
    view = shell.output(["kubectl", "config", "view", "-o", "json"], "cannot read the kubeconfig", KUBECONFIG_REMEDY)
    kubeconfig = json.loads(view)
    contexts = {entry["name"]: entry["context"] for entry in kubeconfig.get("contexts") or ()}
    if not contexts:
        raise DeployError("kubectl has no context", KUBECONFIG_REMEDY)
    choose = f"choose a context with CONTEXT=NAME or `kubectl config use-context NAME`. There are: {', '.join(contexts)}."
    name = wanted or kubeconfig.get("current-context")
    if not name:
        raise DeployError("kubectl has no current context", f"Please {choose}")
    if name not in contexts:
        raise DeployError(f"the kubeconfig has no context {name}", f"Correct KUBECONFIG, or {choose}")
    servers = {entry["name"]: entry["cluster"].get("server") for entry in kubeconfig.get("clusters") or ()}
    server = servers.get(contexts[name].get("cluster"))
    if not server:
        raise DeployError(f"context {name} names no API server", f"Correct the kubeconfig, or {choose}")
    shell.step(f"Checking context {name}, API server {server}")
    cluster = Cluster(name, server)
    shell.output(
        cluster.kubectl("get", "--raw", "/api", f"--request-timeout={CONNECT_TIMEOUT_S}s"),
        f"cannot use the API server of context {name}",
        f"Check that the cluster runs and that your login is valid, or {choose}",
    )
    return cluster
