"""Copies the image by SSH into containerd on each node, also that of k3s, RKE2, k0s or MicroK8s."""

from __future__ import annotations

import getpass
import re
import subprocess
import warnings
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from itertools import compress, pairwise
from pathlib import Path
from shutil import which
from typing import Final

from lbctl.output.shell import pasteable
from tools.deploy import nodes, shell, subnets
from tools.deploy.image import CONTENT_TAG, LOCAL_REPOSITORY, Image
from tools.deploy.nodes import Node
from tools.deploy.shell import DeployError

SSH: Final = ("ssh", "-oBatchMode=yes", "-oConnectTimeout=10", "-oServerAliveInterval=5")
"""It asks no question, and gives up on a host that is silent for 10 s at first, or for 15 s later."""
SSH_FAILED: Final = 255
INTRODUCE: Final = f"id -u; uname -n; PATH=$PATH:/usr/sbin:/sbin {' '.join(subnets.LIST_ADDRESSES)}"
AT_ONCE: Final = 32
PIN: Final = "io.cri-containerd.pinned"
"""The label that exempts an image from the kubelet's garbage collection. No registry could bring ours back."""
WANTS_PASSWORD: Final = re.compile(
    r"(password|authentication) is required|incorrect password|authentication failed", re.IGNORECASE
)
"""What sudo and sudo-rs say if the password is missing or wrong."""
PASSWORD_TRIES: Final = 3


@dataclass(frozen=True, slots=True)
class Host:
    """A machine that has answered. `destination` is as in NODES."""

    destination: str
    name: str
    is_root: bool
    addresses: tuple[subnets.Interface, ...]


@dataclass(frozen=True, slots=True)
class Login:
    """The way into a node's containerd. `password` is for sudo, if that wants one."""

    node: Node
    host: Host
    password: str | None = field(default=None, repr=False)

    def ctr(self, arguments: str) -> shell.Command:
        """Return the command that runs ctr on the node."""
        if self.host.is_root:
            sudo = ""
        elif self.password is None:
            sudo = "LC_ALL=C sudo -n "
        else:
            sudo = "LC_ALL=C sudo -k -S -p '' "  # With -k it always reads the password, which ctr must not get.
        return [*SSH, self.host.destination, f"{sudo}{_ctr_of(self.node)} --namespace k8s.io {arguments}"]

    def attempt(self, arguments: str, archive: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run ctr with `archive` as its input. The password goes before that, and is in no command line or file."""
        command = self.ctr(arguments)
        timeout_s = shell.TRANSFER_TIMEOUT_S if archive else shell.QUERY_TIMEOUT_S
        if self.password is None:
            return shell.attempt(command, stdin=archive, timeout_s=timeout_s)
        feed = f"{self.password}\n".encode()
        if archive:
            feed += archive.read_bytes()
        return shell.attempt(command, feed=feed, timeout_s=timeout_s)

    def output(self, arguments: str, purpose: str, archive: Path | None = None) -> str:
        """Return the output of ctr; raise DeployError if it fails."""
        result = self.attempt(arguments, archive)
        if result.returncode:
            raise DeployError(
                f"cannot {purpose} on {self.host.destination}: {shell.complaint(result)}",
                "Check that the node is up, and has free disk space.",
                result.args,
            )
        return result.stdout


def _ctr_of(node: Node) -> str:
    """Return the shell words for the ctr that reaches the kubelet's containerd. Docker's may run beside it."""
    if "+k3s" in node.kubelet_version:
        return f"{_located('k3s')} ctr"
    if "+k0s" in node.kubelet_version:
        return f"{_located('k0s')} ctr"
    if "+rke2" in node.kubelet_version:
        return "/var/lib/rancher/rke2/bin/ctr --address /run/k3s/containerd/containerd.sock"
    if node.is_microk8s:
        return f"{_located('microk8s')} ctr"
    return _located("ctr")


def _located(program: str) -> str:
    """Return a shell word for a program's path. Neither sudo nor SSH searches these folders on every system."""
    return f'"$(PATH=$PATH:/usr/local/bin:/snap/bin command -v {program} || echo {program})"'


@dataclass(frozen=True, slots=True)
class Ssh:
    """Logins to all nodes."""

    logins: Sequence[Login]
    repository: str = LOCAL_REPOSITORY
    pull_remedy: str = "Every node that runs a Pod must be in NODES, and the value image.pullPolicy must not be Always."

    def deliver(self, image: Image) -> None:
        """Import and pin the image on every node."""
        name = f"{self.repository}:{image.tag}"
        archives = {architecture: image.archive(architecture, name) for architecture in image.archives}
        with ThreadPoolExecutor(AT_ONCE) as threads:
            imports = [threads.submit(_import, login, name, archives[login.node.architecture]) for login in self.logins]
        for finished in imports:
            finished.result()

    def keep_builds(self, new_tag: str, previous_tag: str) -> None:
        """Pin the build that a rollback needs, and leave all but these two to the kubelet's garbage collection."""
        if new_tag == previous_tag:
            return  # A repeated run: the build before this one stays pinned.
        with ThreadPoolExecutor(AT_ONCE) as threads:
            changes = [threads.submit(self._pin_only, login, {new_tag, previous_tag}) for login in self.logins]
        try:
            for finished in changes:
                finished.result()
        except DeployError as error:  # sudo may allow only the import.
            shell.note(f"WARNING: garbage collection may delete the image that a rollback needs: {error.cause}")

    def _pin_only(self, login: Login, tags: Collection[str]) -> None:
        for row in login.output("images list", "list the images").splitlines():
            name, _, details = row.partition(" ")
            repository, _, tag = name.rpartition(":")
            if repository != self.repository:
                continue
            is_pinned = f"{PIN}=pinned" in details
            if tag in tags and not is_pinned:
                _pin(login, name)
            elif tag not in tags and is_pinned and CONTENT_TAG.fullmatch(tag):
                login.output(f"images label {name} {PIN}=", "unpin an old image")


def _import(login: Login, name: str, archive: Path) -> None:
    login.output("images import -", "import the image", archive)
    try:
        _pin(login, name)
    except DeployError as error:  # sudo may allow only the import.
        shell.note(f"WARNING: garbage collection may delete the image: {error.cause}")


def _pin(login: Login, name: str) -> None:
    login.output(f"images label {name} {PIN}=pinned", "pin the image")


def prepare(destinations: Sequence[str], wanted: Sequence[Node], skipped: Collection[str]) -> Ssh:
    """Log in everywhere, and check that the hosts are the wanted nodes and that their containerd can be reached."""
    if not which("ssh"):
        raise DeployError("ssh is not installed", "Install it: `apt-get install openssh-client`.")
    for node in wanted:
        if not node.runtime.startswith("containerd:"):
            raise DeployError(f"node {node.name} runs {node.runtime}, but NODES needs containerd", "Use REGISTRY=… instead.")
    for destination in destinations:
        if destination.startswith("-"):
            raise DeployError(f"NODES has the option {destination}", "Name only hosts, and put options into ~/.ssh/config.")
    to_visit = [destination for destination in destinations if destination.rpartition("@")[2] not in skipped]
    with ThreadPoolExecutor(AT_ONCE) as threads:
        hosts = list(threads.map(_visit, to_visit))
        logins = matched(hosts, wanted, skipped)
        accepted = list(threads.map(_is_accepted, logins))
    ready = list(compress(logins, accepted))
    locked = [login for login in logins if login not in ready]
    return Ssh([*ready, *_with_passwords(locked)])


def _visit(destination: str) -> Host:
    result = shell.attempt([*SSH, destination, INTRODUCE])
    if result.returncode in {SSH_FAILED, shell.TIMED_OUT}:
        raise DeployError(
            f"cannot log in to {destination}: {shell.complaint(result)}",
            f"{pasteable('ssh {}', destination)} must work without a question or a password. "
            "If the node is down, bring it back, or take it out of NODES and add SKIP_NODES=ITS_NAME.",
        )
    lines = result.stdout.splitlines()
    # A shell's start-up files may print something first.
    for user_id, name in pairwise(lines):
        if user_id.isdecimal():
            return Host(destination, name, user_id == "0", subnets.parse_addresses(result.stdout))
    raise DeployError(f"{destination} runs no shell commands: {shell.complaint(result)}", "Use REGISTRY=… instead.")


def matched(hosts: Sequence[Host], wanted: Sequence[Node], skipped: Collection[str]) -> list[Login]:
    """Pair each node with its host. A host that is no node shows that the context is that of another cluster."""
    logins = {}
    for host in hosts:
        node = _node_of(host, wanted)
        if node is not None:
            logins[node.name] = Login(node, host)
        elif host.name not in skipped:
            raise DeployError(
                f"{host.destination} is not a node of this context, which has {nodes.names(wanted)}",
                "Choose the right context with CONTEXT=NAME, or correct NODES.",
            )
    missing = [node for node in wanted if node.name not in logins]
    if missing:
        raise DeployError(
            f"NODES lacks {nodes.names(missing)}, where the Pods would have no image",
            f"Add it to NODES. If your values keep the Pods off it, add {nodes.skipping(missing, skipped)}.",
        )
    return list(logins.values())


def _node_of(host: Host, candidates: Sequence[Node]) -> Node | None:
    """Return the node that a host is, by its IPs. Clusters often share node names, so the name only settles unclear cases."""
    own_ips = {address.ip for address in host.addresses}
    sharing_an_ip = [node for node in candidates if own_ips.intersection(node.addresses)]
    if len(sharing_an_ip) == 1:
        return sharing_an_ip[0]
    if own_ips and not sharing_an_ip:
        return None
    return next((node for node in candidates if node.name == host.name.lower()), None)


def _is_accepted(login: Login) -> bool:
    """Return True if containerd answers, and False if sudo wants another password. Raise DeployError for all else."""
    result = login.attempt("version")
    if result.returncode == 0:
        return True
    if WANTS_PASSWORD.search(result.stderr):
        return False
    raise DeployError(
        f"cannot reach containerd on {login.host.destination}: {shell.complaint(result)}",
        "Log in as root, as in NODES=root@HOST, or as a user who may use sudo. "
        "If the node has no ctr for its containerd, use REGISTRY=… instead.",
        result.args,
    )


def _with_passwords(locked: Sequence[Login]) -> list[Login]:
    """Return the logins with sudo's passwords. Hosts are tried in turn, so that a typo counts against only one account."""
    unlocked: list[Login] = []
    for position, login in enumerate(locked):
        if unlocked:
            with_last_password = replace(login, password=unlocked[-1].password)
            if _is_accepted(with_last_password):
                unlocked.append(with_last_password)
                continue
        unlocked.append(_with_typed_password(login, locked[position + 1 :]))
    return unlocked


def _with_typed_password(login: Login, later: Sequence[Login]) -> Login:
    destination = login.host.destination
    reuse = " (also tried on the next nodes)" if later else ""
    for _ in range(PASSWORD_TRIES):
        try:
            with warnings.catch_warnings(action="error", category=getpass.GetPassWarning):  # Never read one with echo.
                password = getpass.getpass(f"Password for sudo on {destination}{reuse}: ")
        except getpass.GetPassWarning, EOFError:
            raise DeployError(
                f"sudo on {destination} needs a password, and none was typed",
                "Run this in a terminal, or log in as root, as in NODES=root@HOST, or as a user whose sudo needs no password.",
            ) from None
        with_password = replace(login, password=password)
        if _is_accepted(with_password):
            return with_password
        shell.note(f"{destination} has rejected that password.")
    raise DeployError(
        f"sudo on {destination} rejects the password", f"Try it with {pasteable('ssh -t {} sudo true', destination)}."
    )
